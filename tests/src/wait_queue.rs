//! Helpers for tests of the wait queue. Without an argument for it, the key is `job`.

use tasklock::{Guard, LockError, Locker, MemoryLock, inspect::Stats, locks::KeyLock, testing::until_quiet};
use tokio::task::{JoinHandle, yield_now};

use crate::{soon, until_waiting};

/// Spawns a task that acquires `key`, and returns when the task is in the wait queue.
///
/// # Panics
///
/// If the store fails.
pub async fn spawn_waiter(lock: &Locker, key: KeyLock) -> JoinHandle<Result<Guard, LockError>> {
    let name = "job";
    let before = lock.inspect(name).await.unwrap().waiters;
    let task = tokio::spawn(async move { key.acquire().await });
    while lock.inspect(name).await.unwrap().waiters <= before {
        yield_now().await;
    }
    task
}

/// Starts an acquisition in a new task, and returns when `watch` sees it in the store's queue behind this many others.
pub async fn waiting(lock: &Locker, key: &str, watch: &Locker, ahead: u64) -> JoinHandle<Result<Guard, LockError>> {
    let wanted = lock.key(key);
    let task = tokio::spawn(async move { wanted.acquire().await });
    until_waiting(watch, key, ahead + 1).await;
    task
}

/// Returns the guard that a waiting task has acquired.
///
/// # Panics
///
/// If the acquisition failed.
pub async fn got(task: JoinHandle<Result<Guard, LockError>>) -> Guard {
    soon("the waiter gets the lock", task).await.unwrap().unwrap()
}

/// Checks that neither the locker nor the store has a lease or a waiter.
///
/// # Panics
///
/// If a lease or a waiter remains.
pub async fn left_nothing(lock: &Locker, store: &MemoryLock) {
    until_quiet(lock).await;
    assert_eq!(lock.stats(), Stats::default());
    assert!(store.is_empty(), "{store:?}");
}

/// Acquires the lock through the wait queue. Tests of the hand-off then do not depend on how the backend grants a free
/// lock.
///
/// # Panics
///
/// If the store fails.
pub async fn acquire_through_queue(lock: &Locker) -> Guard {
    let gate = lock.acquire("job").await.unwrap();
    let task = spawn_waiter(lock, lock.key("job")).await;
    drop(gate);
    got(task).await
}
