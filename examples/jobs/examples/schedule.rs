//! A job on a schedule. Every instance has the schedule, and one of them runs each tick.
//!
//! Start this program in two terminals, with the same `TASKLOCK_URL=socket:///tmp/locks` and `--features cron`. It ends by itself after some
//! seconds.

use std::{
    process,
    time::{Duration, SystemTime},
};

use tasklock::LockError;
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), LockError> {
    // A service calls `from_env`, which has no default.
    let lock = tasklock::connect(std::env::var("TASKLOCK_URL").as_deref().unwrap_or("memory:")).await?;
    // With six fields, the first one is the second. `0 3 * * *` would be each night at 03:00.
    let each_second = lock.schedule("report", "* * * * * *", "Europe/London")?.max_hold(Duration::from_mins(1));
    each_second.until(sleep(Duration::from_secs(5))).run(report).await?;
    lock.shutdown().await;
    Ok(())
}

async fn report(tick: SystemTime) {
    println!("process {} reports for the tick {:?} ago", process::id(), tick.elapsed().unwrap_or_default());
}
