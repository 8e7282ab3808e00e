//! The writer of a key that its process changes all the time. Each request takes 1 ms.

use std::time::Duration;

use futures_util::{FutureExt as _, future::join_all};
use tasklock_core::{
    Locker, Ttl, When,
    backend::{AsyncLock as _, ValueChange, ValueStore as _},
    keys::Key,
};
use tokio::{
    runtime::Builder,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::store::Memory;
use crate::{RecordLock, RecordOptions};

const ROUND_TRIP: Duration = Duration::from_millis(1);

fn client(store: &Memory<false>) -> RecordLock<Memory<false>> {
    RecordLock::new(store.clone(), RecordOptions::new())
}

#[tokio::test(start_paused = true)]
async fn a_task_that_loops_makes_no_pause() {
    let store = Memory::new();
    let lock = Locker::new(client(&store)).unwrap().semaphore("job", 2);
    for awaits_release in [true, false] {
        lock.acquire().await.unwrap().release().await.unwrap();
        let start = Instant::now();
        let writes_before = store.table().writes;
        for _ in 0..100 {
            let guard = lock.acquire().await.unwrap();
            if awaits_release {
                guard.release().await.unwrap();
            }
        }
        assert!(start.elapsed() <= ROUND_TRIP * (store.table().writes - writes_before));
    }
}

/// Without holds, all readers share each write, and none waits for the next one.
#[tokio::test(start_paused = true)]
async fn readers_in_lockstep_let_another_process_renew() {
    let store = Memory::new();
    let other = Locker::builder(client(&store)).ttl(100 * ROUND_TRIP).build().unwrap();
    let kept = other.rw("job").read().await.unwrap();
    let busy = Locker::new(client(&store)).unwrap().rw("job");
    let reader = |_| {
        let busy = busy.clone();
        async move { while busy.read().await.unwrap().release().await.is_ok() {} }
    };
    let _readers: JoinSet<()> = (0..8).map(reader).collect();
    sleep(500 * ROUND_TRIP).await;
    kept.check().unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_writes_of_one_process_never_conflict() {
    let store = Memory::new();
    let lock = client(&store);
    let key = Key::new("job").unwrap();
    let changes = (0..6_000).map(async |number| {
        sleep(ROUND_TRIP * number / 4).await;
        let change = ValueChange::new(When::Always, Some((number.to_string(), Ttl::Never)));
        lock.change(&key, &change).await.unwrap();
    });
    join_all(changes).await;
    // Each conflict would be followed by a read.
    assert_eq!(store.table().reads, 1);
}

#[test]
fn a_runtime_that_stalls_or_ends_strands_no_later_call() {
    let runtime = || Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let key = Key::new("job").unwrap();
    for stalls in [true, false] {
        let first = runtime();
        // The task of this call never runs.
        let lock = first.block_on(async {
            let lock = client(&Memory::new());
            assert!(lock.inspect(&key).now_or_never().is_none());
            lock
        });
        let _stalled = stalls.then_some(first);
        runtime().block_on(async { timeout(10 * ROUND_TRIP, lock.inspect(&key)).await.unwrap().unwrap() });
    }
}
