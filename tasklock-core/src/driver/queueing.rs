//! How calls wait for their [admission](super::admission), and why such a wait fails.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;

use super::{
    admission::Admitted,
    driver::Driver,
    followup::{Followup, QueuedAttempt},
    services::Services,
};
use crate::{
    clock::Mono,
    connect::Priority,
    engine::Input,
    error::{BackendError, LockError},
};

/// How often a queued call checks whether the store still answers.
const OUTAGE_CHECK: Duration = Duration::from_secs(1);
/// A store that is silent for a call's whole wait is to blame for its failure, within these bounds.
const TELLING_SILENCE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(2));

impl Driver {
    /// Lets the attempts of a step wait in tasks of their own. So no task that hangs can block the queue.
    pub(super) fn queue_attempts(self: &Arc<Self>, followup: &mut Followup) {
        for mut attempt in followup.queued.drain(..) {
            attempt.queued.gauge = self.reporter().audience.queued();
            self.runtime().spawn(self.clone().admit(attempt));
        }
    }

    async fn admit(self: Arc<Self>, QueuedAttempt { place, id, priority, mut queued, mut stopped }: QueuedAttempt) {
        let entered = self.now();
        let outage = || self.services.liveness.outage_since(self.now()).map(|since| since.max(entered));
        let admitted = loop {
            tokio::select! {
                biased;
                _ = &mut stopped => return,
                admitted = timeout(OUTAGE_CHECK, &mut queued) => match admitted {
                    Ok(admitted) => break admitted,
                    Err(_) => if let Some(since) = outage() {
                        self.input(place, Input::Outage { since });
                    },
                },
            }
        };
        if outage().is_none() {
            self.services.admission.after_releases(priority).await;
        }
        drop(queued);
        let (mut followup, needs) = (Followup::admitting(id, admitted), self.services.admission.time_needed(priority));
        let outage_since = outage();
        let mut stripe = self.stripes.at(place.stripe.into());
        if let Some(slot) = stripe.slot(place.slot) {
            slot.tasks.waits_ended(|wait| wait == id);
            stripe.step(&self.services, place, self.now(), Input::Admitted { id, needs, outage_since }, &mut followup);
        }
        drop(stripe);
        self.finish(&mut followup);
    }

    /// Waits for the admission of a call that the engine does not know of: until `end`, or for `patience` of an outage.
    pub(crate) async fn admission(
        &self,
        priority: Priority,
        end: Mono,
        patience: Duration,
        is_of_holder: bool,
    ) -> Result<Admitted, LockError> {
        let Services { admission, liveness, .. } = &self.services;
        let mut queued = match admission.enter(priority) {
            Ok(admitted) => return Ok(admitted),
            Err(queued) => queued,
        };
        queued.gauge = self.reporter().audience.queued();
        let entered = self.now();
        let admitted = loop {
            let admitted = timeout(end.since(self.now()).min(OUTAGE_CHECK), &mut queued).await.ok();
            if !is_of_holder {
                self.check_open()?;
            }
            let now = self.now();
            let is_impatient = |since: Mono| now.since(since.max(entered)) >= patience;
            if admitted.is_some() || now >= end || liveness.outage_since(now).is_some_and(is_impatient) {
                break admitted;
            }
        };
        if admitted.is_some() && liveness.outage_since(self.now()).is_none() {
            let _ = timeout(end.since(self.now()), admission.after_releases(priority)).await;
        }
        drop(queued);
        let (now, needs) = (self.now(), admission.time_needed(priority).min(end.since(entered) / 2));
        admitted.filter(|_| now.after(needs) <= end).ok_or_else(|| {
            let error = self.services.not_admitted(now, now.since(entered));
            self.reporter().refused(now, &error);
            error.into()
        })
    }
}

impl Services {
    /// The error of a call that has waited this long, mostly for its admission.
    pub(super) fn not_admitted(&self, now: Mono, waited: Duration) -> BackendError {
        self.liveness.outage_error(now, waited.clamp(TELLING_SILENCE.0, TELLING_SILENCE.1)).unwrap_or_else(|| {
            let (queued, limit) = (self.admission.queued(), self.admission.max_in_flight);
            BackendError::overloaded(format!(
                "this process has too many calls at once: {queued} wait for the store, which gets {limit} at a time. Start fewer \
                 calls at once, allow a longer `wait` (`patience` for a try), or raise `max_in_flight` if the store has room"
            ))
        })
    }
}
