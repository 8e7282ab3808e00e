//! The backend `file:` on Windows. The documentation of the [crate] has its layout and its protocol.

mod directory;
mod files;
mod gate;
mod locks;
mod retry;
mod store;
mod sweep;
mod tokens;
mod values;

use std::{path::Path, sync::Arc};

use tasklock_core::{
    Fencing, Reach, Ttl,
    backend::{
        AcquireAll, AcquireAllReply, AcquireReply, AsyncLock, BoxFuture, Capabilities, Claim, Expiry, Extensions, Keys,
        LockList, ReleaseReply, RenewReply, Request, StepResult, ValueChange, ValueStore,
    },
    inspect::LockState,
    keys::Key,
};

use self::{directory::Directory, retry::with_retries, store::Store};
use super::{
    pages,
    several::{self, MAX_KEYS},
};
use crate::{config::LocalConfig, error::LocalError};

const CAPABILITIES: Capabilities =
    Capabilities::new("file").fencing(Fencing::Strong).expiry(Expiry::Process).notifies(false).reach(Reach::Host);

/// Exclusive locks on files, for the processes of one machine. Waiters poll every 100 ms.
///
/// Needs the feature `local`.
///
/// If a holder dies, Windows releases its locks. Clones are cheap and share their locks. Readers, permits and breaks
/// need a Unix system.
#[derive(Clone, Debug)]
pub struct FileLock {
    store: Arc<Store>,
}

impl FileLock {
    /// Opens the directory of the locks, and creates it if necessary.
    ///
    /// # Errors
    ///
    /// [`LocalError`] if the directory cannot be created or written, or is on a network share.
    pub fn open(config: &LocalConfig) -> Result<Self, LocalError> {
        let directory = Directory::open(config)?;
        Ok(FileLock { store: Arc::new(Store::open(directory)?) })
    }

    /// Returns the directory of the locks.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.store.directory().path()
    }
}

impl AsyncLock for FileLock {
    fn capabilities(&self) -> &Capabilities {
        &CAPABILITIES
    }

    fn release_now(&self, claim: &Claim) -> Option<StepResult<ReleaseReply>> {
        Some(Ok(self.store.release(claim)))
    }

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        with_retries(|| self.store.try_acquire(request)).await
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        claims.iter().map(|claim| self.store.renew(claim)).collect()
    }

    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        Ok(self.store.release(claim))
    }

    async fn inspect(&self, key: &Key) -> StepResult<LockState> {
        with_retries(|| self.store.inspect(key)).await
    }

    async fn ping(&self) -> StepResult<()> {
        Ok(self.store.check_writable()?)
    }

    fn extensions(&self) -> Extensions<'_> {
        Extensions::default().with_acquire_all(self).with_values(self).with_list(self)
    }
}

impl ValueStore for FileLock {
    fn value<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<Option<String>>> {
        Box::pin(with_retries(move || self.store.value(key)))
    }

    fn change<'a>(&'a self, key: &'a Key, change: &'a ValueChange) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(with_retries(move || self.store.change_value(key, change)))
    }

    fn update<'a>(&'a self, claim: &'a Claim, value: &'a str, keep: Ttl) -> BoxFuture<'a, StepResult<RenewReply>> {
        Box::pin(with_retries(move || self.store.set_value_and_renew(claim, value, keep)))
    }
}

impl LockList for FileLock {
    fn scan<'a>(&'a self, prefix: &'a str, from: Option<&'a str>) -> BoxFuture<'a, StepResult<Keys>> {
        let directory = self.store.directory().clone();
        Box::pin(pages::scan(move || locks::list(directory), prefix, from))
    }
}

impl AcquireAll for FileLock {
    fn most(&self) -> usize {
        MAX_KEYS
    }

    fn try_acquire_all<'a>(&'a self, requests: &'a [Request]) -> BoxFuture<'a, StepResult<AcquireAllReply>> {
        Box::pin(with_retries(move || several::try_acquire_all(&*self.store, requests)))
    }
}
