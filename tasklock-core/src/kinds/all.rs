//! [`AllKeys`]: a lock on several keys.

use std::{future::Future, pin::pin, sync::Arc};

use super::{
    several::acquire_all,
    target::{Parts, Target},
};
use crate::{
    error::lock_error::LockError,
    locker::{
        guards::Guards,
        lease::Lease,
        locker::Locker,
        synchronized::{synchronized, unless_held},
    },
    model::key::name::{IntoKey, Key},
    policy::options::{Options, setters},
};

/// A lock on several keys: all of them, or none. Made by [`Locker::all`].
///
/// It takes up to 100,000 keys. The order of the keys does not matter, and duplicate keys count once. Tasks that lock
/// their keys through `all` never cause a deadlock with each other. Code that acquires single keys in another order
/// still can: limit the wait with [`wait`](AllKeys::wait).
///
/// If all keys are free, some backends acquire them in one step. Otherwise tasklock acquires them one by one, in sorted
/// order. It queues for each key, and holds the keys that it already has.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # use std::time::Duration;
/// # use tasklock::{Locker, MemoryLock};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = Locker::new(MemoryLock::new())?;
/// let transfer = lock.all(["account=7", "account=3"]).wait(Duration::from_secs(1));
/// let mut guards = transfer.acquire().await?;
/// assert!(guards.is_held() && lock.acquire_if_free("account=3").await?.is_none());
/// drop(guards.take("account=3")); // one before the others
/// guards.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is locked until you call one of its methods"]
pub struct AllKeys {
    /// Sorted, without duplicates.
    target: Target<Vec<Key>>,
}

impl Locker {
    /// Creates a lock on several keys: all of them, or none.
    pub fn all<K: IntoKey>(&self, keys: impl IntoIterator<Item = K>) -> AllKeys {
        AllKeys::new(Ok(self.clone()), keys)
    }
}

impl AllKeys {
    pub(crate) fn new<K: IntoKey>(locker: Result<Locker, LockError>, keys: impl IntoIterator<Item = K>) -> Self {
        let sorted = |locker: &Locker| {
            let mut keys = locker.keys_of_lock(keys)?;
            keys.sort_by(|a, b| a.as_str().cmp(b.as_str()));
            keys.dedup();
            Ok(keys)
        };
        AllKeys { target: Target::new(locker, sorted) }
    }

    setters!();

    /// Acquires all keys. The option [`wait`](AllKeys::wait) limits the whole call.
    ///
    /// # Errors
    ///
    /// As [`Locker::acquire`], for the key that was not available. [`LockError::Lost`] if one key was lost while the
    /// call waited for another.
    ///
    /// After [`LockError::Timeout`] or [`LockError::Held`], the call waits up to 2 s for the release of the keys that
    /// it already has, so that a program may exit next. Only a key whose attempt is in flight can then stay taken.
    /// After other errors, in an outage that the locker has already noticed, and with
    /// [`ReleaseMode::Background`](crate::ReleaseMode::Background), the releases run in the background.
    ///
    /// Time in which this future is not polled counts towards `wait`. So in a buffered stream whose consumer pauses,
    /// the call can time out although its keys are free.
    ///
    /// # Cancel safety
    ///
    /// As [`Locker::acquire`]: no key stays locked.
    pub async fn acquire(&self) -> Result<Guards, LockError> {
        let Parts { locker, of: keys, options } = self.target.get()?;
        options.check()?;
        let call = pin!(acquire_all(locker, keys, options));
        locker.driver().acquisition(keys).run(call).await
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
    pub async fn try_acquire(&self) -> Result<Guards, LockError> {
        self.trying().acquire().await
    }

    /// Acquires all keys, without waiting. Returns `None` if another holder has one of them.
    ///
    /// **`Ok(None)` holds nothing**, so match on `Some` before you do the work.
    ///
    /// # Errors
    ///
    /// As [`acquire`](AllKeys::acquire), except [`LockError::Timeout`].
    ///
    /// # Cancel safety
    ///
    /// As [`acquire`](AllKeys::acquire).
    pub async fn acquire_if_free(&self) -> Result<Option<Guards>, LockError> {
        unless_held(self.try_acquire().await)
    }

    synchronized!(Vec<Lease>);

    pub(crate) fn locker(&self) -> Result<&Locker, LockError> {
        self.target.locker()
    }

    pub(crate) fn options(&self) -> Result<&Arc<Options>, LockError> {
        self.target.options()
    }

    pub(crate) fn set(self, set: impl Fn(&mut Options)) -> Self {
        AllKeys { target: self.target.set(set) }
    }
}
