//! The backend `socket:`: the locks of `file:`, and a socket that notifies waiters.

use std::{path::Path, sync::Arc};

use tasklock_core::{
    backend::{
        AcquireReply, AsyncLock, Capabilities, Claim, Event, Extensions, Losses, ReleaseReply, RenewReply, Request,
        StepResult, WaitReply,
    },
    inspect::LockState,
    keys::Key,
};

use super::{
    file::{self, FileLock},
    store::{POLL_INTERVAL, Store},
};
use crate::{
    config::LocalConfig,
    connection::Directory,
    error::LocalError,
    protocol::{Notifier, WaitMethod, wait_for_release},
};

const CAPABILITIES: Capabilities = {
    let mut capabilities = file::CAPABILITIES.notifies(true);
    capabilities.backend = "socket";
    capabilities
};

/// Locks on files, for the processes of one user on one machine. A socket notifies waiters.
///
/// Needs the feature `local`.
///
/// If a holder dies, the kernel releases its locks, and the next waiter gets the lock at once. Clones are cheap and
/// share the socket.
///
/// # Examples
///
/// ```
/// # mod tasklock { pub use tasklock_core::*; pub use tasklock_local::*; }
/// use tasklock::{LocalConfig, Locker, SocketLock};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let folder = std::env::temp_dir().join(format!("tl-{}", std::process::id()));
/// let lock = Locker::new(SocketLock::open(&LocalConfig::new().directory(&folder)).await?)?;
/// let guard = lock.acquire("import:acme").await?;
/// guard.release().await?; // notifies the waiters
/// # drop(lock);
/// # std::fs::remove_dir_all(&folder).ok();
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct SocketLock {
    files: FileLock,
    losses: Losses,
}

impl SocketLock {
    /// Opens the directory of the locks, and creates it if necessary. The current tokio runtime serves waiters of other
    /// processes.
    ///
    /// # Errors
    ///
    /// As [`FileLock::open`], and:
    ///
    /// - [`LocalError::TooLong`] if the path is too long for a socket.
    /// - [`LocalError::NoRuntime`] outside a tokio runtime.
    /// - [`LocalError::Io`] if the socket cannot be created.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, nothing remains.
    pub async fn open(config: &LocalConfig) -> Result<Self, LocalError> {
        let directory = Directory::open(config)?;
        let (notifier, listener) = Notifier::bind(&directory).await?;
        let files = FileLock::from_store(Store::open(directory, Some(notifier))?);
        if let Some(notifier) = files.store().notifier() {
            let store = Arc::downgrade(files.store());
            notifier.serve(listener, store);
        }
        let losses = files.store().losses().clone();
        Ok(SocketLock { files, losses })
    }

    /// Returns the directory of the locks.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.files.directory()
    }
}

impl AsyncLock for SocketLock {
    fn capabilities(&self) -> &Capabilities {
        &CAPABILITIES
    }

    fn try_acquire_now(&self, request: &Request) -> Option<StepResult<AcquireReply>> {
        self.files.try_acquire_now(request)
    }

    fn release_now(&self, claim: &Claim) -> Option<StepResult<ReleaseReply>> {
        self.files.release_now(claim)
    }

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        self.files.try_acquire(request).await
    }

    async fn wait(&self, request: &Request) -> StepResult<WaitReply> {
        match self.files.store().wait_method(&request.key)? {
            WaitMethod::NotNeeded => {}
            WaitMethod::Notification(socket, lease_id) => wait_for_release(&socket, lease_id).await,
            // The last attempt saw a holder that notifies, so core would try again only after 1 s. But the present
            // holder does not notify.
            WaitMethod::Poll => tokio::time::sleep(POLL_INTERVAL).await,
        }
        Ok(WaitReply::Retry)
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        self.files.renew(claims).await
    }

    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        self.files.release(claim).await
    }

    async fn inspect(&self, key: &Key) -> StepResult<LockState> {
        self.files.inspect(key).await
    }

    async fn event(&self) -> Event {
        let _spares = self.files.store().keep_spares();
        self.losses.next().await
    }

    async fn ping(&self) -> StepResult<()> {
        self.files.ping().await
    }

    fn extensions(&self) -> Extensions<'_> {
        self.files.extensions()
    }
}
