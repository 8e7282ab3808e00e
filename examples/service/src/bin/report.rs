//! The service with a job in the table of defaults (`tests/defaults`). Its schedule has **no option**.
//!
//! | variable | meaning |
//! |---|---|
//! | `TASKLOCK_URL` | store of the locks |
//! | `CRON` | times of the job, in UTC |
//! | `AWAITS`, `COMPUTES` | seconds for which the job awaits something, and then blocks its thread |

use std::{env, error::Error, thread, time::Duration};

use tokio::{
    signal::unix::{SignalKind, signal},
    time::sleep,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut sigterm = signal(SignalKind::terminate())?;
    let awaits = Duration::from_secs(env::var("AWAITS")?.parse()?);
    let computes = Duration::from_secs(env::var("COMPUTES")?.parse()?);
    let lock = tasklock::from_env().await?;
    tokio::spawn(lock.schedule("report", &env::var("CRON")?, "UTC")?.run(move |_| report(awaits, computes)));
    sigterm.recv().await;
    lock.shutdown().await;
    Ok(())
}

async fn report(awaits: Duration, computes: Duration) {
    println!("began");
    sleep(awaits).await;
    thread::sleep(computes);
    println!("ended");
}
