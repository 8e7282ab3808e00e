//! The memory for a key is freed when no task holds it or waits for it.

use std::time::Duration;

use tasklock::{
    Locker, MemoryLock,
    inspect::Stats,
    testing::{Faulty, until_quiet},
};
use tasklock_tests::Polled;

#[tokio::test]
async fn a_hundred_thousand_keys_one_after_the_other() {
    let store = MemoryLock::new();
    let lock = Locker::new(store.clone()).unwrap();
    for n in 0..100_000 {
        drop(lock.acquire(format!("key:{n}")).await.unwrap());
    }
    assert!(store.is_empty());
    assert_eq!(lock.stats(), Stats::default());
    assert!(store.room() <= 64 * 8, "the store kept memory for {} keys", store.room());
}

/// The store frees its tables after many keys were held at the same time.
#[tokio::test]
async fn a_hundred_thousand_keys_at_once() {
    let store = MemoryLock::new();
    // The loop leaves no time for renewals, and takes long on a busy machine.
    let lock = Locker::builder(store.clone()).ttl(Duration::from_secs(3_600)).build().unwrap();
    let mut guards = Vec::new();
    for n in 0..100_000 {
        guards.push(lock.acquire(format!("key:{n}")).await.unwrap());
    }
    assert!(store.room() >= 100_000);
    drop(guards);
    assert!(store.is_empty());
    assert!(store.room() <= 64 * 256, "the store kept memory for {} keys", store.room());
    assert_eq!(lock.stats(), Stats::default());
}

#[tokio::test]
async fn many_keys_released_in_the_background() {
    let store = MemoryLock::new();
    let (backend, _faults) = Faulty::new(Polled::new(store.clone()));
    let lock = Locker::new(backend).unwrap();
    for n in 0..50_000 {
        drop(lock.acquire(format!("key:{n}")).await.unwrap());
    }
    until_quiet(&lock).await;
    assert!(store.is_empty());
    assert_eq!(lock.stats(), Stats::default());
}
