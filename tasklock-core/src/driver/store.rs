//! [`StoreAdapter`]: translates the engine's calls for [`AsyncLock`](crate::backend::AsyncLock), and the answers back.

use std::{
    future::Future,
    num::NonZeroU32,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt;
use tokio::sync::oneshot;

use super::{admission::Admitted, hold::Place};
use crate::{
    backend::{
        AcquireReply, Busy, Claim, Intent, ReleaseReply, RenewReply, Request, StepResult, WaitReply,
        erased::{DynLock, gone},
    },
    engine::{Answer, Call, Failure, Policy, Renewal, StoreCall},
    error::backend_error::{Applied, BackendError},
    model::{holder::Holder, key::name::Key, lease_id::LeaseId},
    policy::options::{Options, Ttl},
    runtime::clock::{Mono, rounded},
};

const PANICKED: &str = "the backend panicked";

/// A backend, and what the engine knows of it.
pub(super) struct StoreAdapter {
    pub(super) backend: Arc<dyn DynLock>,
    pub(super) policy: Policy,
    /// Each task waits in the store's queue.
    pub(super) strict: bool,
    pub(super) new_id: fn() -> LeaseId,
}

/// A call that the store does not answer at once.
pub(super) struct PendingCall {
    pub(super) place: Place,
    pub(super) key: Key,
    pub(super) call: StoreCall,
    /// The value that this renewal writes, and how long the store keeps it.
    pub(super) value: Option<(String, Ttl)>,
    /// Completes when the engine no longer needs this wait.
    pub(super) stopped: Option<oneshot::Receiver<()>>,
    /// The driver keeps waiting for this renewal when it is overdue.
    pub(super) is_kept: bool,
    pub(super) admitted: Admitted,
}

/// An answer for the engine, plus details for errors and reports.
pub(super) struct Reply {
    pub(super) answer: Answer,
    pub(super) error: Option<BackendError>,
    pub(super) holder: Option<Arc<Holder>>,
    pub(super) position: Option<u32>,
}

impl StoreAdapter {
    /// Makes a call synchronously, if the backend can. With `is_closed`, every call fails except a synchronous release.
    #[inline(always)] // measured: shortens each lock and unlock in memory
    pub(super) fn call_now(&self, key: &Key, call: &StoreCall, is_closed: bool) -> Option<Reply> {
        match call.call {
            _ if is_closed && !matches!(call.call, Call::Release { .. }) => Some(runtime_ended().into()),
            Call::TryAcquire { intent, first_sent } => {
                let request = request(key, call, intent, first_sent);
                unless_it_panics(|| self.backend.try_acquire_now(&request)).map(|answer| self.attempted(call, answer))
            }
            // After an error, the asynchronous release may still succeed.
            Call::Release { .. } => {
                let claim = claim(key, call);
                match unless_it_panics(|| self.backend.release_now(&claim)) {
                    Some(released @ Ok(_)) => Some(Reply::released(released)),
                    _ => is_closed.then(|| runtime_ended().into()),
                }
            }
            _ => None,
        }
    }

    pub(super) async fn call(&self, PendingCall { key, call, value, .. }: &PendingCall) -> Reply {
        match call.call {
            Call::TryAcquire { intent, first_sent } => {
                self.attempted(call, self.backend.try_acquire(&request(key, call, intent, first_sent)).await)
            }
            Call::Wait { first_sent, .. } => {
                match self.backend.wait(&request(key, call, Intent::Wait, first_sent)).await {
                    Ok(WaitReply::Granted(grant)) => Answer::Granted(grant).into(),
                    Ok(WaitReply::Retry) => Answer::Retry.into(),
                    Err(error) => error.into(),
                }
            }
            Call::Confirm { .. } | Call::Renew { .. } => {
                let claim = claim(key, call);
                let reply = match (value, self.backend.extensions().values) {
                    (None, _) => self.backend.renew(std::slice::from_ref(&claim)).await.pop(),
                    (Some((value, keep)), Some(values)) => Some(values.update(&claim, value, *keep).await),
                    (Some(_), None) => Some(Err(gone())),
                };
                reply.map_or_else(|| no_answer(&call.call, call.limit.within), |reply| Reply::renewed(reply, &claim))
            }
            Call::Release { .. } => Reply::released(self.backend.release(&claim(key, call)).await),
        }
    }

    fn attempted(&self, call: &StoreCall, reply: StepResult<AcquireReply>) -> Reply {
        match reply {
            Ok(AcquireReply::Granted(grant)) => Answer::Granted(grant).into(),
            Ok(AcquireReply::NoMember) => Answer::NoMember.into(),
            Ok(AcquireReply::Busy(Busy { holder, retry_in, needs_release, position, is_extra })) => {
                let waits = !matches!(call.call, Call::TryAcquire { intent: Intent::Try, .. });
                let enqueued = waits && (needs_release || !self.backend.capabilities().keeps_no_queue());
                let token = holder.as_ref().and_then(|holder| holder.token);
                Reply { holder, position, ..Answer::Busy { retry_in, enqueued, holder: token, is_extra }.into() }
            }
            Err(error) => error.into(),
        }
    }
}

impl Reply {
    pub(super) fn renewed(reply: StepResult<RenewReply>, claim: &Claim) -> Self {
        match reply {
            // The store has granted the lock to another lease ID.
            Ok(RenewReply::Held { token, .. }) if token.is_some() && token != claim.token => Answer::NotHeld.into(),
            Ok(RenewReply::Held { validity, waiters, reserved, .. }) => {
                // A store that does not count its waiters may have some.
                Answer::Renewed(Renewal { validity, waiters: waiters.unwrap_or(1), reserved }).into()
            }
            Ok(RenewReply::NotHeld) => Answer::NotHeld.into(),
            Err(error) => error.into(),
        }
    }

    fn released(reply: StepResult<ReleaseReply>) -> Self {
        match reply {
            Ok(ReleaseReply::Released) => Answer::Released.into(),
            Ok(ReleaseReply::NotHeld) => Answer::NotHeld.into(),
            Err(error) => error.into(),
        }
    }
}

impl From<Answer> for Reply {
    fn from(answer: Answer) -> Self {
        Reply { answer, error: None, holder: None, position: None }
    }
}

impl From<BackendError> for Reply {
    fn from(error: BackendError) -> Self {
        Reply { error: Some(error.clone()), ..Answer::Failed(failure(&error)).into() }
    }
}

pub(crate) fn failure(error: &BackendError) -> Failure {
    match error.applied() {
        Applied::Unknown => Failure::Unknown,
        Applied::No if error.is_retryable() => Failure::Refused,
        Applied::No => Failure::Fatal,
    }
}

/// Waits for a call to the backend. A panic of the backend becomes an error.
pub(crate) fn caught<T: Send>(
    call: impl Future<Output = T> + Send,
) -> impl Future<Output = Result<T, BackendError>> + Send {
    AssertUnwindSafe(call).catch_unwind().map(|ended| ended.map_err(|_| BackendError::unknown(PANICKED)))
}

/// Turns a panic of the backend into an error, because the task that runs this step may be the renewer of all leases.
#[inline(always)] // measured: shortens each lock and unlock in memory
fn unless_it_panics<T>(call: impl FnOnce() -> Option<StepResult<T>>) -> Option<StepResult<T>> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| Some(Err(BackendError::unknown(PANICKED))))
}

pub(super) fn runtime_ended() -> BackendError {
    BackendError::fatal("the locker's runtime shut down before the release: call shutdown() first")
}

/// Returns the reply for a call that has timed out after `waited`.
pub(super) fn no_answer(call: &Call, waited: Duration) -> Reply {
    match call {
        Call::Renew { .. } => unanswered_renewal(),
        _ => BackendError::own_timeout(format!("the store did not answer within {:?}", rounded(waited))).into(),
    }
}

/// Names no time limit, because that shrinks with the lease: the last retry before a loss may have only milliseconds.
/// It does not claim silence either: on a busy record, the store may have answered each write with a conflict.
pub(super) fn unanswered_renewal() -> Reply {
    BackendError::own_timeout("the store did not confirm the renewal in time").into()
}

fn request(key: &Key, call: &StoreCall, intent: Intent, first_sent: Mono) -> Request {
    let key = key.clone();
    let lease_id = call.id.lease;
    let Options { mode, ttl, ref owner, ref choice, .. } = *call.options;
    let owner = owner.clone();
    let choice = choice.clone();
    Request { key, lease_id, mode, ttl, intent, owner, first_sent, choice }
}

pub(super) fn claim(key: &Key, call: &StoreCall) -> Claim {
    let (ttl, reserve) = match call.call {
        Call::Renew { ttl: renewed, reserve } => (ttl(renewed), NonZeroU32::new(reserve)),
        Call::Confirm { ttl: length } | Call::Release { ttl: length } => (ttl(length), None),
        Call::TryAcquire { .. } | Call::Wait { .. } => (Ttl::Never, None),
    };
    let key = key.clone();
    let lease_id = call.id.lease;
    let mode = call.options.mode;
    let token = call.token;
    let member = call.member.clone();
    let in_doubt = call.in_doubt;
    Claim { key, lease_id, mode, ttl, token, member, in_doubt, reserve }
}

pub(super) fn ttl(ttl: Duration) -> Ttl {
    if ttl == Duration::MAX { Ttl::Never } else { Ttl::For(ttl) }
}
