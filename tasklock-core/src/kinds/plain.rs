//! The methods of [`Locker`] for one key, in the order in which a new user needs them.

use std::{future::Future, pin::pin, slice};

use super::keyed::KeyLock;
use crate::{
    error::lock_error::LockError,
    locker::{acquire::acquire, guard::Guard, lease::Lease, locker::Locker, synchronized::check_body},
    model::key::name::IntoKey,
    policy::part::Part,
};

impl Locker {
    /// Runs `body` under the lock of `key`, and returns its result. By default, the lock is released when the call
    /// returns: see [`ReleaseMode`](crate::ReleaseMode).
    ///
    /// If `body` returns a `Result`, `lock.synchronized(key, body).await?` is that `Result`.
    ///
    /// Pass an `async` block, so that nothing begins before the lock is held. For example,
    /// `async { sleep(pause).await }` starts its timer under the lock. `sleep(pause)` starts its timer before the call.
    ///
    /// # Errors
    ///
    /// As [`acquire`](Locker::acquire). If the lock is lost, tasklock drops `body` at its current `.await`, and returns
    /// [`LockError::Lost`]. The option [`OnLost::Finish`](crate::OnLost::Finish) turns this off.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, tasklock drops `body`, and releases the lock after the `lock_delay`. A statement that
    /// `body` has sent, such as a `COMMIT`, outlives the lock if it takes longer: see
    /// [`synchronized_detached`](Locker::synchronized_detached).
    pub fn synchronized<F: Future>(
        &self,
        key: impl IntoKey,
        body: F,
    ) -> impl Future<Output = Result<F::Output, LockError>> {
        let body = Box::pin(body);
        async move {
            check_body::<F>()?;
            self.key(key).into_synchronized(|_| body).await
        }
    }

    /// Runs `body` under the lock of `key` if the lock is free. Returns `None`, without running `body`, if it is held.
    ///
    /// # Errors
    ///
    /// As [`synchronized`](Locker::synchronized), without the timeout.
    ///
    /// # Cancel safety
    ///
    /// As [`synchronized`](Locker::synchronized).
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use tasklock::{Locker, MemoryLock};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
    /// # let lock = Locker::new(MemoryLock::new())?;
    /// let _guard = lock.acquire("nightly-report").await?;
    /// let ran = lock.try_synchronized("nightly-report", async { println!("not printed") }).await?;
    /// assert!(ran.is_none());
    /// # Ok(()) }
    /// ```
    pub fn try_synchronized<F: Future>(
        &self,
        key: impl IntoKey,
        body: F,
    ) -> impl Future<Output = Result<Option<F::Output>, LockError>> {
        let body = Box::pin(body);
        async move {
            check_body::<F>()?;
            self.key(key).try_synchronized_with(|_| body).await
        }
    }

    /// Runs `body` under the lock of `key`, in a task of its own. The task keeps the lock until `body` ends, even if
    /// the caller is dropped. Use it in HTTP handlers that write: a client that disconnects then cannot release the
    /// lock during a commit.
    ///
    /// - `body` has the caller's span and [`scope`](crate::scope), and [`current`](crate::current) returns its lease.
    ///   Other task-local values stay with the caller.
    /// - A panic of `body` continues in the caller. If the caller has gone, tasklock logs the panic, and drops any
    ///   other result.
    /// - A lost lock still cancels `body`, also after [`max_hold`](crate::LockerBuilder::max_hold). A caller's timeout
    ///   does not.
    /// - [`shutdown`](Locker::shutdown) gives `body` half of the time limit to finish, like any other body.
    /// - The task runs in the caller's runtime, unless you set [`detach_on`](crate::LockerBuilder::detach_on). If that
    ///   runtime ends first, tasklock logs an error, and counts the body in the metric `bodies.dropped` and in the
    ///   result of `shutdown`.
    ///
    /// # Errors
    ///
    /// As [`synchronized`](Locker::synchronized). [`LockError::ShutDown`] if the runtime of the task has ended.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped while it waits for the lock, `body` never runs, and no waiter remains. After that,
    /// `body` continues.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use tasklock::{Locker, MemoryLock};
    /// # async fn charge_and_commit(_: &str) {}
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
    /// # let lock = Locker::new(MemoryLock::new())?;
    /// let account = String::from("acme");
    /// lock.synchronized_detached(format!("account={account}"), async move { charge_and_commit(&account).await }).await?;
    /// # Ok(()) }
    /// ```
    pub fn synchronized_detached<F>(
        &self,
        key: impl IntoKey,
        body: F,
    ) -> impl Future<Output = Result<F::Output, LockError>>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let body = Box::pin(body);
        async move {
            check_body::<F>()?;
            self.key(key).into_detached(|_| body).await
        }
    }

    /// [`synchronized_detached`](Locker::synchronized_detached) without waiting. Returns `None`, without running
    /// `body`, if the lock is held.
    ///
    /// # Errors
    ///
    /// As [`synchronized_detached`](Locker::synchronized_detached), without the timeout.
    ///
    /// # Cancel safety
    ///
    /// As [`synchronized_detached`](Locker::synchronized_detached).
    pub fn try_synchronized_detached<F>(
        &self,
        key: impl IntoKey,
        body: F,
    ) -> impl Future<Output = Result<Option<F::Output>, LockError>>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let body = Box::pin(body);
        async move {
            check_body::<F>()?;
            self.key(key).try_synchronized_detached_with(|_| body).await
        }
    }

    /// Runs `body` under the lock of `key`, and passes it the [`Lease`]: for example, to send the fencing token to a
    /// database.
    ///
    /// # Errors
    ///
    /// As [`synchronized`](Locker::synchronized).
    ///
    /// # Cancel safety
    ///
    /// As [`synchronized`](Locker::synchronized).
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use tasklock::{Fence, Locker, MemoryLock};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let lock = Locker::new(MemoryLock::new())?;
    /// let fence = Fence::new();
    /// lock.synchronized_with("doc=7", |lease| async move { fence.admit(lease.fencing_token()) }).await??;
    /// # Ok(()) }
    /// ```
    pub async fn synchronized_with<F, Fut>(&self, key: impl IntoKey, body: F) -> Result<Fut::Output, LockError>
    where
        F: FnOnce(Lease) -> Fut,
        Fut: Future,
    {
        self.key(key).into_synchronized(body).await
    }

    /// Acquires the lock of `key`. By default, the call waits until the lock is free. After 30 s, the log names the
    /// holder.
    ///
    /// # Errors
    ///
    /// | error | cause |
    /// |---|---|
    /// | [`LockError::Timeout`] | the lock was not free within `wait`, or this limited wait has ended a deadlock |
    /// | [`LockError::Held`] | the lock is held, and `wait` is zero |
    /// | [`LockError::WouldDeadlock`] | the calling body already holds `key` |
    /// | [`LockError::Deadlock`] | bodies wait for each other: see [`OnDeadlock`](crate::OnDeadlock) |
    /// | [`LockError::Backend`] | the store rejected the call, or kept failing beyond `patience`; [overload](LockError::is_overloaded); a [quarantine](LockError::is_quarantined) that outlasts `wait` |
    /// | [`LockError::InvalidKey`] | the key is invalid |
    /// | [`LockError::ShutDown`] | the locker was shut down, or its runtime has ended |
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, no holder and no waiter remain. The position in the wait queue is lost.
    pub async fn acquire(&self, key: impl IntoKey) -> Result<Guard, LockError> {
        let key = key.into_key_in(self.prefix())?;
        let call = pin!(acquire(self, &key, self.options(), Part::default(), None));
        self.driver().acquisition(slice::from_ref(&key)).run(call).await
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
    pub async fn try_acquire(&self, key: impl IntoKey) -> Result<Guard, LockError> {
        self.key(key).try_acquire().await
    }

    /// Acquires the lock of `key` if it is free. Returns `None`, without waiting, if the lock is held. An outage is an
    /// error, not `None`.
    ///
    /// **`Ok(None)` holds nothing**, so match on `Some` before you do the work.
    ///
    /// # Errors
    ///
    /// As [`acquire`](Locker::acquire), without the timeout.
    ///
    /// # Cancel safety
    ///
    /// As [`acquire`](Locker::acquire).
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use tasklock::{Locker, MemoryLock};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
    /// # let lock = Locker::new(MemoryLock::new())?;
    /// let Some(_guard) = lock.acquire_if_free("nightly-report").await? else {
    ///     return Ok(()); // another task has the lock
    /// };
    /// println!("The lock is held until `_guard` is dropped.");
    /// # Ok(()) }
    /// ```
    pub async fn acquire_if_free(&self, key: impl IntoKey) -> Result<Option<Guard>, LockError> {
        self.key(key).acquire_if_free().await
    }

    /// Creates a lock on `key`, to set options or to use the lock several times.
    ///
    /// Creating a lock never fails, here and in the other methods that create locks. The first call that uses the lock
    /// reports an invalid key, an invalid option, or a kind of lock that the backend does not support.
    pub fn key(&self, key: impl IntoKey) -> KeyLock {
        KeyLock::new(Ok(self.clone()), key.into_key_in(self.prefix()))
    }

    /// Creates a semaphore on `key`: at most `permits` guards at a time, in all processes together.
    ///
    /// Each guard has its own lease and its own fencing token. The store grants a permit while fewer than `permits` are
    /// held. The limit is a parameter of each call, not a setting of the store. A new version of your service can
    /// therefore raise it.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use tasklock::{Locker, MemoryLock};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
    /// # let lock = Locker::new(MemoryLock::new())?;
    /// let exports = lock.semaphore("exports", 2);
    /// let (first, _second) = (exports.acquire().await?, exports.acquire().await?);
    /// assert!(exports.acquire_if_free().await?.is_none());
    /// first.release().await?;
    /// assert!(exports.acquire_if_free().await?.is_some());
    /// # Ok(()) }
    /// ```
    pub fn semaphore(&self, key: impl IntoKey, permits: u32) -> KeyLock {
        self.key(key).with_permits(permits)
    }
}
