//! [`KeyLock`]: a lock on one key, with its own options.

use std::{future::Future, num::NonZeroU32, pin::pin, slice, sync::Arc};

use crate::{
    error::lock_error::{InvalidOption, LockError},
    locker::{
        acquire::acquire,
        guard::Guard,
        lease::Lease,
        locker::Locker,
        synchronized::{synchronized, unless_held},
    },
    model::{
        key::name::{InvalidKey, Key},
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
