//! [Tickets](crate::Ticket) for synchronous code.

use std::{ops::Deref, sync::Arc};

use tokio::runtime::Handle;

use super::{
    after_drop::AfterDrop,
    block_on::{block_on, check_blocking_is_allowed},
    guards::only_lease,
};
use crate::{
    driver::background::Background,
    error::lock_error::LockError,
    locker::lease::Lease,
    model::ending::ReleaseOutcome,
    policy::options::{Ttl, Wait},
    tickets::{parked, resumed},
};

/// The lock of a ticket: see [`locks::ParkedLock`](crate::locks::ParkedLock).
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # use std::time::Duration;
/// # use tasklock::{LockError, Locker, MemoryLock, Ticket, blocking, locks::ReleaseOutcome};
/// # fn main() -> Result<(), LockError> {
/// # let lock = blocking::Locker::start(async { Locker::new(MemoryLock::new()) })?;
/// let ticket = Ticket::new(Duration::from_mins(15))?;
/// lock.acquire("doc=7")?.park(&ticket, "import")?;
/// let parked = lock.ticket("doc=7", &ticket);
/// parked.renew()?;
/// parked.resume()?.park()?;
/// assert_eq!(parked.resume()?.release()?, ReleaseOutcome::Released);
/// assert_eq!(parked.release()?, ReleaseOutcome::AlreadyLost);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing happens until you call one of its methods"]
pub struct ParkedLock {
    pub(super) lock: parked::ParkedLock,
    pub(super) runtime: Option<Arc<Background>>,
}

/// A resumed lock: see [`locks::ResumedGuard`](crate::locks::ResumedGuard). Dropping the guard parks the lock, and
/// [usually waits for that](super#dropping-a-guard).
#[derive(Debug)]
#[must_use = "dropping the guard parks the lock again"]
pub struct ResumedGuard {
    guard: resumed::ResumedGuard,
    handle: Handle,
    after_drop: AfterDrop,
}

impl ParkedLock {
    /// The ttl of a resumed lock. By default, that of the locker.
    pub fn ttl(self, ttl: impl Into<Ttl>) -> Self {
        ParkedLock { lock: self.lock.ttl(ttl), ..self }
    }

    /// The longest wait while the ticket is in use. By default, calls do not wait.
    pub fn wait(self, wait: impl Into<Wait>) -> Self {
        ParkedLock { lock: self.lock.wait(wait), ..self }
    }

    /// Restarts the ttl of the ticket.
    ///
    /// # Errors
    ///
    /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    pub fn renew(&self) -> Result<(), LockError> {
        check_blocking_is_allowed("locker.ticket(key, ticket).renew()")?;
        block_on(self.handle()?, self.lock.renew())
    }

    /// Resumes the parked lock in this process, with a higher fencing token.
    ///
    /// # Errors
    ///
    /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    pub fn resume(&self) -> Result<ResumedGuard, LockError> {
        check_blocking_is_allowed("locker.ticket(key, ticket).resume()")?;
        let handle = self.handle()?.clone();
        let guard = block_on(&handle, self.lock.resume())?;
        let after_drop = AfterDrop::new(self.runtime.clone(), || only_lease(&guard));
        Ok(ResumedGuard { guard, handle, after_drop })
    }

    /// Releases the lock, which ends the ticket.
    ///
    /// # Errors
    ///
    /// As the asynchronous call. [`LockError::BlockingInAsync`] on a thread that runs tokio tasks.
    pub fn release(&self) -> Result<ReleaseOutcome, LockError> {
        check_blocking_is_allowed("locker.ticket(key, ticket).release()")?;
        block_on(self.handle()?, self.lock.release())
    }

    fn handle(&self) -> Result<&Handle, LockError> {
        Ok(self.lock.locker()?.driver().runtime())
    }
}

impl ResumedGuard {
    /// Parks the lock again. Blocks until the store has confirmed that.
    ///
    /// # Errors
    ///
    /// As the asynchronous call. On a thread that runs tokio tasks, the call returns [`LockError::BlockingInAsync`], and the
    /// lock is parked in the background.
    pub fn park(self) -> Result<(), LockError> {
        check_blocking_is_allowed("guard.park()")?;
        let _until_done = self.after_drop.into_runtime();
        block_on(&self.handle, self.guard.park())
    }

    /// Releases the lock, which ends the ticket.
    ///
    /// # Errors
    ///
    /// As [`park`](Self::park). After [`LockError::BlockingInAsync`], the lock is parked, and not released.
    pub fn release(self) -> Result<ReleaseOutcome, LockError> {
        check_blocking_is_allowed("guard.release()")?;
        let _until_done = self.after_drop.into_runtime();
        block_on(&self.handle, self.guard.release())
    }
}

impl Deref for ResumedGuard {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        self.guard.lease()
    }
}
