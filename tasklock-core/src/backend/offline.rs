//! [`Offline`]: stands in for a store that a locker with `start_offline=true` has not reached yet.

use std::sync::{Arc, Mutex};

use super::{
    AcquireReply, AsyncLock, BoxFuture, Capabilities, Checkup, Claim, Extensions, Findings, Keys, LockList, Page,
    PoolChange, PoolStore, ReleaseReply, RenewReply, Request, Revoke, StepResult, Sweep, Transfer, TransferReply,
    ValueChange, ValueStore, pool_store::Health,
};
use crate::{
    error::{backend_error::BackendError, lock_error::LockError},
    model::{holder::LockState, key::name::Key, lease_id::LeaseId},
    policy::options::Ttl,
    runtime::mutex::lock,
};

/// The features that a store may have, judging by its address. The estimate is optimistic, so being offline never makes
/// a call unsupported.
#[derive(Clone, Debug)]
pub struct Expected {
    /// The expected capabilities. The real backend may lack only `notifies` and `fair`, because locks and the reporter
    /// cache the others.
    pub capabilities: Capabilities,
    /// Adds the extensions of the real backend, except `acquire_all`.
    pub extensions: fn(&Offline) -> Extensions<'_>,
}

/// A backend that sends nothing. Each call fails with the error of the last attempt to connect. Clones share that
/// error.
#[derive(Clone, Debug)]
pub struct Offline {
    expected: Expected,
    cause: Arc<Mutex<BackendError>>,
}

impl Offline {
    pub(crate) fn new(expected: Expected, cause: &LockError) -> Self {
        Offline { expected, cause: Arc::new(Mutex::new(to_call_error(cause))) }
    }

    pub(crate) fn set_cause(&self, cause: &LockError) {
        *lock(&self.cause) = to_call_error(cause);
    }

    fn fail<T>(&self) -> StepResult<T> {
        Err(lock(&self.cause).clone())
    }

    fn failing<T>(&self) -> BoxFuture<'_, StepResult<T>> {
        Box::pin(async { self.fail() })
    }
}

/// Converts a connection error to the error that calls return. No call has reached the store, so the outcome is never
/// unknown.
fn to_call_error(cause: &LockError) -> BackendError {
    match cause {
        LockError::Backend(error) if error.is_retryable() => error.to_transient(),
        LockError::Backend(error) if error.is_unmet_demand() => error.clone(),
        LockError::Backend(error) => BackendError::fatal(error.to_string()),
        other => BackendError::fatal(other.to_string()),
    }
}

impl AsyncLock for Offline {
    fn capabilities(&self) -> &Capabilities {
        &self.expected.capabilities
    }

    /// Unlimited, because calls that wait for admission would report the outage as overload.
    fn max_in_flight(&self) -> usize {
        usize::MAX
    }

    /// Fails synchronously, so that an attempt admitted while offline cannot reach the real backend and bypass its
    /// admission limit.
    fn try_acquire_now(&self, _: &Request) -> Option<StepResult<AcquireReply>> {
        Some(self.fail())
    }

    async fn try_acquire(&self, _: &Request) -> StepResult<AcquireReply> {
        self.fail()
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        vec![self.fail(); claims.len()]
    }

    async fn release(&self, _: &Claim) -> StepResult<ReleaseReply> {
        Ok(ReleaseReply::NotHeld)
    }

    async fn inspect(&self, _: &Key) -> StepResult<LockState> {
        self.fail()
    }

    async fn ping(&self) -> StepResult<()> {
        self.fail()
    }

    fn extensions(&self) -> Extensions<'_> {
        (self.expected.extensions)(self)
    }
}

impl Revoke for Offline {
    fn revoke<'a>(&'a self, _: &'a Key, _: Option<LeaseId>) -> BoxFuture<'a, StepResult<bool>> {
        self.failing()
    }
}

impl ValueStore for Offline {
    fn value<'a>(&'a self, _: &'a Key) -> BoxFuture<'a, StepResult<Option<String>>> {
        self.failing()
    }

    fn change<'a>(&'a self, _: &'a Key, _: &'a ValueChange) -> BoxFuture<'a, StepResult<bool>> {
        self.failing()
    }

    fn update<'a>(&'a self, _: &'a Claim, _: &'a str, _: Ttl) -> BoxFuture<'a, StepResult<RenewReply>> {
        self.failing()
    }
}

impl PoolStore for Offline {
    fn change<'a>(&'a self, _: &'a Key, _: &'a PoolChange) -> BoxFuture<'a, StepResult<()>> {
        self.failing()
    }

    fn scan<'a>(&'a self, _: &'a Key, _: u64) -> BoxFuture<'a, StepResult<Page>> {
        self.failing()
    }

    fn inspect<'a>(&'a self, _: &'a Key, _: &'a [Arc<str>]) -> BoxFuture<'a, StepResult<Vec<Option<LockState>>>> {
        self.failing()
    }

    fn health<'a>(&'a self, _: &'a Key) -> BoxFuture<'a, StepResult<Health>> {
        self.failing()
    }
}

impl LockList for Offline {
    fn scan<'a>(&'a self, _: &'a str, _: Option<&'a str>) -> BoxFuture<'a, StepResult<Keys>> {
        self.failing()
    }
}

impl Checkup for Offline {
    fn findings(&self) -> BoxFuture<'_, StepResult<Findings>> {
        self.failing()
    }
}

impl Sweep for Offline {
    fn sweep(&self) -> BoxFuture<'_, StepResult<u64>> {
        self.failing()
    }
}

impl Transfer for Offline {
    fn transfer<'a>(&'a self, _: &'a Claim, _: &'a Request) -> BoxFuture<'a, StepResult<TransferReply>> {
        self.failing()
    }
}
