//! The memory for a key is freed when no task holds it or waits for it.

#[cfg(feature = "stress")]
mod long;

use tasklock::{
    Locker, MemoryLock,
    inspect::Stats,
    testing::{Faulty, until_quiet},
};
use tasklock_tests::Polled;

async fn lock_one_after_the_other(keys: usize) {
    let store = MemoryLock::new();
    let lock = Locker::new(store.clone()).unwrap();
    for n in 0..keys {
        drop(lock.acquire(format!("key:{n}")).await.unwrap());
    }
    assert!(store.is_empty());
    assert_eq!(lock.stats(), Stats::default());
    assert!(store.room() <= 64 * 8, "the store kept memory for {} keys", store.room());
}

async fn release_in_the_background(keys: usize) {
    let store = MemoryLock::new();
    let (backend, _faults) = Faulty::new(Polled::new(store.clone()));
    let lock = Locker::new(backend).unwrap();
    for n in 0..keys {
        drop(lock.acquire(format!("key:{n}")).await.unwrap());
    }
    until_quiet(&lock).await;
    assert!(store.is_empty());
    assert_eq!(lock.stats(), Stats::default());
}

#[tokio::test]
async fn keys_one_after_the_other() {
    lock_one_after_the_other(2_000).await;
}

#[tokio::test]
async fn keys_released_in_the_background() {
    release_in_the_background(2_000).await;
}
