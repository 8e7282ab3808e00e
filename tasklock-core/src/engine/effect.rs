//! What the driver has to do after a step.

use std::sync::Arc;
use std::{fmt, time::Duration};

use super::{
    call::{Answer, Failure, Member, StoreCall},
    ids::{CallId, TaskId},
    policy::Policy,
};
use crate::{
    model::{
        ending::{LossReason, ReleaseOutcome},
        lease_id::LeaseId,
        token::FencingToken,
    },
    policy::{options::Options, retry::RetryPolicy},
    runtime::{call_context::Priority, clock::Mono},
};

/// The time and the settings of a step, and the receiver of its effects.
pub struct Context<'a> {
    pub now: Mono,
    pub policy: &'a Policy,
    pub effects: &'a mut dyn Effects,
}

/// Receives the effects of a step, in the order in which they are to be performed. A driver can perform each effect at
/// once, and a test can collect them in a list.
pub trait Effects {
    fn push(&mut self, effect: Effect);

    /// Returns an ID that no other request to the store has, or will have.
    fn new_lease_id(&mut self) -> LeaseId;

    /// Receives a call. The result is the store's answer, if the store answers without waiting. The step then continues
    /// with this answer.
    fn call(&mut self, call: &StoreCall) -> Option<Answer> {
        self.push(Effect::Call(call.clone()));
        None
    }

    /// Returns whether the attempt with this ID may be sent now. Otherwise it waits until
    /// [`Input::Admitted`](crate::engine::Input::Admitted) or [`Effect::StopWaiting`].
    fn admit(&mut self, _id: CallId, _priority: Priority) -> bool {
        true
    }

    /// The backoff after this number of attempts. Drivers add jitter, so that processes do not retry in lockstep.
    fn backoff(&mut self, retry: &RetryPolicy, attempts: u32) -> Duration {
        steady_backoff(retry, attempts)
    }
}

/// The backoff after this number of attempts, without jitter.
#[must_use]
pub fn steady_backoff(retry: &RetryPolicy, attempts: u32) -> Duration {
    retry.jitter(0.0).backoff(attempts)
}

impl Context<'_> {
    /// Reports the outcome of a release, if a task waits for it.
    pub(super) fn released(&mut self, task: Option<TaskId>, outcome: Result<ReleaseOutcome, Failure>) {
        if let Some(task) = task {
            self.effects.push(Effect::Released { task, outcome });
        }
    }
}

impl fmt::Debug for Context<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("now", &self.now).field("policy", self.policy).finish_non_exhaustive()
    }
}

#[derive(Clone, Debug)]
pub enum Effect {
    /// Make this call, and pass its answer to [`Input::Answered`](crate::engine::Input::Answered).
    Call(StoreCall),
    /// Drop this wait, for a notification or for admission. The engine ignores its answer.
    StopWaiting(CallId),
    /// The task has the lock, and may rely on it until the deadline.
    Granted(Granted),
    /// The task does not get the lock.
    Failed { task: TaskId, error: AcquireError },
    /// The holder has a new deadline. An extension to a shorter ttl brings the deadline forward.
    Renewed { task: TaskId, deadline: Mono },
    /// The answer to [`Input::Extend`](crate::engine::Input::Extend): exactly one for each.
    Extended { task: TaskId, result: Result<(), ExtendError> },
    /// The task has lost the lock. The process does not release the lease before the task is done, except after a
    /// maximum hold.
    Lost { task: TaskId, reason: LossReason },
    /// The answer to [`Input::Done`](crate::engine::Input::Done) and [`Input::Disown`](crate::engine::Input::Disown),
    /// and to [`Input::Cancelled`](crate::engine::Input::Cancelled) if the task does not wait any more: exactly one for
    /// each. After a failure, the lease ends with its ttl.
    Released { task: TaskId, outcome: Result<ReleaseOutcome, Failure> },
    /// The store has not confirmed the end of this lease, which expires.
    Abandoned { lease: LeaseId, failure: Failure },
    /// Because of the shutdown, the lock is free before its minimum hold is over.
    MinHoldShortened,
    /// The first waiter does not get the lock, because it is near its caller's timeout.
    PassedOver,
}

/// What a task receives with the lock.
#[derive(Clone, Debug)]
pub struct Granted {
    pub task: TaskId,
    pub options: Arc<Options>,
    pub lease: LeaseId,
    pub token: Option<FencingToken>,
    pub member: Option<Member>,
    /// The task may rely on the lock until then.
    pub deadline: Mono,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AcquireError {
    /// Another holder has the lock, and the task makes only one attempt.
    Held,
    /// Other holders had the lock for all the time that the task could wait.
    Timeout {
        waited: Duration,
    },
    /// The pool has no member with this name.
    NoMember,
    /// The store failed. This is never contention.
    Store(Failure),
    /// The attempt has waited too long for admission, behind the attempts for other keys. This is never contention.
    NotAdmitted,
    /// The store has kept answering other attempts for this key, but the task's turn has not come in time.
    Backlogged,
    ShutDown,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExtendError {
    /// The store failed. The holder keeps the lock until its deadline.
    Store(Failure),
    /// The task has lost or released the lock.
    NotHeld,
    /// An earlier extension of this task is not answered yet.
    InProgress,
}
