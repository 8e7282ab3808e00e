//! The default locker, for `#[synchronized]` functions that do not specify a locker.

use std::{future::Future, sync::RwLock};

use futures_util::FutureExt as _;

use super::locker::Locker;
use crate::{error::lock_error::LockError, runtime::mutex::unpoisoned};

static DEFAULT: RwLock<Option<Locker>> = RwLock::new(None);

tokio::task_local! {
    static SCOPED: Locker;
}

/// Installs the locker of all `#[synchronized]` functions. Call this once, at the start of the application.
///
/// A function uses another locker if it names one (`lock = …`), or if it runs in a [`scope`].
///
/// If the runtime of the installed locker has ended, this call replaces that locker. So tests that run one after the
/// other can each install their own. Tests that run in parallel need a [`scope`] each: the default ends with the test
/// that has installed it. Or they share a locker with a thread of its own, from
/// [`blocking::Locker`](crate::blocking::Locker): see `shared_locker` on the manual's page "Locks".
///
/// A synchronous program installs `lock.as_async().clone()`. That clone keeps the thread of its blocking locker
/// running.
///
/// # Errors
///
/// [`LockError::DefaultInstalled`] if a locker is installed already, and its runtime still runs.
pub fn install_default(locker: Locker) -> Result<(), LockError> {
    let mut default = unpoisoned(DEFAULT.write());
    if default.as_ref().is_some_and(|installed| !installed.driver().has_stopped()) {
        return Err(LockError::DefaultInstalled);
    }
    let ended = default.replace(locker);
    // Unlock before dropping the old locker, because the destructors of its backend and observers may use the default
    // locker.
    drop((default, ended));
    Ok(())
}

/// Runs `body`, in which `#[synchronized]` functions use `locker`. This helps in parallel tests, and in services with
/// several stores.
///
/// Tasks that `body` spawns do not use this locker, but [detached bodies](Locker::synchronized_detached) do.
///
/// # Cancel safety
///
/// As `body`.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # use tasklock::{Locker, MemoryLock};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// let lock = Locker::new(MemoryLock::new())?;
/// let found = tasklock::scope(lock, async { tasklock::default_locker().is_ok() }).await;
/// assert!(found);
/// # Ok(()) }
/// ```
pub fn scope<F: Future>(locker: Locker, body: F) -> impl Future<Output = F::Output> {
    let body = Box::pin(body);
    async move { SCOPED.scope(locker, body).await }
}

/// Takes the [`scope`] of the calling code along to another task.
pub(crate) fn carried<F: Future>(task: F) -> impl Future<Output = F::Output> {
    match SCOPED.try_with(Clone::clone) {
        Ok(locker) => SCOPED.scope(locker, task).left_future(),
        Err(_) => task.right_future(),
    }
}

/// Returns the locker of the innermost [`scope`], or the installed locker outside a scope.
///
/// # Errors
///
/// [`LockError::NoLocker`] if there is neither.
pub fn default_locker() -> Result<Locker, LockError> {
    let installed = || unpoisoned(DEFAULT.read()).clone();
    SCOPED.try_with(Clone::clone).ok().or_else(installed).ok_or(LockError::NoLocker)
}
