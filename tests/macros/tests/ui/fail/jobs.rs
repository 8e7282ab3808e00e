//! `run` would record a job that has failed as done.

use std::time::Duration;

async fn report(lock: tasklock::Locker) {
    _ = lock.once("report", Duration::from_secs(60)).run(async { Err::<(), u8>(1) }).await;
}

async fn work<T>(_: T) -> Result<(), u8> {
    Err(1)
}

fn nightly(lock: tasklock::Locker) {
    _ = lock.schedule("report", "@daily", "UTC").unwrap().run(async |tick| work(tick).await);
}

fn shards(lock: tasklock::Locker) {
    _ = lock.shards("outbox", 4).until(async {}).run(work);
}

fn leader(lock: tasklock::Locker) {
    _ = lock.leader("billing").until(async {}).run(work);
}

fn main() {}
