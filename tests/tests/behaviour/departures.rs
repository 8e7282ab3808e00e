//! A caller that leaves a detached body teaches the engine its timeout, and has no other effect.

use std::{future::pending, time::Duration};

use tasklock::{LockError, Locker, synchronized};
use tasklock_tests::{faulty, faulty_with, logged, other};
use tokio::{
    join,
    time::{Instant, sleep, timeout},
};

use crate::lock_delay::{DELAY, cancel, wait_for};

const MS: fn(u64) -> Duration = Duration::from_millis;
const TIMEOUT: Duration = Duration::from_secs(1);
/// So many callers must leave at the same age.
const EVIDENCE: usize = 4;

/// A body that ends 100 ms after its caller's timeout.
async fn slow_body() {
    sleep(TIMEOUT + MS(100)).await;
}

/// Drops the call at its timeout, and waits for the end of a [`slow_body`].
async fn leave<T>(call: impl Future<Output = T>) {
    assert!(timeout(TIMEOUT, call).await.is_err(), "the call has ended by itself");
    sleep(MS(200)).await;
}

/// Returns whether a waiter near the timeout lets a later one go first.
async fn passes_over(lock: &Locker) -> bool {
    let turn = async |after, hold| {
        sleep(after).await;
        let _guard = lock.acquire("job").await.unwrap();
        sleep(hold).await;
        Instant::now()
    };
    let (_, earlier, later) = join!(turn(MS(0), MS(900)), turn(MS(1), MS(1)), turn(MS(500), MS(1)));
    later < earlier
}

#[tokio::test(start_paused = true)]
async fn the_macro_and_each_kind_of_exclusive_lock_teach_the_timeout() {
    #[synchronized(key = "job", lock = lock, detach)]
    async fn handler(lock: Locker) -> Result<(), LockError> {
        slow_body().await;
        Ok(())
    }

    for kind in ["macro", "key", "all", "reentrant"] {
        let (lock, ..) = faulty();
        for _ in 0..EVIDENCE {
            assert!(!passes_over(&lock).await, "{kind}");
            match kind {
                "macro" => leave(handler(lock.clone())).await,
                "key" => leave(lock.synchronized_detached("job", slow_body())).await,
                "all" => leave(lock.all(["job", "last"]).synchronized_detached(slow_body())).await,
                _ => leave(lock.reentrant("job", "owner").synchronized_detached(slow_body())).await,
            }
        }
        assert!(passes_over(&lock).await, "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn callers_that_leave_the_queue_count_only_before_one_that_leaves_its_body() {
    let (lock, _, store) = faulty();
    let holder = other(&store).acquire("job").await.unwrap();
    for _ in 0..EVIDENCE {
        leave(lock.synchronized_detached("job", slow_body())).await;
    }
    holder.release().await.unwrap();
    assert!(!passes_over(&lock).await);
    leave(lock.synchronized_detached("job", slow_body())).await;
    assert!(passes_over(&lock).await);
}

#[tokio::test(start_paused = true)]
async fn a_lock_delay_of_zero_teaches_nothing() {
    let (lock, ..) = faulty();
    for _ in 0..EVIDENCE {
        leave(lock.key("job").lock_delay(Duration::ZERO).synchronized_detached(slow_body())).await;
    }
    assert!(!passes_over(&lock).await);
}

#[tokio::test(start_paused = true)]
async fn a_re_entry_that_ends_normally_teaches_nothing() {
    let (lock, ..) = faulty();
    let job = lock.reentrant("job", "owner");
    for _ in 0..EVIDENCE {
        let outer = job.acquire().await.unwrap();
        job.synchronized_detached(async { sleep(TIMEOUT).await }).await.unwrap();
        outer.release().await.unwrap();
    }
    assert!(!passes_over(&lock).await);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_leaves_after_the_end_of_its_re_entry_teaches_nothing() {
    let (lock, ..) = faulty();
    let job = lock.reentrant("job", "owner");
    for _ in 0..EVIDENCE {
        let outer = job.acquire().await.unwrap();
        let mut call = Box::pin(job.synchronized_detached(async { sleep(TIMEOUT / 2).await }));
        cancel(&mut call).await;
        sleep(TIMEOUT - MS(100)).await;
        drop(call);
        outer.release().await.unwrap();
    }
    assert!(!passes_over(&lock).await);
}

#[tokio::test(start_paused = true)]
async fn a_half_acquired_all_is_released_at_once_and_teaches_nothing() {
    let (lock, _, store) = faulty();
    let _holder = other(&store).acquire("last").await.unwrap();
    for _ in 0..EVIDENCE {
        let call = timeout(TIMEOUT, lock.all(["job", "last"]).synchronized_detached(slow_body()));
        let is_half_acquired = async {
            sleep(TIMEOUT / 2).await;
            lock.inspect("job").await.unwrap().holder.is_some()
        };
        let (outcome, is_half_acquired) = join!(call, is_half_acquired);
        assert!(outcome.is_err() && is_half_acquired);
        assert_eq!(wait_for(&store, "job").await, Duration::ZERO);
    }
    assert!(!passes_over(&lock).await);
}

#[tokio::test(start_paused = true)]
async fn the_next_waiter_starts_at_the_end_of_the_body_or_minimum_hold_without_a_warning() {
    let (log, _gathering) = logged();
    for (min_hold, next_starts) in [(1, 200), (300, 300)] {
        let (lock, ..) = faulty_with(|builder| builder.min_hold(MS(min_hold)));
        let leaves = cancel(lock.synchronized_detached("job", async { sleep(MS(200)).await }));
        let next = timeout(MS(next_starts + 1), lock.acquire("job"));
        let ((), next) = join!(biased; leaves, next);
        assert!(next.is_ok_and(|guard| guard.is_ok()));
    }
    assert_eq!(log.count("cancelled"), 0, "{:?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_lock_delay_that_has_begun_keeps_its_length() {
    let (lock, _, store) = faulty();
    let job = lock.reentrant("job", "owner");
    let detached = timeout(MS(150), job.synchronized_detached(async { sleep(MS(200)).await }));
    let (left, ()) = join!(detached, cancel(job.synchronized(pending::<()>())));
    assert!(left.is_err());
    assert_eq!(wait_for(&store, "job").await, DELAY - MS(50));
}
