//! Guards for synchronous code.

use std::{ops::Deref, sync::Arc};

use tokio::runtime::Handle;

use super::{
    after_drop::AfterDrop,
    block_on::{block_on, check_blocking_is_allowed},
};
use crate::{
    driver::background::Background, error::lock_error::LockError, locker::lease::Lease, locks,
    model::ending::ReleaseOutcome, policy::options::Ttl, tickets::ticket::Ticket,
};

macro_rules! guard {
    ($(#[$doc:meta])* $name:ident of $guard:ty, $view:ty, $shown:expr, $leases:expr, $outcome:ty) => {
        $(#[$doc])*
        ///
        /// Dropping the guard releases the lock, and [usually waits for that](super#dropping-a-guard).
        #[derive(Debug)]
        #[must_use = "dropping the guard releases the lock"]
        pub struct $name {
            guard: $guard,
            handle: Handle,
            after_drop: AfterDrop,
        }

        impl $name {
            pub(super) fn new(guard: $guard, handle: Handle, runtime: Option<Arc<Background>>) -> Self {
                let after_drop = AfterDrop::new(runtime, || $leases(&guard));
                Self { guard, handle, after_drop }
            }

            /// Releases the lock. Blocks until the store has confirmed the release, for at most 5 s.
            ///
            /// # Errors
            ///
            /// As [`Guard::release`](crate::Guard::release). On a thread that runs tokio tasks, the call returns
            /// [`LockError::BlockingInAsync`], and the lock is released in the background.
            pub fn release(self) -> Result<$outcome, LockError> {
                check_blocking_is_allowed("guard.release()")?;
                let _until_done = self.after_drop.into_runtime();
                block_on(&self.handle, self.guard.release())
            }

            /// Runs an asynchronous call on the guard, such as [`set_value`](crate::Guard::set_value), and blocks until
            /// it ends.
            ///
            /// # Errors
            ///
            /// The errors of the call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
            pub fn call<R>(&self, call: impl AsyncFnOnce(&$guard) -> Result<R, LockError>) -> Result<R, LockError> {
                check_blocking_is_allowed("guard")?;
                block_on(&self.handle, call(&self.guard))
            }
        }

        impl Deref for $name {
            type Target = $view;

            fn deref(&self) -> &$view {
                $shown(&self.guard)
            }
        }
    };
}

guard! {
    /// A held lock. The methods of [`Lease`] show its fencing token, and whether it is still held.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use std::time::Duration;
    /// # use tasklock::{LockError, Locker, MemoryLock, blocking};
    /// # fn main() -> Result<(), LockError> {
    /// # let lock = blocking::Locker::start(async { Locker::new(MemoryLock::new()) })?;
    /// let guard = lock.acquire("import")?;
    /// guard.extend(Duration::from_mins(5))?;
    /// guard.release()?;
    /// # Ok(()) }
    /// ```
    Guard of crate::locker::guard::Guard, Lease, crate::locker::guard::Guard::lease, only_lease, ReleaseOutcome
}

guard! {
    /// Several held locks. The methods of [`locks::Guards`] show each of them.
    Guards of locks::Guards, locks::Guards, std::convert::identity, locks::Guards::leases, ReleaseOutcome
}

guard! {
    /// One of the guards that an owner has on a reentrant lock. The last guard releases the lock. For the other guards,
    /// `release` returns `None`.
    ReentrantGuard of locks::ReentrantGuard, locks::ReentrantGuard, std::convert::identity, only_lease, Option<ReleaseOutcome>
}

impl Guard {
    /// Renews the lease now. From now on, the lease lasts for `ttl` after every renewal: see
    /// [`Guard::extend`](crate::Guard::extend).
    ///
    /// # Errors
    ///
    /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    pub fn extend(&self, ttl: impl Into<Ttl> + Send) -> Result<(), LockError> {
        check_blocking_is_allowed("guard.extend(ttl)")?;
        block_on(&self.handle, self.guard.extend(ttl))
    }

    /// Leaves the lock taken under a new ticket, even if this process ends: see [`Guard::park`](crate::Guard::park).
    ///
    /// # Errors
    ///
    /// As the asynchronous call. On a thread that runs tokio tasks, the call returns [`LockError::BlockingInAsync`], and the
    /// lock is released in the background.
    pub fn park(self, ticket: &Ticket, message: impl Into<String> + Send) -> Result<(), LockError> {
        check_blocking_is_allowed("guard.park(ticket, message)")?;
        let _until_done = self.after_drop.into_runtime();
        block_on(&self.handle, self.guard.park(ticket, message))
    }
}

impl Guards {
    /// Takes out the guard of one key: see [`locks::Guards::take`].
    pub fn take(&mut self, name: &str) -> Option<Guard> {
        let guard = self.guard.take(name)?;
        Some(Guard::new(guard, self.handle.clone(), self.after_drop.runtime.clone()))
    }
}

pub(super) fn only_lease(lease: &Lease) -> Vec<Lease> {
    vec![lease.clone()]
}
