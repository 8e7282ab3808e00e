//! [`Held`]: the guards under which a body runs, for every kind of lock.

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use super::{guard::Guard, guards::Guards, lease::Lease, owners::OwnerShare};
use crate::{
    driver::{driver::Driver, releasing::Releasing},
    error::lock_error::LockError,
    model::ending::ReleaseOutcome,
};

/// A boxed future. It is `Sync`, so that the future of a user's function is `Sync` if its body is.
pub(super) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + Sync + 'a>>;

/// An acquisition of any kind of lock.
pub(crate) type Acquiring<'a> = Boxed<'a, Result<Held<'static>, LockError>>;

/// The guards under which a body runs. Dropping owned guards releases their locks in the background.
pub(crate) enum Held<'a> {
    One(Guard),
    /// Never empty.
    Several(Guards),
    /// The owner's last guard releases the lock. The share is dropped after the guard.
    Reentrant(Arc<Guard>, OwnerShare),
    /// The caller releases the lock.
    Borrowed(&'a Guard),
}

/// The release of a body's locks. It continues in the background if this is dropped.
pub(super) enum Release {
    /// The common case needs no allocation.
    One(Releasing),
    Boxed(Boxed<'static, Vec<Result<ReleaseOutcome, LockError>>>),
}

impl Held<'_> {
    /// Returns the guard of the last key.
    fn last(&self) -> &Guard {
        match self {
            Held::One(guard) => guard,
            Held::Several(guards) => &guards.iter().as_slice()[guards.len() - 1],
            Held::Reentrant(guard, _) => guard,
            Held::Borrowed(guard) => guard,
        }
    }

    pub(super) fn driver(&self) -> &Arc<Driver> {
        self.last().driver()
    }

    pub(super) fn last_lease(&self) -> &Lease {
        self.last().lease()
    }

    /// Returns the leases of a call for several keys, and otherwise an empty list, which needs no allocation.
    pub(super) fn several_leases(&self) -> Vec<Lease> {
        if let Held::Several(guards) = self { guards.leases() } else { Vec::new() }
    }

    /// Returns all leases, sorted by key.
    pub(crate) fn leases(&self) -> Vec<Lease> {
        if let Held::Several(guards) = self { guards.leases() } else { vec![self.last_lease().clone()] }
    }

    /// Starts the release. Returns `None` if another guard keeps the lock.
    pub(super) fn release(self) -> Option<Release> {
        match self {
            Held::One(guard) => Some(Release::One(guard.begin_release())),
            Held::Several(guards) => Some(Release::Boxed(Box::pin(guards.release_each()))),
            Held::Reentrant(guard, share) => {
                let releasing = Arc::into_inner(guard)?.begin_release();
                Some(Release::Boxed(Box::pin(async move {
                    let _until_released = share;
                    vec![releasing.await]
                })))
            }
            Held::Borrowed(_) => None,
        }
    }
}

impl Release {
    /// At the end, passes each outcome to `check`, with the index of its lease. Returns the first error of `check`.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        check: impl Fn(usize, Result<ReleaseOutcome, LockError>) -> Result<(), LockError>,
    ) -> Poll<Result<(), LockError>> {
        match self {
            Release::One(releasing) => Pin::new(releasing).poll(cx).map(|outcome| check(0, outcome)),
            Release::Boxed(releases) => releases.as_mut().poll(cx).map(|outcomes| {
                outcomes.into_iter().enumerate().try_for_each(|(index, outcome)| check(index, outcome))
            }),
        }
    }
}

impl From<Guard> for Held<'_> {
    fn from(guard: Guard) -> Self {
        Held::One(guard)
    }
}

impl From<Guards> for Held<'_> {
    fn from(guards: Guards) -> Self {
        debug_assert!(!guards.is_empty(), "a lock has at least one key");
        Held::Several(guards)
    }
}
