//! An acquisition that is dropped at any await leaves nothing at the store, even if calls fail.

use std::{cell::RefCell, pin::pin, time::Duration};

use tasklock::{
    Locker, MemoryLock,
    inspect::Stats,
    testing::{Fault, Faults, Faulty, Op, poll_times, until_quiet},
};
use tasklock_tests::{
    Polled,
    cancellation::{FAULTS, Lockers, drop_everywhere},
    other,
};

/// Runs `drop_everywhere` on stores in memory. `locker` creates the locker for each store.
async fn drop_everywhere_in_memory(locker: impl Fn(MemoryLock) -> (Locker, Faults), on: Op) {
    let last = RefCell::new(MemoryLock::new());
    let make = async || {
        let store = MemoryLock::new();
        last.replace(store.clone());
        Lockers::new(locker(store.clone()), other(&store))
    };
    let is_empty = async |_: &Lockers, _| {
        // By now, late requests have reached the store.
        tokio::time::sleep(Duration::from_millis(100)).await;
        last.borrow().is_empty()
    };
    drop_everywhere(make, is_empty, on).await;
}

fn pushed(store: MemoryLock) -> (Locker, Faults) {
    let (backend, faults) = Faulty::new(store);
    (Locker::new(backend).unwrap(), faults)
}

fn polled(store: MemoryLock) -> (Locker, Faults) {
    let (backend, faults) = Faulty::new(Polled::new(store));
    (Locker::new(backend).unwrap(), faults)
}

#[tokio::test(start_paused = true)]
async fn acquisitions_on_a_store_that_notifies_waiters() {
    drop_everywhere_in_memory(pushed, Op::TryAcquire).await;
}

#[tokio::test(start_paused = true)]
async fn acquisitions_on_a_store_without_notifications() {
    drop_everywhere_in_memory(polled, Op::TryAcquire).await;
}

#[tokio::test(start_paused = true)]
async fn failed_withdrawals() {
    drop_everywhere_in_memory(pushed, Op::Release).await;
}

#[tokio::test(start_paused = true)]
async fn acquisitions_in_the_middle_of_the_wait_queue() {
    for polls in 0..12 {
        let store = MemoryLock::new();
        let (lock, _) = polled(store.clone());
        let first = lock.acquire("job").await.unwrap();
        let ahead = tokio::spawn({
            let lock = lock.clone();
            async move { lock.acquire("job").await.map(drop) }
        });
        tokio::task::yield_now().await;
        let mut dropped = Box::pin(lock.acquire("job"));
        assert!(poll_times(dropped.as_mut(), polls).await.is_none());
        let behind = tokio::spawn({
            let lock = lock.clone();
            async move { lock.acquire("job").await.map(drop) }
        });
        tokio::task::yield_now().await;
        drop(first);
        ahead.await.unwrap().unwrap();
        drop(dropped);
        behind.await.unwrap().unwrap();
        until_quiet(&lock).await;
        drop(lock.acquire("job").await.unwrap());
        until_quiet(&lock).await;
        while lock.stats() != Stats::default() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(store.is_empty());
    }
}

/// Tries, waits with a time limit, and synchronized bodies leave nothing either.
#[tokio::test(start_paused = true)]
async fn other_calls() {
    for polls in 0..20 {
        for fault in FAULTS.into_iter().flatten() {
            let store = MemoryLock::new();
            let (lock, faults) = pushed(store.clone());
            faults.next(Op::TryAcquire, fault);
            let _ = poll_times(pin!(lock.acquire_if_free("a")), polls).await;
            faults.next(Op::TryAcquire, fault);
            let _ = poll_times(pin!(lock.synchronized("b", tokio::time::sleep(Duration::from_millis(9)))), polls).await;
            faults.next(Op::TryAcquire, fault);
            let bounded = lock.key("c").wait(Duration::from_millis(15));
            let _ = poll_times(pin!(bounded.acquire()), polls).await;
            until_quiet(&lock).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert!(store.is_empty() && lock.stats() == Stats::default(), "{fault:?} {polls} {store:?}");
        }
    }
}

/// A call that hangs is abandoned when its lease would have expired.
#[tokio::test(start_paused = true)]
async fn a_hung_call_is_abandoned() {
    let store = MemoryLock::new();
    let (lock, faults) = pushed(store.clone());
    faults.next(Op::TryAcquire, Fault::Hang);
    assert!(poll_times(pin!(lock.acquire("job")), 3).await.is_none());
    assert_eq!(lock.stats().background, 1);
    tokio::time::sleep(Duration::from_secs(31)).await;
    assert_eq!(lock.stats(), Stats::default());
    // A caller that keeps waiting gets an error.
    faults.next(Op::TryAcquire, Fault::Hang);
    let error = lock.acquire("job").await.unwrap_err();
    assert!(error.is_retryable() && !error.is_contended(), "{error}");
}
