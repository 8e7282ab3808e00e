//! Callers that leave a key without an overload change neither its order nor its throughput.
//!
//! `busy_key` has the keys with an overload, and `simulator/tests/workloads` has random mixtures of both.

use std::{sync::Mutex, time::Duration};

use futures_util::future::join_all;
use tasklock::{LockError, Locker, MemoryLock};
use tasklock_tests::Random;
use tokio::{
    spawn,
    time::{Instant, sleep, timeout},
};

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;

fn locker() -> Locker {
    Locker::new(MemoryLock::new()).unwrap()
}

/// Lets a caller leave after each of these times, while the lock is held.
async fn callers_leave_after(lock: &Locker, times: [Duration; 3]) {
    let _holder = lock.acquire("key").await.unwrap();
    for time in times {
        timeout(time, lock.synchronized("key", async {})).await.unwrap_err();
    }
}

#[tokio::test(start_paused = true)]
async fn looping_workers_recover_from_one_slow_holder() {
    let lock = locker();
    let start = Instant::now();
    let worker = async |lock: Locker| {
        let mut late_failures = 0;
        while start.elapsed() < S(900) {
            let outcome = timeout(S(30), lock.synchronized("key", async { sleep(S(1)).await })).await;
            late_failures += u32::from(outcome.is_err() && start.elapsed() > S(300));
        }
        late_failures
    };
    let workers = join_all((0..20).map(|_| worker(lock.clone())));
    let slow_holder = async {
        sleep(S(60)).await;
        lock.synchronized("key", async { sleep(S(15)).await }).await.unwrap();
    };
    let (late_failures, ()) = tokio::join!(workers, slow_holder);
    assert_eq!(late_failures.iter().sum::<u32>(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_burst_is_served_although_some_callers_leave() {
    let lock = locker();
    let mut random = Random::new(1);
    let calls = (0..2_000).map(|_| {
        let limit = if random.next(10) == 0 { MS(random.next(30_000)) } else { S(30) };
        let lock = lock.clone();
        spawn(async move { timeout(limit, lock.synchronized("key", async { sleep(MS(5)).await })).await.is_ok() })
    });
    let successes = join_all(calls).await.into_iter().filter(|call| *call.as_ref().unwrap()).count();
    assert!(successes >= 1_950, "{successes}");
}

#[tokio::test(start_paused = true)]
async fn the_only_waiter_gets_a_free_lock() {
    let lock = locker();
    callers_leave_after(&lock, [S(2); 3]).await;
    let holder = lock.synchronized("key", async { sleep(MS(1_600)).await });
    let waiter = lock.key("key").wait(S(2));
    let (held, waited) = tokio::join!(biased; holder, waiter.synchronized(async {}));
    held.and(waited).unwrap();
}

#[tokio::test(start_paused = true)]
async fn edits_keep_their_order_after_some_callers_have_left() {
    let lock = locker();
    callers_leave_after(&lock, [MS(300), MS(800), S(2)]).await;
    sleep(S(30)).await;
    let applied = Mutex::new(Vec::new());
    let edit = async |number: u64| {
        sleep(MS(number)).await;
        let body = async {
            applied.lock().unwrap().push(number);
            sleep(MS(100)).await;
        };
        lock.key("key").wait(S(10)).synchronized(body).await.unwrap();
    };
    join_all((1..=10).map(edit)).await;
    assert_eq!(applied.into_inner().unwrap(), Vec::from_iter(1..=10));
}

#[tokio::test(start_paused = true)]
async fn no_wait_ends_and_no_call_overtakes_because_one_call_in_50_leaves() {
    let lock = locker();
    let served = Mutex::new(Vec::new());
    let errors = Mutex::new(Vec::<LockError>::new());
    let start = Instant::now();
    let client = async |seed| {
        let mut random = Random::new(seed);
        let key = lock.key("key").wait(S(5));
        while start.elapsed() < S(300) {
            let limit = if random.next(50) == 0 { MS(random.next(4_000)) } else { Duration::MAX };
            let since = Instant::now();
            let body = async {
                served.lock().unwrap().push(since);
                sleep(MS(200)).await;
            };
            if let Ok(Err(error)) = timeout(limit, key.clone().synchronized(body)).await {
                errors.lock().unwrap().push(error);
            }
        }
    };
    join_all((0..20).map(client)).await;
    assert_eq!(errors.lock().unwrap().len(), 0);
    assert!(served.lock().unwrap().is_sorted());
}
