//! The memory for keys is also freed after very many of them.

use tasklock::{Locker, MemoryLock, inspect::Stats};

#[tokio::test]
async fn a_hundred_thousand_keys_one_after_the_other() {
    super::lock_one_after_the_other(100_000).await;
}

/// The store frees its tables after many keys were held at the same time.
#[tokio::test(start_paused = true)]
async fn a_hundred_thousand_keys_at_once() {
    let store = MemoryLock::new();
    let lock = Locker::new(store.clone()).unwrap();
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
    super::release_in_the_background(50_000).await;
}
