//! [`Followup`]: what a step leaves to do once its stripe is unlocked, because it runs foreign code.

use std::{sync::Arc, task::Waker};

use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::{
    admission::{Admitted, Queued},
    hold::{Hold, Place},
    in_transit::TransitMark,
    mailbox::{Acquired, wake},
    own_call::OwnCall,
    services::Services,
    store::PendingCall,
};
use crate::{
    engine::{CallId, TaskId},
    error::{backend_error::BackendError, lock_error::LockError},
    model::{ending::ReleaseOutcome, key::name::Key, token::FencingToken},
    report::reporter::Report,
    runtime::call_context::Priority,
};

#[derive(Default)]
pub(super) struct Followup {
    /// The outcome of the acquisition, if the task that runs this step gets it without waiting.
    pub(super) acquired: Option<Acquired>,
    /// The task that releases its lock in this step.
    releases: Option<TaskId>,
    pub(super) released: Option<Released>,
    /// The store has answered a call.
    pub(super) answered: bool,
    /// How many tasks have lost their locks.
    pub(super) lost: usize,
    // These sizes let the steps of an uncontended lock do without an allocation.
    later: SmallVec<Later, 2>,
    pub(super) calls: SmallVec<PendingCall, 1>,
    pub(super) queued: Vec<QueuedAttempt>,
    /// The admission for the attempt with this ID, until the engine makes the attempt.
    pub(super) admitted: Option<Box<(CallId, Admitted)>>,
}

/// An attempt of the engine that waits for its admission.
pub(super) struct QueuedAttempt {
    pub(super) place: Place,
    pub(super) id: CallId,
    pub(super) priority: Priority,
    pub(super) queued: Queued,
    /// Completes when the engine no longer needs this attempt.
    pub(super) stopped: oneshot::Receiver<()>,
}

pub(super) enum Later {
    /// Moves a call from the user's task to the locker's runtime.
    Move(Arc<OwnCall>),
    Report(Key, Report),
    /// Wakes the tasks that wait for the end of a hold.
    Signal(Arc<Hold>),
    Wake(Waker),
    /// Wakes the callers that wait for the release of a dropped guard.
    Unmark(Box<TransitMark>),
    Released(oneshot::Sender<Released>, Released),
    Extended(oneshot::Sender<Extended>, Extended),
}

impl Followup {
    /// For a step in which this task releases its lock, and waits for the outcome.
    pub(super) fn release_of(task: Option<TaskId>) -> Self {
        Followup { releases: task, ..Followup::default() }
    }

    /// Drops the report that the holder with this token has released its lock.
    pub(super) fn omit_release(&mut self, of: FencingToken) {
        self.later.retain(|later| !matches!(later, Later::Report(_, Report::Released { token, .. }) if *token == of));
    }

    /// For the step that follows the admission of this attempt.
    pub(super) fn admitting(id: CallId, admitted: Admitted) -> Self {
        Followup { admitted: Some(Box::new((id, admitted))), ..Followup::default() }
    }

    pub(super) fn push(&mut self, later: Later) {
        self.later.push(later);
    }

    /// Keeps the outcome of a release that has no reply channel, if `task` runs this step and awaits the outcome.
    pub(super) fn released_by(&mut self, task: TaskId, outcome: Released) {
        if self.releases == Some(task) {
            self.released = Some(outcome);
        }
    }

    pub(super) fn call(&mut self, call: PendingCall) {
        self.calls.push(call);
    }

    pub(super) fn wake(&mut self, waker: Option<Waker>) {
        self.later.extend(waker.map(Later::Wake));
    }

    pub(super) fn report(&mut self, key: &Key, event: Report) {
        self.later.push(Later::Report(key.clone(), event));
    }

    /// Passes the calls to the store to `call`, and does the rest in order.
    pub(super) fn finish(&mut self, services: &Services, call: impl FnMut(PendingCall)) {
        // Most steps in memory leave nothing to do.
        if !self.calls.is_empty() || !self.later.is_empty() || services.reporter.outage.is_ongoing() {
            self.run(services, call);
        }
        services.closing.notify();
    }

    fn run(&mut self, services: &Services, call: impl FnMut(PendingCall)) {
        // Start the calls first, because foreign code may panic, and the engine waits for an answer to each call.
        self.calls.drain(..).for_each(call);
        if self.answered && services.reporter.outage.is_ongoing() {
            services.reporter.answered(services.clock.now()).into_iter().for_each(|time| services.alarm.set_by(time));
        }
        for later in self.later.drain(..) {
            match later {
                Later::Move(call) => call.move_to_runtime(),
                Later::Report(key, event) => services.report(&key, event),
                Later::Signal(hold) => hold.signal(),
                Later::Unmark(mark) => drop(mark),
                Later::Wake(waker) => wake(waker),
                Later::Released(to, outcome) => drop(to.send(outcome)),
                Later::Extended(to, outcome) => drop(to.send(outcome)),
            }
        }
    }
}

/// The outcome of a release.
pub(crate) type Released = Result<ReleaseOutcome, Box<LockError>>;
/// The outcome of an extension. `Err(Some(_))` is a store error, and `Err(None)` means that the lock is not held.
pub(super) type Extended = Result<(), Option<BackendError>>;
