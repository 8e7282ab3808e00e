//! A job that runs on one instance, with the crate `tokio-cron-scheduler`. Every instance has the schedule, and one of them runs the job.
//!
//! Start this program in two terminals, with the same `TASKLOCK_URL=socket:///tmp/locks`. It ends by itself after some seconds.

use std::{error::Error, process, time::Duration};

use tasklock::{locks::Once, Locker};
use tokio::time::sleep;
use tokio_cron_scheduler::{Job, JobScheduler};

/// The time from one run to the next. It identifies the run, because the clocks of two machines never agree exactly.
const PERIOD: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // A service calls `from_env`, which has no default.
    let lock = tasklock::connect(std::env::var("TASKLOCK_URL").as_deref().unwrap_or("memory:")).await?;
    let mut scheduler = JobScheduler::new().await?;
    let shared = lock.clone();
    let job = Job::new_async("* * * * * *", move |_, _| Box::pin(report(shared.clone())))?;
    scheduler.add(job).await?;
    scheduler.start().await?;
    sleep(5 * PERIOD).await;
    scheduler.shutdown().await?;
    lock.shutdown().await;
    Ok(())
}

async fn report(lock: Locker) {
    let job = lock.once("report", PERIOD).max_hold(60 * PERIOD);
    match job.run_result(async { Ok::<_, tasklock::LockError>("12 orders") }).await {
        Ok(Once::Ran(report)) => println!("process {} reports {report}", process::id()),
        Ok(_) => {}
        Err(error) => eprintln!("no report: {error}"),
    }
}
