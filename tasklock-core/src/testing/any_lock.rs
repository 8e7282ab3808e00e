//! [`AnyLock`]: a backend of any type.

use std::sync::Arc;

use crate::{
    backend::{
        AcquireReply, AsyncLock, Capabilities, Claim, Event, Extensions, ReleaseReply, RenewReply, Request, StepResult,
        WaitReply, erased,
    },
    error::backend_error::BackendError,
    locker::builder::LockerBuilder,
    model::{holder::LockState, key::name::Key},
};

/// A backend of any type. A test that uses it is compiled once for all stores.
#[derive(Clone, Debug)]
pub struct AnyLock(Arc<dyn erased::DynLock>);

impl AnyLock {
    /// Hides the type of a backend.
    pub fn new(backend: impl AsyncLock) -> Self {
        AnyLock(Arc::new(backend))
    }
}

/// Takes the backend that `tasklock::connector` has connected, without the prefix and the options of the address.
impl From<LockerBuilder> for AnyLock {
    fn from(builder: LockerBuilder) -> Self {
        AnyLock(builder.into_backend())
    }
}

impl AsyncLock for AnyLock {
    fn capabilities(&self) -> &Capabilities {
        self.0.capabilities()
    }

    fn known_outage(&self, key: &Key) -> Option<BackendError> {
        self.0.known_outage(key)
    }

    fn max_in_flight(&self) -> usize {
        self.0.max_in_flight()
    }

    fn try_acquire_now(&self, request: &Request) -> Option<StepResult<AcquireReply>> {
        self.0.try_acquire_now(request)
    }

    fn release_now(&self, claim: &Claim) -> Option<StepResult<ReleaseReply>> {
        self.0.release_now(claim)
    }

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        self.0.try_acquire(request).await
    }

    async fn wait(&self, request: &Request) -> StepResult<WaitReply> {
        self.0.wait(request).await
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        self.0.renew(claims).await
    }

    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        self.0.release(claim).await
    }

    async fn inspect(&self, key: &Key) -> StepResult<LockState> {
        self.0.inspect(key).await
    }

    async fn event(&self) -> Event {
        self.0.event().await
    }

    async fn ping(&self) -> StepResult<()> {
        self.0.ping().await
    }

    async fn close(&self) {
        self.0.close().await;
    }

    fn extensions(&self) -> Extensions<'_> {
        self.0.extensions()
    }
}
