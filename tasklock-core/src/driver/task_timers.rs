//! The timers of tasks: finds tasks that hang, that wait for long, or whose release takes too long.

use std::time::Duration;

use super::{
    followup::{Followup, Later},
    services::Services,
    tasks::{LIVENESS_INTERVAL, PICK_UP_TIMEOUT, Stage, Tasks, twice},
};
use crate::{engine::Input, error::backend_error::BackendError, report::reporter::Report, runtime::clock::Mono};

/// The shortest interval between two warnings. It limits the work for a key with many waiters.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);
/// Until this time after a quarantine, no long wait is logged. The quarantine has its own line, and delays every key.
const AFTER_QUARANTINE: Duration = Duration::from_secs(10);

impl Tasks {
    /// Finds tasks that the runtime does not poll, and tasks that wait for long. Returns inputs for the engine.
    pub(super) fn check(&mut self, services: &Services, now: Mono, followup: &mut Followup) -> Vec<Input> {
        let mut inputs = Vec::new();
        let mut check_at = Mono::NEVER;
        let mut warned = None;
        if self.check_at > now {
            return inputs;
        }
        let is_liveness_due = self.liveness_check_at <= now;
        if is_liveness_due {
            self.liveness_check_at = if self.waiting() > 0 { now.after(LIVENESS_INTERVAL) } else { Mono::NEVER };
        }
        for task in &mut self.tasks {
            let next = match &mut task.stage {
                Stage::Waiting { mailbox: Some(mailbox), .. } => {
                    if task.warn_at <= now {
                        warned = warned.max(Some(now.since(task.since)));
                        task.warn_at = twice(task.since, now);
                    }
                    if is_liveness_due {
                        match mailbox.check() {
                            Some(waker) => followup.wake(waker),
                            None => inputs.push(Input::Silent(task.id)),
                        }
                    }
                    self.liveness_check_at.min(task.warn_at.max(now.after(WARNING_INTERVAL)))
                }
                Stage::Holding { offered: Some(_), hold, .. } if now < hold.acquired.after(PICK_UP_TIMEOUT) => {
                    hold.acquired.after(PICK_UP_TIMEOUT)
                }
                Stage::Holding { offered, hold, .. } => {
                    if offered.take().is_some_and(|mailbox| mailbox.take_back()) {
                        inputs.push(Input::Cancelled(task.id));
                        task.stage = Stage::Releasing { hold: hold.clone(), reply: None, mark: None };
                        // The next waiters may hang, too.
                        now.after(PICK_UP_TIMEOUT)
                    } else {
                        Mono::NEVER
                    }
                }
                Stage::Releasing { reply, .. } => {
                    if let Some((_, to)) = reply.take_if(|(until, _)| *until <= now) {
                        let message =
                            "the store has not confirmed the release in time: tasklock continues in the background";
                        followup.push(Later::Released(to, Err(Box::new(BackendError::unknown(message).into()))));
                    }
                    reply.as_ref().map_or(Mono::NEVER, |(until, _)| *until)
                }
                Stage::Waiting { .. } => Mono::NEVER,
            };
            check_at = check_at.min(next);
        }
        self.check_at = check_at;
        let follows_quarantine = || services.admission.health().was_quarantined_within(AFTER_QUARANTINE, now);
        if let Some(waited) = warned.filter(|_| !follows_quarantine()) {
            let waiters = self.waiting();
            let holder = self.known_holder(now);
            let by_own_task = self.has_holder_that_waits();
            followup.report(&self.key, Report::StillWaiting { waited, waiters, holder, by_own_task });
        }
        inputs
    }

    /// Returns whether the caller that has acquired the lock also waits for it. Of many readers, only the first counts.
    fn has_holder_that_waits(&self) -> bool {
        let Some(holder) = self.tasks.iter().find(|task| matches!(task.stage, Stage::Holding { .. })) else {
            return false;
        };
        self.tasks.iter().any(|task| task.caller == holder.caller && matches!(task.stage, Stage::Waiting { .. }))
    }
}
