//! What a short process pays: the requests of one job, and the wait for the lock of a dead holder.
//!
//! Each run and each try has a new client, which has seen nothing.

use std::time::{Duration, Instant, UNIX_EPOCH};

use tasklock::{Locker, backend::AsyncLock as _, locks::Once};
use tasklock_tests::servers::dynamodb::{Emulator, request};
use tokio::time::sleep;

use crate::{
    report::{Cell, Column, Table},
    subject::Failure,
};

pub(super) const SUBJECT: &str = "tasklock, short processes";
const TTL: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);

pub(super) async fn run(emulator: &Emulator) -> Result<Table, Failure> {
    let first_run = requests_of_job(emulator, 1).await?;
    let later_run = requests_of_job(emulator, 2).await?;
    let (after_ttl, requests) = replace_dead_holder(emulator).await?;
    let columns = vec![
        Column::new("first once", "first_once"),
        Column::new("later once", "later_once"),
        Column::new("s after ttl", "after_ttl_s"),
        Column::new("that try", "try_requests"),
    ];
    let cells =
        vec![Cell::count(first_run), Cell::count(later_run), Cell::of(after_ttl.as_secs_f64()), Cell::count(requests)];
    let title =
        "DynamoDB: requests of a job without `connect`, and the first try that replaces a dead holder".to_owned();
    Ok(Table { id: "dynamodb_short".to_owned(), title, columns, rows: vec![(SUBJECT.to_owned(), cells)] })
}

/// Returns a connected locker, and begins to count its requests.
async fn new_process(emulator: &Emulator) -> Result<Locker, Failure> {
    let store = emulator.store();
    store.check().await?;
    emulator.proxy().reset_counts();
    Ok(Locker::builder(store).prefix("").build()?)
}

async fn requests_of_job(emulator: &Emulator, hour: u64) -> Result<usize, Failure> {
    let lock = new_process(emulator).await?;
    let tick = UNIX_EPOCH + Duration::from_secs(3600 * hour);
    if lock.once("report", tick).run(async {}).await? != Once::Ran(()) {
        return Err("the job has not run".into());
    }
    _ = lock.shutdown().await;
    Ok(emulator.proxy().seen().len())
}

/// Returns how long after the ttl a try has succeeded, and the requests of that try.
async fn replace_dead_holder(emulator: &Emulator) -> Result<(Duration, usize), Failure> {
    let holder = emulator.store();
    holder.check().await?;
    holder.try_acquire(&request("dead", TTL)).await?;
    sleep(TTL).await;
    let expired = Instant::now();
    while expired.elapsed() < TTL * 3 {
        if let Some(guard) = new_process(emulator).await?.acquire_if_free("dead").await? {
            let result = (expired.elapsed(), emulator.proxy().seen().len());
            guard.release().await?;
            return Ok(result);
        }
        sleep(PAUSE).await;
    }
    Err("no try has replaced the dead holder".into())
}
