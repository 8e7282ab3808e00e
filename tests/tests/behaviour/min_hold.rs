//! Minimum hold times: a lock stays taken for a while after its work is done.

use std::{pin::pin, time::Duration};

use tasklock::{LockError, Locker, LossReason, MemoryLock, Renew, Ttl, inspect::Stats, locks::ReleaseOutcome, testing};
use tasklock_tests::{ends_within, faulty, other, poll_once, servers::until};
use tokio::{
    runtime::Runtime,
    task::yield_now,
    time::{Instant, timeout},
};

const S: fn(u64) -> Duration = Duration::from_secs;

/// Returns the time from `started` until another process gets the lock, rounded down to 2 ms. A deadline between two ticks
/// of tokio's timer makes the hand-over 1 ms later.
async fn free_after(store: &MemoryLock, started: Instant) -> Duration {
    drop(other(store).acquire("job").await.unwrap());
    Duration::from_millis(u64::try_from(started.elapsed().as_millis() / 2 * 2).unwrap())
}

/// An early release is deferred until the minimum is over. Meanwhile, the lease is renewed.
#[tokio::test(start_paused = true)]
async fn an_early_release_is_deferred() {
    let (lock, _, store) = faulty();
    let job = lock.key("job").ttl(S(1)).min_hold(S(5));
    let started = Instant::now();
    let guard = job.acquire().await.unwrap();
    assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::Deferred);
    assert_eq!(started.elapsed(), Duration::ZERO, "`release` waited for the minimum hold");
    assert_eq!((lock.stats().held, lock.stats().background), (1, 1));
    assert!(job.acquire_if_free().await.unwrap().is_none());
    assert_eq!(free_after(&store, started).await, S(5));

    let started = Instant::now();
    drop(job.acquire().await.unwrap());
    assert_eq!(free_after(&store, started).await, S(5));

    let started = Instant::now();
    assert_eq!(job.clone().synchronized(async { 7 }).await.unwrap(), 7);
    assert_eq!(started.elapsed(), Duration::ZERO);
    assert_eq!(free_after(&store, started).await, S(5));

    let guard = job.acquire().await.unwrap();
    tokio::time::sleep(S(5)).await;
    assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::Released, "the minimum hold is over");
    assert_eq!(lock.stats(), Stats::default());
}

#[tokio::test(start_paused = true)]
async fn a_locker_can_set_the_minimum_hold() {
    let store = MemoryLock::new();
    let lock = Locker::builder(store.clone()).min_hold(S(3)).build().unwrap();
    let started = Instant::now();
    drop(lock.acquire("job").await.unwrap());
    assert_eq!(free_after(&store, started).await, S(3));
    // The minimum also applies after the locker was dropped.
    let started = Instant::now();
    drop(lock.acquire("job").await.unwrap());
    drop(lock);
    assert_eq!(free_after(&store, started).await, S(3));
    assert!(store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_lost_lease_has_no_minimum_hold() {
    let (lock, _, store) = faulty();
    let guard = lock.key("job").min_hold(S(9)).acquire().await.unwrap();
    testing::lose(&lock, "job", LossReason::Expired);
    assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::AlreadyLost);
    testing::until_quiet(&lock).await;
    assert!(store.is_empty());
}

#[tokio::test]
async fn limits_are_named() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    for (result, limit) in [
        (lock.key("job").renew(Renew::Off).ttl(S(5)).min_hold(S(6)).acquire().await.map(drop), "not renewed, 5s"),
        (lock.key("job").max_hold(S(5)).min_hold(S(6)).acquire().await.map(drop), "`max_hold`, 5s"),
        (Locker::builder(MemoryLock::new()).min_hold(S(100_000)).build().map(drop), "the limit, 86400s"),
    ] {
        let Err(LockError::InvalidOption(error)) = result else { panic!("{result:?}") };
        assert!(error.option == "min_hold" && error.limit.ends_with(limit), "{error}");
    }
}

/// When the runtime of the locker ends, minimum holds end, too.
#[test]
fn minimum_holds_end_with_the_runtime() {
    let runtime = Runtime::new().unwrap();
    let store = MemoryLock::new();
    let guard = runtime.block_on(async {
        let lock = other(&store);
        drop(lock.key("one").min_hold(S(3600)).acquire().await.unwrap());
        lock.key("two").min_hold(S(3600)).acquire().await.unwrap()
    });
    drop(runtime);
    drop(guard);
    assert!(store.is_empty(), "{store:?}");
}

/// An acquisition is dropped after the lock was granted to it, but before it was polled again.
#[tokio::test(start_paused = true)]
async fn a_cancelled_acquisition_has_no_minimum_hold() {
    let store = MemoryLock::new();
    let lock = other(&store);
    let held = lock.acquire("job").await.unwrap();
    let job = lock.key("job").min_hold(S(3600));
    {
        let mut waiting = pin!(job.acquire());
        assert!(!poll_once(waiting.as_mut()));
        drop(held);
        yield_now().await;
    }
    let started = Instant::now();
    drop(timeout(S(7200), other(&store).acquire("job")).await.unwrap().unwrap());
    assert!(started.elapsed() < S(60), "a cancelled acquisition kept the lock for {:?}", started.elapsed());
}

/// A waiter that is not polled loses its grant after a second.
#[tokio::test(start_paused = true)]
async fn a_hung_waiter_has_no_minimum_hold() {
    let store = MemoryLock::new();
    let lock = other(&store);
    let held = lock.acquire("job").await.unwrap();
    let job = lock.key("job").min_hold(S(3600));
    let mut hung = pin!(job.acquire());
    assert!(!poll_once(hung.as_mut()));
    drop(held);
    let started = Instant::now();
    drop(timeout(S(7200), other(&store).acquire("job")).await.unwrap().unwrap());
    assert!(started.elapsed() < S(60), "a hung waiter kept the lock for {:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_set_of_keys_has_no_minimum_hold() {
    let store = MemoryLock::new();
    let (lock, there) = (other(&store), other(&store));
    let _b = there.acquire("b").await.unwrap();
    assert!(lock.all(["a", "b"]).min_hold(S(3600)).acquire_if_free().await.unwrap().is_none());
    let started = Instant::now();
    drop(timeout(S(7200), there.acquire("a")).await.unwrap().unwrap());
    assert!(
        started.elapsed() < S(60),
        "`a` stayed locked for {:?}, although the call for both keys failed",
        started.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn only_the_acquired_key_of_several_has_a_minimum_hold() {
    let store = MemoryLock::new();
    let (lock, there) = (other(&store), other(&store));
    let both = (lock.acquire("a").await.unwrap(), lock.acquire("b").await.unwrap());
    let any = lock.any(["a", "b"]).min_hold(S(3600));
    let waiting = tokio::spawn(async move { any.acquire().await.unwrap() });
    while lock.stats().queued_keys < 2 {
        yield_now().await;
    }
    drop(both);
    let guard = waiting.await.unwrap();
    let free = if guard.key().name() == "a" { "b" } else { "a" };
    let started = Instant::now();
    drop(timeout(S(7200), there.acquire(free)).await.unwrap().unwrap());
    assert!(started.elapsed() < S(60), "`{free}` stayed locked for {:?}", started.elapsed());
}

/// Without renewal, `min_hold` may be as long as the ttl.
#[tokio::test(start_paused = true)]
async fn the_minimum_hold_can_be_the_whole_lease() {
    let store = MemoryLock::new();
    let lock = other(&store);
    let started = Instant::now();
    drop(lock.key("job").renew(Renew::Off).ttl(S(3600)).min_hold(S(3600)).acquire().await.unwrap());
    drop(other(&store).acquire("job").await.unwrap());
    assert!(started.elapsed() >= S(3600), "free after {:?}", started.elapsed());
}

/// A blocking locker is dropped, and the process continues. The lease never expires, so only the locker's thread can free the lock.
#[test]
fn a_minimum_hold_outlives_its_blocking_locker() {
    let store = MemoryLock::new();
    let inner = store.clone();
    let lock = tasklock::blocking::Locker::start(async move { Locker::new(inner) }).unwrap();
    let started = std::time::Instant::now();
    lock.key("job").ttl(Ttl::Never).min_hold(S(1)).synchronized(|| ()).unwrap();
    drop(lock);
    let free_after = ends_within(S(20), move || {
        until("the lock is released", || store.is_empty());
        started.elapsed()
    });
    assert!(free_after >= Some(S(1)), "free after {free_after:?}");
}
