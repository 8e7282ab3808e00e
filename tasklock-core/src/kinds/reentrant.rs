//! [`ReentrantKey`]: a lock that its owner can acquire again.

use std::{fmt, future::Future, ops::Deref, pin::pin, slice, sync::Arc};

use super::keyed::KeyLock;
use crate::{
    error::lock_error::{InvalidOption, LockError},
    locker::{
        acquire::acquire,
        guard::Guard,
        held::Held,
        lease::Lease,
        locker::Locker,
        owners::OwnerShare,
        synchronized::{synchronized, unless_held},
    },
    model::{ending::ReleaseOutcome, holder::Owner, key::name::IntoKey, token::FencingToken},
    policy::options::{Options, Ttl, setters},
    report::acquisition::AcquisitionResult,
};

/// The longest name of an owner, in bytes.
const MAX_OWNER: usize = 512;

/// A lock on one key that its owner can acquire again while holding it. Made by
/// [`Locker::reentrant`](crate::Locker::reentrant).
///
/// An owner is a name that you choose, such as `request 7`. Its first acquisition takes the lock. Further acquisitions
/// succeed at once, without a call to the store. The owner's last guard releases the lock.
///
/// - **Calls with one owner do not exclude each other**, even in different tasks. So never use a constant, or the ID of
///   a user.
/// - **An owner belongs to one `Locker` and its clones.** In another process, an owner with an equal name is another
///   owner, and waits.
/// - All guards of an owner share one lease and one fencing token. If the lease is lost, all guards have lost the lock.
///   The owner can acquire the lock again after it has dropped them.
/// - Errors and logs of other waiters name the owner as the holder.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # use tasklock::{Locker, MemoryLock};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = Locker::new(MemoryLock::new())?;
/// let import = lock.reentrant("import", "request 7");
/// let outer = import.acquire().await?;
/// let inner = lock.reentrant("import", "request 7").acquire().await?;
/// assert_eq!((inner.count(), inner.fencing_token()), (2, outer.fencing_token()));
/// drop(outer);
/// assert!(lock.reentrant("import", "request 8").acquire_if_free().await?.is_none());
/// inner.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is locked until you call one of its methods"]
pub struct ReentrantKey {
    lock: KeyLock,
    owner: Arc<str>,
}

impl Locker {
    /// Creates a lock on `key` that `owner` can acquire several times. The name of an owner has 1 to 512 bytes.
    pub fn reentrant(&self, key: impl IntoKey, owner: impl AsRef<str>) -> ReentrantKey {
        ReentrantKey::new(self.key(key), owner.as_ref())
    }
}

impl ReentrantKey {
    pub(crate) fn new(mut lock: KeyLock, owner: &str) -> Self {
        if owner.is_empty() || owner.len() > MAX_OWNER {
            let limit = format!("must be 1 to {MAX_OWNER} bytes long");
            lock = lock.failing(InvalidOption::new("owner", format_args!("{} bytes", owner.len()), limit));
        }
        let named = Owner::named(owner);
        ReentrantKey { lock: lock.set(|options| options.owner = named.clone()), owner: Arc::from(owner) }
    }

    setters!();

    /// Acquires the lock, or acquires it again if this owner already has it.
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire`]. [`LockError::Lost`] if the lock was lost, and this owner still has guards of it.
    ///
    /// # Cancel safety
    ///
    /// As [`Locker::acquire`](crate::Locker::acquire).
    pub async fn acquire(&self) -> Result<ReentrantGuard, LockError> {
        let locker = self.lock.locker()?;
        let (key, options) = self.lock.wanted()?;
        options.check()?;
        let call = pin!(self.enter(locker));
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
    pub async fn try_acquire(&self) -> Result<ReentrantGuard, LockError> {
        self.trying().acquire().await
    }

    /// Acquires the lock, without waiting. Returns `None` if another owner has it, or if another task of this owner is
    /// about to get it.
    ///
    /// **`Ok(None)` holds nothing**, so match on `Some` before you do the work.
    ///
    /// # Errors
    ///
    /// As [`acquire`](ReentrantKey::acquire), except [`LockError::Timeout`].
    ///
    /// # Cancel safety
    ///
    /// As [`Locker::acquire`](crate::Locker::acquire).
    pub async fn acquire_if_free(&self) -> Result<Option<ReentrantGuard>, LockError> {
        unless_held(self.try_acquire().await)
    }

    synchronized!(Lease);

    pub(crate) fn locker(&self) -> Result<&Locker, LockError> {
        self.lock.locker()
    }

    pub(crate) fn options(&self) -> Result<&Arc<Options>, LockError> {
        self.lock.options()
    }

    async fn enter(&self, locker: &Locker) -> Result<ReentrantGuard, LockError> {
        let (key, options) = self.lock.wanted()?;
        locker.driver().check_open()?;
        // A loop that acquires its own lock again and again must let other tasks run, too.
        tokio::task::coop::consume_budget().await;
        let share = OwnerShare::take(locker.owners(), key, &self.owner);
        let entered = share.entered();
        let guard = match share.there() {
            Some(guard) => guard,
            None => tokio::select! {
                biased;
                guard = entered => guard,
                acquired = acquire(locker, key, options, self.lock.part(), None) => match acquired {
                    Ok(guard) => share.hold(guard),
                    // Another task of this owner may have acquired the lock by now.
                    Err(error) => share.there().filter(|_| error.is_contended()).ok_or(error)?,
                },
            },
        };
        guard.check()?;
        Ok(ReentrantGuard { guard, share })
    }

    pub(crate) fn set(self, set: impl Fn(&mut Options)) -> Self {
        ReentrantKey { lock: self.lock.set(set), ..self }
    }
}

/// A guard of a [`ReentrantKey`]. The owner's last guard releases the lock when it is dropped.
///
/// Through [`Lease`], the guard has a fencing token and says whether the lock is still held.
#[must_use = "dropping the guard releases the lock"]
pub struct ReentrantGuard {
    guard: Arc<Guard>,
    /// Declared after the guard, so that it is dropped after the guard.
    share: OwnerShare,
}

impl ReentrantGuard {
    /// Returns how many guards this owner has on the lock now.
    #[must_use]
    pub fn count(&self) -> usize {
        Arc::strong_count(&self.guard)
    }

    /// Renews the lease now and changes its ttl, for all guards of this owner: see [`Guard::extend`].
    ///
    /// # Errors
    ///
    /// As [`Guard::extend`].
    ///
    /// # Cancel safety
    ///
    /// As [`Guard::extend`].
    pub async fn extend(&self, ttl: impl Into<Ttl> + Send) -> Result<(), LockError> {
        self.guard.extend(ttl).await
    }

    /// Sets the value stored with the key, if the lock is still held: see [`Guard::set_value`].
    ///
    /// # Errors
    ///
    /// As [`Guard::set_value`].
    ///
    /// # Cancel safety
    ///
    /// As [`Guard::set_value`].
    pub async fn set_value(
        &self,
        value: impl Into<String> + Send,
        keep: impl Into<Ttl> + Send,
    ) -> Result<(), LockError> {
        self.guard.set_value(value, keep).await
    }

    /// Drops this guard. The owner's last guard also releases the lock, as [`Guard::release`] does. Returns `None` if
    /// the owner has other guards.
    ///
    /// # Errors
    ///
    /// As [`Guard::release`].
    ///
    /// # Cancel safety
    ///
    /// As [`Guard::release`].
    pub async fn release(self) -> Result<Option<ReleaseOutcome>, LockError> {
        let ReentrantGuard { guard, share: _share } = self;
        match Arc::into_inner(guard) {
            Some(guard) => guard.release().await.map(Some),
            None => Ok(None),
        }
    }
}

impl From<ReentrantGuard> for Held<'_> {
    fn from(ReentrantGuard { guard, share }: ReentrantGuard) -> Self {
        Held::Reentrant(guard, share)
    }
}

impl AcquisitionResult for ReentrantGuard {
    fn token(&self) -> Option<FencingToken> {
        self.guard.token()
    }
}

impl Deref for ReentrantGuard {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        self.guard.lease()
    }
}

impl fmt::Debug for ReentrantGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReentrantGuard").field("lease", self.guard.lease()).field("count", &self.count()).finish()
    }
}
