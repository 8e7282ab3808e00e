//! [`PoolMember`]: the lock of a specific member of a pool.

use std::{future::Future, sync::Arc};

use super::{pool::Pool, pool_guard::PoolGuard};
use crate::{
    error::lock_error::LockError,
    locker::{lease::Lease, locker::Locker, synchronized::synchronized},
    model::{holder::LockState, mode::Choice},
    policy::options::{Options, setters},
};

/// The lock of a specific member of a pool. Made by [`Pool::member`]. While the member is locked, [`Pool::acquire`]
/// does not grant it, and the other way round.
///
/// If the pool has no member of this name, every call fails with [`LockError::NoMember`].
///
/// # Examples
///
/// ```
/// # use std::time::Duration;
/// # use tasklock_core::{LockError, Locker, MemoryLock};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
/// # let lock = Locker::new(MemoryLock::new())?;
/// let ports = lock.pool("ports");
/// ports.assign(["8001", "8002"]).await?;
///
/// let port = ports.member("8001").wait(Duration::from_secs(5));
/// port.synchronized(async { println!("8001 is mine") }).await?;
///
/// let unknown = ports.member("9000").acquire().await;
/// assert!(matches!(unknown, Err(LockError::NoMember { .. })));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is locked until you call one of its methods"]
pub struct PoolMember {
    /// The options of this pool select the member.
    pool: Pool,
    name: Arc<str>,
}

impl Pool {
    /// Returns the lock of a specific member.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core::{Locker, MemoryLock};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock_core::LockError> {
    /// # let lock = Locker::new(MemoryLock::new())?;
    /// let resources = lock.pool("resources");
    /// resources.assign(["resource-1", "resource-2"]).await?;
    /// let guard = resources.member("resource-1").acquire().await?;
    /// assert_eq!(resources.acquire().await?.member(), "resource-2");
    /// # drop(guard);
    /// # Ok(()) }
    /// ```
    pub fn member(&self, name: impl AsRef<str>) -> PoolMember {
        PoolMember::new(self.clone().choosing(name.as_ref(), Choice::Named), name.as_ref())
    }
}

impl PoolMember {
    pub(crate) fn new(pool: Pool, name: &str) -> Self {
        PoolMember { pool, name: Arc::from(name) }
    }

    setters!();

    /// Returns the name of the member.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Acquires this member. Waits until it is free, for as long as the option [`wait`](PoolMember::wait) allows.
    ///
    /// # Errors
    ///
    /// As [`Locker::acquire`]. [`LockError::NoMember`] if the pool has no such member, also if it is removed during the
    /// wait.
    ///
    /// # Cancel safety
    ///
    /// As [`Locker::acquire`].
    pub async fn acquire(&self) -> Result<PoolGuard, LockError> {
        self.pool.acquire().await
    }

    /// Like [`acquire`](Self::acquire), without waiting. To get `None` instead of an error, use
    /// [`acquire_if_free`](Self::acquire_if_free).
    ///
    /// # Errors
    ///
    /// [`LockError::Held`] if the lock is not free. Otherwise as [`acquire`](Self::acquire), without the timeout.
    ///
    /// # Cancel safety
    ///
    /// As [`acquire`](Self::acquire).
    pub async fn try_acquire(&self) -> Result<PoolGuard, LockError> {
        self.pool.try_acquire().await
    }

    /// Acquires this member, without waiting. Returns `None` if it is held.
    ///
    /// **`Ok(None)` holds nothing**, so match on `Some` before you do the work.
    ///
    /// # Errors
    ///
    /// As [`acquire`](PoolMember::acquire), except [`LockError::Timeout`].
    ///
    /// # Cancel safety
    ///
    /// As [`Locker::acquire`].
    pub async fn acquire_if_free(&self) -> Result<Option<PoolGuard>, LockError> {
        self.pool.acquire_if_free().await
    }

    synchronized!(Lease);

    /// Returns the holder of this member. [`LockState::availability`] says whether the member will be free in time.
    ///
    /// # Errors
    ///
    /// [`LockError::NoMember`], [`LockError::Backend`], [`LockError::InvalidKey`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn inspect(&self) -> Result<LockState, LockError> {
        let state = self.pool.inspect(&self.name).await?;
        let (_, pool) = self.pool.at_store()?;
        state.ok_or_else(|| LockError::NoMember { pool, member: self.name.clone() })
    }

    pub(crate) fn locker(&self) -> Result<&Locker, LockError> {
        self.pool.locker()
    }

    pub(crate) fn options(&self) -> Result<&Arc<Options>, LockError> {
        self.pool.options()
    }

    pub(crate) fn set(mut self, set: impl Fn(&mut Options)) -> Self {
        self.pool = self.pool.set(set);
        self
    }
}
