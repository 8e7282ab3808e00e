//! [`RequestLock`]: the lock of one request.

use crate::{error::lock_error::LockError, kinds::keyed::KeyLock, locker::lease::Lease};

/// What happens to the handler if the server drops its request.
#[derive(Clone, Copy, Debug)]
pub(super) enum OnDisconnect {
    Cancel,
    Finish,
}

/// The lock of a request, and whether its handler runs detached.
pub(super) struct RequestLock {
    pub(super) lock: KeyLock,
    pub(super) on_disconnect: OnDisconnect,
}

impl RequestLock {
    pub(super) async fn synchronized<F, Fut>(self, body: F) -> Result<Fut::Output, LockError>
    where
        F: FnOnce(Lease) -> Fut + Send + 'static,
        Fut: Future<Output: Send + 'static> + Send + 'static,
    {
        match self.on_disconnect {
            OnDisconnect::Cancel => self.lock.into_synchronized(body).await,
            OnDisconnect::Finish => self.lock.into_detached(body).await,
        }
    }
}
