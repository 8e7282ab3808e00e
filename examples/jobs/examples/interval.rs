//! A job that runs once in each second, however many instances of this program run.
//!
//! Start this program in two terminals, with the same `TASKLOCK_URL=socket:///tmp/locks`. It ends by itself after some seconds.

use std::{process, time::Duration};

use tasklock::{LockError, locks::Once};
use tokio::time::interval;

const PERIOD: Duration = Duration::from_secs(1);

#[tokio::main]
async fn main() -> Result<(), LockError> {
    // A service calls `from_env`, which has no default.
    let lock = tasklock::connect(std::env::var("TASKLOCK_URL").as_deref().unwrap_or("memory:")).await?;
    // More often than the job runs, so that no period is left out. A call for a period that is done only reads.
    let mut often = interval(PERIOD / 4);
    for _ in 0..20 {
        often.tick().await;
        let job = lock.once("clean-up", PERIOD).max_hold(60 * PERIOD);
        match job.run_result(delete_old_files()).await {
            Ok(Once::Ran(files)) => println!("process {} deleted {files} files", process::id()),
            Ok(_) => {}
            // With `?`, one outage would end all later runs.
            Err(error) => eprintln!("no clean-up: {error}"),
        }
    }
    lock.shutdown().await;
    Ok(())
}

async fn delete_old_files() -> Result<usize, LockError> {
    Ok(42)
}
