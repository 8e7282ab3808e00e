//! The backend `file:`, whose waiters poll.

use std::{future::pending, path::Path, sync::Arc};

use tasklock_core::{
    Fencing, Reach, Ttl,
    backend::{
        AcquireAll, AcquireAllReply, AcquireReply, AsyncLock, BoxFuture, Capabilities, Claim, Event, Expiry,
        Extensions, Keys, LeaseId, LockList, ReleaseReply, RenewReply, Request, Revoke, StepResult, ValueChange,
        ValueStore,
    },
    inspect::LockState,
    keys::Key,
};

use super::{
    pages,
    several::{self, MAX_KEYS},
    store::{Store, conflict_reply},
};
use crate::{
    config::LocalConfig,
    connection::Directory,
    error::LocalError,
    protocol::{CONFLICT_BACKOFF, list},
};

/// How often an acquisition is tried while it conflicts with other processes. All tries take about half a second.
const MAX_CONFLICTS: usize = 250;

pub(crate) const CAPABILITIES: Capabilities = Capabilities::new("file")
    .fencing(Fencing::Strong)
    .expiry(Expiry::Process)
    .notifies(false)
    .shared(true)
    .permits(true)
    .reach(Reach::Host);

/// Locks on files, for the processes of one user on one machine. Waiters poll every 100 ms.
///
/// Needs the feature `local`.
///
/// If a holder dies, the kernel releases its locks at once. Clones are cheap and share their locks.
///
/// # Examples
///
/// ```
/// # mod tasklock { pub use tasklock_core::*; pub use tasklock_local::*; }
/// use tasklock::{FileLock, LocalConfig, Locker};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let folder = std::env::temp_dir().join(format!("tasklock-doc-file-{}", std::process::id()));
/// let lock = Locker::new(FileLock::open(&LocalConfig::new().directory(&folder))?)?;
/// let guard = lock.acquire("import:acme").await?;
/// guard.release().await?;
/// # std::fs::remove_dir_all(&folder).ok();
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct FileLock {
    store: Arc<Store>,
}

impl FileLock {
    /// Opens the directory of the locks, and creates it if necessary.
    ///
    /// # Errors
    ///
    /// [`LocalError`] if the directory cannot be created or written, is on a network file system, or is not safe. A
    /// directory is not safe if another user owns it or can write to it. The default directory must not be a link.
    pub fn open(config: &LocalConfig) -> Result<Self, LocalError> {
        Ok(Self::from_store(Store::open(Directory::open(config)?, None)?))
    }

    /// Returns the directory of the locks.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.store.directory().path()
    }

    pub(crate) fn from_store(store: Store) -> Self {
        FileLock { store: Arc::new(store) }
    }

    /// Executes a step that may set a value. Some calls start a sweep, so that expired values do not pile up.
    async fn run_value_step<T>(&self, step: impl Fn() -> StepResult<Option<T>>) -> StepResult<T> {
        if self.store.count_change() {
            let store = self.store.clone();
            drop(tokio::task::spawn_blocking(move || store.sweep()));
        }
        repeat_until_done(step).await
    }

    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.store
    }
}

impl AsyncLock for FileLock {
    fn capabilities(&self) -> &Capabilities {
        &CAPABILITIES
    }

    fn try_acquire_now(&self, request: &Request) -> Option<StepResult<AcquireReply>> {
        self.store.try_acquire(request).transpose()
    }

    fn release_now(&self, claim: &Claim) -> Option<StepResult<ReleaseReply>> {
        Some(Ok(self.store.release(claim)))
    }

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        // Retry while another process has the gate, because that alone must not fail an attempt on an available lock.
        // The retries are limited, because that process may be suspended.
        for _ in 0..MAX_CONFLICTS {
            match self.store.try_acquire(request)? {
                Some(reply) => return Ok(reply),
                None => tokio::time::sleep(CONFLICT_BACKOFF).await,
            }
        }
        Ok(conflict_reply())
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        claims.iter().map(|claim| self.store.renew(claim)).collect()
    }

    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        Ok(self.store.release(claim))
    }

    async fn inspect(&self, key: &Key) -> StepResult<LockState> {
        Ok(self.store.inspect(key)?)
    }

    /// Reports no events: without a socket, only renewals find out that a lock was broken.
    async fn event(&self) -> Event {
        let _spares = self.store.keep_spares();
        pending().await
    }

    async fn ping(&self) -> StepResult<()> {
        Ok(self.store.directory().check_writable()?)
    }

    fn extensions(&self) -> Extensions<'_> {
        Extensions::default().with_revoke(self).with_acquire_all(self).with_values(self).with_list(self)
    }
}

impl Revoke for FileLock {
    fn revoke<'a>(&'a self, key: &'a Key, seen: Option<LeaseId>) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(repeat_until_done(move || Ok(self.store.revoke(key, seen)?)))
    }
}

impl ValueStore for FileLock {
    fn value<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<Option<String>>> {
        Box::pin(async move { Ok(self.store.value(key)?) })
    }

    fn change<'a>(&'a self, key: &'a Key, change: &'a ValueChange) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(self.run_value_step(move || Ok(self.store.change_value(key, change)?)))
    }

    fn update<'a>(&'a self, claim: &'a Claim, value: &'a str, keep: Ttl) -> BoxFuture<'a, StepResult<RenewReply>> {
        Box::pin(self.run_value_step(move || self.store.set_value_and_renew(claim, value, keep)))
    }
}

impl LockList for FileLock {
    fn scan<'a>(&'a self, prefix: &'a str, from: Option<&'a str>) -> BoxFuture<'a, StepResult<Keys>> {
        let directory = self.store.directory().path().to_owned();
        Box::pin(pages::scan(move || list(&directory), prefix, from))
    }
}

/// Repeats a step that returns `None` because of a conflict with another process.
async fn repeat_until_done<T>(step: impl Fn() -> StepResult<Option<T>>) -> StepResult<T> {
    loop {
        match step()? {
            Some(result) => return Ok(result),
            None => tokio::time::sleep(CONFLICT_BACKOFF).await,
        }
    }
}

impl AcquireAll for FileLock {
    fn most(&self) -> usize {
        MAX_KEYS
    }

    fn try_acquire_all<'a>(&'a self, requests: &'a [Request]) -> BoxFuture<'a, StepResult<AcquireAllReply>> {
        Box::pin(async move { several::try_acquire_all(&*self.store, requests) })
    }
}
