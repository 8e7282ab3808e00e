//! [`KeyLock`]: a lock on one key, with its own options.

use std::{future::Future, num::NonZeroU32, pin::pin, slice, sync::Arc};

use crate::{
    error::lock_error::{InvalidOption, LockError},
    locker::{
        acquire::acquire,
        guard::Guard,
        lease::Lease,
        locker::Locker,
        synchronized::{check_body, synchronized, unless_held},
    },
    model::{
        key::name::{IntoKey, InvalidKey, Key},
        mode::Mode,
    },
    policy::{
        options::{Options, setters},
        part::Part,
    },
};

/// A lock on one key. Use it to set options for single calls, or to lock a key several times. Made by [`Locker::key`].
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # use std::time::Duration;
/// # use tasklock::{Locker, MemoryLock};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = Locker::new(MemoryLock::new())?;
/// let job = lock.key("job=7").ttl(Duration::from_secs(5)).wait(Duration::from_secs(1));
/// let guard = job.acquire().await?;
/// assert!(job.acquire_if_free().await?.is_none());
/// # drop(guard);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is locked until you call one of its methods"]
pub struct KeyLock {
    /// The locker and the key, or the error of an invalid argument. Creating a lock never fails, so every call returns
    /// this error instead.
    target: Result<(Locker, Key), LockError>,
    /// `None`: the options of the locker.
    options: Option<Arc<Options>>,
    /// The role of this lock's acquisitions within a job. Outside a job, this is the default.
    part: Part,
}

impl Locker {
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

impl KeyLock {
    pub(crate) fn new(locker: Result<Locker, LockError>, key: Result<Key, InvalidKey>) -> Self {
        let target = locker.and_then(|locker| Ok((locker, key?)));
        KeyLock { target, options: None, part: Part::default() }
    }

    setters!();

    /// Acquires the lock.
    ///
    /// # Errors
    ///
    /// As [`Locker::acquire`]. [`LockError::InvalidOption`] if an option has an invalid value.
    /// [`LockError::Unsupported`] if the backend does not support this kind of lock.
    ///
    /// # Cancel safety
    ///
    /// As [`Locker::acquire`].
    pub async fn acquire(&self) -> Result<Guard, LockError> {
        let (locker, key) = self.target.as_ref().map_err(Clone::clone)?;
        if let Some(options) = &self.options {
            options.check()?;
        }
        let call = pin!(acquire(locker, key, self.effective_options(locker), self.part, None));
        locker.driver().acquisition(slice::from_ref(key)).run(call).await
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
    pub async fn try_acquire(&self) -> Result<Guard, LockError> {
        self.trying().acquire().await
    }

    /// Acquires the lock if it is free. Returns `None`, without waiting, if it is held.
    ///
    /// **`Ok(None)` holds nothing**, so match on `Some` before you do the work.
    ///
    /// # Errors
    ///
    /// As [`acquire`](KeyLock::acquire), without the timeout.
    ///
    /// # Cancel safety
    ///
    /// As [`Locker::acquire`].
    pub async fn acquire_if_free(&self) -> Result<Option<Guard>, LockError> {
        unless_held(self.try_acquire().await)
    }

    synchronized!(Lease);

    fn effective_options<'a>(&'a self, locker: &'a Locker) -> &'a Arc<Options> {
        self.options.as_ref().unwrap_or(locker.options())
    }

    pub(crate) fn set(mut self, set: impl Fn(&mut Options)) -> Self {
        if let Ok((locker, _)) = &self.target {
            set(Arc::make_mut(self.options.get_or_insert_with(|| locker.options().clone())));
        }
        self
    }

    /// Marks each acquisition of this lock as a part of a larger call, such as a job.
    pub(crate) fn with_part(self, part: Part) -> Self {
        KeyLock { part, ..self }
    }

    pub(crate) fn part(&self) -> Part {
        self.part
    }

    /// Makes this the lock of a reader.
    pub(crate) fn for_reader(self) -> Self {
        self.in_mode(Ok(Mode::Shared))
    }

    /// Makes this a semaphore with `of` permits.
    pub(crate) fn with_permits(self, of: u32) -> Self {
        let mode = NonZeroU32::new(of).map(|of| Mode::Permit { of });
        self.in_mode(mode.ok_or_else(|| InvalidOption::new("permits", of, "must be at least 1")))
    }

    fn in_mode(self, mode: Result<Mode, InvalidOption>) -> Self {
        let known = self.locker().and_then(|locker| {
            let mode = mode?;
            locker.capabilities().check(mode).map(|()| mode)
        });
        match known {
            Ok(mode) => self.set(|options| options.mode = mode),
            Err(error) => self.failing(error),
        }
    }

    /// Makes every call report this error.
    pub(crate) fn failing(self, error: impl Into<LockError>) -> Self {
        KeyLock { target: self.target.and(Err(error.into())), ..self }
    }

    pub(crate) fn locker(&self) -> Result<&Locker, LockError> {
        self.target.as_ref().map(|(locker, _)| locker).map_err(Clone::clone)
    }

    pub(crate) fn wanted(&self) -> Result<(&Key, &Arc<Options>), LockError> {
        let (locker, key) = self.target.as_ref().map_err(Clone::clone)?;
        Ok((key, self.effective_options(locker)))
    }

    pub(crate) fn options(&self) -> Result<&Arc<Options>, LockError> {
        self.wanted().map(|(_, options)| options)
    }
}
