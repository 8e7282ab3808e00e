//! `run` would record a job that has failed as done.

use std::time::Duration;

async fn report(lock: tasklock::Locker) {
    _ = lock.once("report", Duration::from_secs(60)).run(async { Err::<(), u8>(1) }).await;
}

fn main() {}
