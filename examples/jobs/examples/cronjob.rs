//! A Kubernetes CronJob: one run of a schedule. Kubernetes sometimes starts two pods for one run, and a new pod after a failure.
//!
//! The name of the Kubernetes job ends with the minute at which the run is due. Pass it to the container:
//!
//! ```yaml
//! env:
//!   - name: JOB_NAME
//!     valueFrom: { fieldRef: { fieldPath: "metadata.labels['batch.kubernetes.io/job-name']" } }
//! ```

use std::{
    env,
    error::Error,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tasklock::locks::Once;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // A service calls `from_env`, which has no default.
    let lock = tasklock::connect(env::var("TASKLOCK_URL").as_deref().unwrap_or("memory:")).await?;
    let name = env::var("JOB_NAME").unwrap_or_else(|_| "report-29967060".to_owned()); // without Kubernetes, an example
    let minute: u64 = name.rsplit('-').next().unwrap_or_default().parse()?;
    let due = UNIX_EPOCH + Duration::from_secs(60 * minute);
    match lock.once("report", due).run_result(report(due)).await? {
        Once::Ran(orders) => println!("reported {orders} orders"),
        Once::Paused => println!("an operator has paused the job"),
        _ => println!("done already"),
    }
    lock.shutdown().await;
    Ok(())
}

/// Fails if `ORDERS` is no number. Kubernetes then starts another pod, which runs the job again.
async fn report(due: SystemTime) -> Result<u32, Box<dyn Error>> {
    eprintln!("counts the orders until {due:?}");
    Ok(env::var("ORDERS").unwrap_or_else(|_| "12".to_owned()).parse()?)
}
