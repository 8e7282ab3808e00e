//! A job that runs on one instance, with the crate `apalis`. A job that fails is repeated by another instance, or by the layers of `apalis`.
//!
//! Start this program in two terminals, with the same `TASKLOCK_URL=socket:///tmp/locks`. It ends by itself after some seconds.

use std::{
    io, process,
    str::FromStr as _,
    time::{Duration, UNIX_EPOCH},
};

use apalis::prelude::{BoxDynError, Data, WorkerBuilder};
use apalis_cron::{CronScheduler, Tick};
use cron::Schedule;
use tasklock::{locks::Once, Locker};
use tokio::time::{sleep_until, Instant};

#[tokio::main]
async fn main() -> Result<(), BoxDynError> {
    // A service calls `from_env`, which has no default.
    let lock = tasklock::connect(std::env::var("TASKLOCK_URL").as_deref().unwrap_or("memory:")).await?;
    let end = Instant::now() + Duration::from_secs(5);
    // `apalis_cron` ends its worker with an error if the process is late for a tick.
    while Instant::now() < end {
        let schedule = CronScheduler::new(Schedule::from_str("* * * * * *")?);
        let worker = WorkerBuilder::new("report").backend(schedule).data(lock.clone()).build(report);
        let some_seconds = async move {
            sleep_until(end).await;
            Ok::<_, io::Error>(())
        };
        if let Err(error) = worker.run_until(some_seconds).await {
            eprintln!("the worker starts again: {error}");
        }
    }
    lock.shutdown().await;
    Ok(())
}

async fn report(tick: Tick, lock: Data<Locker>) -> Result<(), BoxDynError> {
    // The time in the schedule is the same on every machine.
    let due = UNIX_EPOCH + Duration::from_secs(tick.get_timestamp());
    let job = lock.once("report", due).max_hold(Duration::from_mins(1));
    if let Once::Ran(report) = job.run_result(async { Ok::<_, BoxDynError>("12 orders") }).await? {
        println!("process {} reports {report}", process::id());
    }
    Ok(())
}
