//! Inspecting and breaking locks in synchronous code.

use std::time::Duration;

use super::Locker;
use crate::{
    driver::{inspect::Stats, shutdown::Drained},
    error::lock_error::LockError,
    locker::admin::Availability,
    model::{
        holder::LockState,
        key::name::{IntoKey, Key},
    },
};

impl Locker {
    /// Returns the holder of `key` and the number of waiters: see [`crate::Locker::inspect`].
    ///
    /// # Errors
    ///
    /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use tasklock_core::{LockError, Locker, MemoryLock, blocking, inspect::Availability};
    /// # fn main() -> Result<(), LockError> {
    /// # let lock = blocking::Locker::start(async { Locker::new(MemoryLock::new()) })?;
    /// assert!(lock.inspect("job=7")?.is_free());
    /// let _guard = lock.acquire("job=7")?;
    /// assert!(matches!(lock.availability("job=7", Duration::from_mins(1))?, Availability::ExpiresInTime(_)));
    /// # Ok(()) }
    /// ```
    #[doc(alias = "is_locked")]
    pub fn inspect(&self, key: impl IntoKey) -> Result<LockState, LockError> {
        self.block("locker.inspect(key)", async |locker| locker.inspect(key).await)
    }

    /// Returns the state of several keys: see [`crate::Locker::inspect_all`].
    ///
    /// # Errors
    ///
    /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    pub fn inspect_all<K: IntoKey>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<(Key, LockState)>, LockError> {
        self.block("locker.inspect_all(keys)", async |locker| locker.inspect_all(keys).await)
    }

    /// Returns whether it is worth waiting for the lock of `key`: see [`crate::Locker::availability`].
    ///
    /// # Errors
    ///
    /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    pub fn availability(&self, key: impl IntoKey, patience: Duration) -> Result<Availability, LockError> {
        self.block("locker.availability(key, patience)", async |locker| locker.availability(key, patience).await)
    }

    /// Breaks the lock of `key`. Returns whether the lock was held: see [`crate::Locker::break_lock`].
    ///
    /// # Errors
    ///
    /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    pub fn break_lock(&self, key: impl IntoKey) -> Result<bool, LockError> {
        self.block("locker.break_lock(key)", async |locker| locker.break_lock(key).await)
    }

    /// Breaks the lock of `key` if its holder has not renewed it for `silent_for`: see
    /// [`crate::Locker::break_if_stale`].
    ///
    /// # Errors
    ///
    /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    pub fn break_if_stale(&self, key: impl IntoKey, silent_for: Duration) -> Result<bool, LockError> {
        self.block("locker.break_if_stale(key, silent_for)", async |locker| {
            locker.break_if_stale(key, silent_for).await
        })
    }

    /// Checks that the store answers: see [`crate::Locker::ping`].
    ///
    /// # Errors
    ///
    /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    pub fn ping(&self) -> Result<(), LockError> {
        self.block("locker.ping()", async |locker| locker.ping().await)
    }

    /// Counts the held locks, the keys with waiters and the calls in the background: see [`crate::Locker::stats`].
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.as_async().stats()
    }

    /// Shuts down the locker: see [`crate::Locker::shutdown`].
    ///
    /// # Errors
    ///
    /// [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    pub fn shutdown(&self) -> Result<Drained, LockError> {
        self.block("locker.shutdown()", async |locker| Ok(locker.shutdown().await))
    }
}
