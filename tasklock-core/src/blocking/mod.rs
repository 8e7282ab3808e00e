//! Locks for synchronous code.
//!
//! Use them on threads that run no tokio tasks: a plain thread, a thread of a thread pool, or inside
//! `tokio::task::spawn_blocking` and `block_in_place`.
//!
//! On a thread that runs tokio tasks, a blocking call would stop these tasks. The call fails with
//! [`LockError::BlockingInAsync`] instead, which names the call to await. **Two mistakes are not detected, and can block the
//! thread forever:**
//!
//! - A task of a `LocalSet` makes a blocking call while another task of this `LocalSet` holds the lock. This is
//!   possible on the thread that called `block_on` of a multi-thread runtime.
//! - The locker comes from [`crate::Locker::blocking`], and no thread runs its current-thread runtime.
//!   [`Locker::start`] brings a runtime that always runs.
//!
//! # Dropping a guard
//!
//! If the locker has its own thread, as after `blocking::connect` or [`Locker::start`], a dropped guard waits up to 2 s
//! for its release. So the program can exit directly afterwards. In these cases the release only runs in the
//! background, and an exit can leave the lock taken until its ttl is over:
//!
//! - The lock has [`ReleaseMode::Background`](crate::ReleaseMode::Background), or its `min_hold` is not over.
//! - The guard is dropped inside `synchronized`, `call` or an observer. Inside `synchronized`, call [`Guard::release`]
//!   instead.
//! - The guard comes from [`Locker::as_async`], even through [`blocking`](crate::Locker::blocking).
//! - The thread runs tokio tasks, or is ending and has destroyed tokio's thread-locals.
//! - The wait of an earlier drop has timed out, and its release is still in progress. So an outage delays only one drop
//!   per ttl.
//!
//! A panic in a body or in a `#[synchronized]` function waits for the release in the same way. [`std::process::exit`]
//! drops no guard, so the lock can stay taken until its ttl is over.

mod admin;
mod after_drop;
mod block_on;
mod guards;
mod locks;
mod tickets;

use std::{future::Future, sync::Arc};

use self::block_on::{block_on, check_blocking_is_allowed};

pub use self::{
    guards::{Guard, Guards, ReentrantGuard},
    locks::{AllKeys, AnyKey, KeyLock, LockValue, Pool, PoolMember, ReentrantKey, RwKey},
    tickets::{ParkedLock, ResumedGuard},
};
use crate::{
    driver::background::Background, error::lock_error::LockError, model::key::name::IntoKey, tickets::ticket::Ticket,
};

/// A [`crate::Locker`] for synchronous code. Cheap to clone.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use tasklock::{LockError, Locker, MemoryLock, blocking};
///
/// # fn main() -> Result<(), LockError> {
/// let lock = blocking::Locker::start(async { Locker::new(MemoryLock::new()) })?;
/// let n = lock.synchronized("team=acme", || 1 + 1)?;
/// assert_eq!(n, 2);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Locker {
    locker: crate::locker::locker::Locker,
    runtime: Option<Arc<Background>>,
}

impl crate::locker::locker::Locker {
    /// Returns a blocking version of this locker, for synchronous code.
    #[must_use]
    pub fn blocking(&self) -> Locker {
        Locker { locker: self.clone(), runtime: None }
    }
}

impl Locker {
    /// Creates a locker with its own runtime, in its own thread. Both end with the last clone and the last guard.
    ///
    /// # Errors
    ///
    /// The error of `make`. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks. [`LockError::NoRuntime`] if
    /// the thread cannot start.
    pub fn start(
        make: impl Future<Output = Result<crate::locker::locker::Locker, LockError>>,
    ) -> Result<Self, LockError> {
        check_blocking_is_allowed("connect(url)")?;
        let runtime = Arc::new(Background::start()?);
        let locker = block_on(runtime.handle(), make)?;
        locker.keep_thread(&runtime);
        Ok(Locker { locker, runtime: Some(runtime) })
    }

    /// Acquires the lock of `key`. Blocks until the lock is free: see [`crate::Locker::acquire`].
    ///
    /// # Errors
    ///
    /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    pub fn acquire(&self, key: impl IntoKey) -> Result<Guard, LockError> {
        check_blocking_is_allowed("locker.acquire(key)")?;
        self.key(key).acquire()
    }

    /// Like [`acquire`](Self::acquire), without waiting. To get `None` instead of an error, use
    /// [`acquire_if_free`](Self::acquire_if_free).
    ///
    /// # Errors
    ///
    /// [`LockError::Held`] if the lock is not free. Otherwise as [`acquire`](Self::acquire), without the timeout.
    pub fn try_acquire(&self, key: impl IntoKey) -> Result<Guard, LockError> {
        check_blocking_is_allowed("locker.try_acquire(key)")?;
        self.key(key).try_acquire()
    }

    /// Acquires the lock of `key` if it is free. Returns `None` if the lock is held: see
    /// [`crate::Locker::acquire_if_free`].
    ///
    /// **`Ok(None)` holds nothing**, so match on `Some` before you do the work.
    ///
    /// # Errors
    ///
    /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    pub fn acquire_if_free(&self, key: impl IntoKey) -> Result<Option<Guard>, LockError> {
        check_blocking_is_allowed("locker.acquire_if_free(key)")?;
        self.key(key).acquire_if_free()
    }

    /// Runs `body` under the lock of `key`, and returns its result.
    ///
    /// tasklock cannot stop synchronous code. If the lock is lost, `body` runs to its end, and the call then returns
    /// [`LockError::Lost`]. The option [`OnLost::Finish`](crate::OnLost::Finish) returns the result instead.
    ///
    /// # Errors
    ///
    /// As [`acquire`](Locker::acquire), and [`LockError::Lost`].
    pub fn synchronized<T>(&self, key: impl IntoKey, body: impl FnOnce() -> T) -> Result<T, LockError> {
        check_blocking_is_allowed("locker.synchronized(key, body)")?;
        self.key(key).synchronized_with(|_| body())
    }

    /// Runs `body` under the lock of `key` if the lock is free. Returns `None`, without running `body`, if it is held.
    ///
    /// # Errors
    ///
    /// As [`synchronized`](Locker::synchronized), without the timeout.
    pub fn try_synchronized<T>(&self, key: impl IntoKey, body: impl FnOnce() -> T) -> Result<Option<T>, LockError> {
        check_blocking_is_allowed("locker.try_synchronized(key, body)")?;
        self.key(key).try_synchronized(body)
    }

    /// Creates a lock on `key`, to set options or to use the lock several times: see [`crate::Locker::key`].
    pub fn key(&self, key: impl IntoKey) -> KeyLock {
        KeyLock::new(self.locker.key(key), self.runtime.clone())
    }

    /// Creates a read-write lock on `key`: see [`crate::Locker::rw`].
    pub fn rw(&self, key: impl IntoKey) -> RwKey {
        RwKey::new(&self.locker.rw(key), &self.runtime)
    }

    /// Creates a semaphore on `key`: see [`crate::Locker::semaphore`].
    pub fn semaphore(&self, key: impl IntoKey, permits: u32) -> KeyLock {
        KeyLock::new(self.locker.semaphore(key, permits), self.runtime.clone())
    }

    /// Creates a lock on `key` that `owner` can acquire several times: see [`crate::Locker::reentrant`].
    pub fn reentrant(&self, key: impl IntoKey, owner: impl AsRef<str>) -> ReentrantKey {
        ReentrantKey::new(self.locker.reentrant(key, owner), self.runtime.clone())
    }

    /// Creates a lock on several keys, all of them or none: see [`crate::Locker::all`].
    pub fn all<K: IntoKey>(&self, keys: impl IntoIterator<Item = K>) -> AllKeys {
        AllKeys::new(self.locker.all(keys), self.runtime.clone())
    }

    /// Creates a lock on any one of several keys, whichever is free: see [`crate::Locker::any`].
    pub fn any<K: IntoKey>(&self, keys: impl IntoIterator<Item = K>) -> AnyKey {
        AnyKey::new(self.locker.any(keys), self.runtime.clone())
    }

    /// Returns the value stored with `key`: see [`crate::Locker::value`].
    pub fn value(&self, key: impl IntoKey) -> LockValue {
        LockValue::new(self.locker.value(key), self.runtime.clone())
    }

    /// Returns the lock that was parked on `key` under `ticket`: see [`crate::Locker::ticket`].
    pub fn ticket(&self, key: impl IntoKey, ticket: &Ticket) -> ParkedLock {
        ParkedLock { lock: self.locker.ticket(key, ticket), runtime: self.runtime.clone() }
    }

    /// Returns the pool `name`: see [`crate::Locker::pool`].
    pub fn pool(&self, name: impl IntoKey) -> Pool {
        Pool::new(self.locker.pool(name), self.runtime.clone())
    }

    /// Runs asynchronous calls on the locker, and blocks until they end.
    ///
    /// # Errors
    ///
    /// The errors of these calls. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use tasklock::{LockError, Locker, MemoryLock, blocking};
    /// # fn main() -> Result<(), LockError> {
    /// # let lock = blocking::Locker::start(async { Locker::new(MemoryLock::new()) })?;
    /// lock.call(async |lock| {
    ///     let _job = lock.acquire("job=7").await?;
    ///     lock.synchronized("index", async { println!("both are held") }).await
    /// })?;
    /// # Ok(()) }
    /// ```
    pub fn call<R>(
        &self,
        call: impl AsyncFnOnce(&crate::locker::locker::Locker) -> Result<R, LockError>,
    ) -> Result<R, LockError> {
        self.block("locker", call)
    }

    /// Returns this locker for asynchronous code.
    #[must_use]
    pub fn as_async(&self) -> &crate::locker::locker::Locker {
        &self.locker
    }

    fn block<R>(
        &self,
        instead: &'static str,
        call: impl AsyncFnOnce(&crate::locker::locker::Locker) -> Result<R, LockError>,
    ) -> Result<R, LockError> {
        check_blocking_is_allowed(instead)?;
        block_on(self.locker.driver().runtime(), call(&self.locker))
    }
}
