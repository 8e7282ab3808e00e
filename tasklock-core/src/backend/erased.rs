//! The object-safe twin of [`AsyncLock`], so that a [`Locker`](crate::Locker) has no type parameter.

use std::fmt;

use super::{
    async_lock::{AsyncLock, Extensions},
    capabilities::Capabilities,
    request::{AcquireReply, BoxFuture, Claim, Event, ReleaseReply, RenewReply, Request, StepResult, WaitReply},
};
use crate::{
    error::backend_error::BackendError,
    model::{holder::LockState, key::name::Key},
};

pub(crate) trait DynLock: Send + Sync {
    fn capabilities(&self) -> &Capabilities;
    fn max_in_flight(&self) -> usize;
    fn try_acquire_now(&self, request: &Request) -> Option<StepResult<AcquireReply>>;
    fn release_now(&self, claim: &Claim) -> Option<StepResult<ReleaseReply>>;
    fn try_acquire<'a>(&'a self, request: &'a Request) -> BoxFuture<'a, StepResult<AcquireReply>>;
    fn wait<'a>(&'a self, request: &'a Request) -> BoxFuture<'a, StepResult<WaitReply>>;
    fn renew<'a>(&'a self, claims: &'a [Claim]) -> BoxFuture<'a, Vec<StepResult<RenewReply>>>;
    fn release<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, StepResult<ReleaseReply>>;
    fn inspect<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<LockState>>;
    fn event(&self) -> BoxFuture<'_, Event>;
    fn known_outage(&self, key: &Key) -> Option<BackendError>;
    fn ping(&self) -> BoxFuture<'_, StepResult<()>>;
    fn close(&self) -> BoxFuture<'_, ()>;
    fn extensions(&self) -> Extensions<'_>;
}

impl<B: AsyncLock> DynLock for B {
    fn capabilities(&self) -> &Capabilities {
        AsyncLock::capabilities(self)
    }

    fn max_in_flight(&self) -> usize {
        AsyncLock::max_in_flight(self)
    }

    fn try_acquire_now(&self, request: &Request) -> Option<StepResult<AcquireReply>> {
        AsyncLock::try_acquire_now(self, request)
    }

    fn release_now(&self, claim: &Claim) -> Option<StepResult<ReleaseReply>> {
        AsyncLock::release_now(self, claim)
    }

    fn try_acquire<'a>(&'a self, request: &'a Request) -> BoxFuture<'a, StepResult<AcquireReply>> {
        Box::pin(AsyncLock::try_acquire(self, request))
    }

    fn wait<'a>(&'a self, request: &'a Request) -> BoxFuture<'a, StepResult<WaitReply>> {
        Box::pin(AsyncLock::wait(self, request))
    }

    fn renew<'a>(&'a self, claims: &'a [Claim]) -> BoxFuture<'a, Vec<StepResult<RenewReply>>> {
        Box::pin(AsyncLock::renew(self, claims))
    }

    fn release<'a>(&'a self, claim: &'a Claim) -> BoxFuture<'a, StepResult<ReleaseReply>> {
        Box::pin(AsyncLock::release(self, claim))
    }

    fn inspect<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<LockState>> {
        Box::pin(AsyncLock::inspect(self, key))
    }

    fn event(&self) -> BoxFuture<'_, Event> {
        Box::pin(AsyncLock::event(self))
    }

    fn known_outage(&self, key: &Key) -> Option<BackendError> {
        AsyncLock::known_outage(self, key)
    }

    fn ping(&self) -> BoxFuture<'_, StepResult<()>> {
        Box::pin(AsyncLock::ping(self))
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(AsyncLock::close(self))
    }

    fn extensions(&self) -> Extensions<'_> {
        AsyncLock::extensions(self)
    }
}

impl fmt::Debug for dyn DynLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.capabilities().backend)
    }
}

/// Returns the error for an extension that the backend supported when it was last checked, but no longer does.
pub(crate) fn gone() -> BackendError {
    BackendError::fatal("the backend no longer supports this")
}
