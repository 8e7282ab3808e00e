//! Records the details of the store's replies for errors, the log and the observer. The engine does not use them.

use std::{mem::replace, sync::Arc, time::Duration};

use super::{
    followup::Followup,
    hold::Hold,
    services::Services,
    store::Reply,
    tasks::{Stage, Tasks, twice},
};
use crate::{
    backend::Intent,
    engine::{Answer, Call, StoreCall},
    error::backend_error::BackendError,
    model::holder::Holder,
    report::reporter::Report,
    runtime::clock::Mono,
};

/// The log warns about a lock that is held for this many ttls, because its holder may have forgotten to release it.
const LONG_HOLD_TTLS: u32 = 10;

/// The maximum number of tasks to search for a holder. The search runs for each waiter that fails, so it must be short.
const HOLDER_SEARCH_LIMIT: usize = 64;

impl Tasks {
    /// Records the details of a reply for later errors, and queues the reports about it.
    pub(super) fn note(
        &mut self,
        services: &Services,
        now: Mono,
        call: &StoreCall,
        reply: &Reply,
        followup: &mut Followup,
    ) {
        let Reply { answer, error, holder, position } = reply;
        if let Some(error) = error.as_ref().filter(|_| services.reporter.audience.is_present()) {
            followup.report(&self.key, Report::StoreFailed { operation: call.call.name(), error: error.clone() });
        }
        if let Call::Wait { .. } = call.call {
            return self.waits_ended(|id| id == call.id);
        }
        match error {
            None => followup.answered = true,
            Some(error) => {
                if error.is_retryable() {
                    followup.report(&self.key, Report::CallFailed { call: call.call.name(), error: error.clone() });
                }
                let extras = self.extras_mut();
                let earlier = extras.error.take().filter(|_| extras.is_failing);
                extras.error = Some(error.clone().or_cause_of(earlier));
            }
        }
        if let Some(extras) = &mut self.extras {
            extras.is_failing = error.is_some();
        }
        match (answer, &call.call) {
            (Answer::Busy { .. }, Call::TryAcquire { intent, .. }) => {
                self.extras_mut().holder = holder.clone().map(|holder| (now, holder));
                if *intent != Intent::Try {
                    self.observe_waiters(*position, followup);
                }
            }
            (Answer::Renewed(_) | Answer::Failed(_), Call::Renew { .. }) => {
                if services.reporter.is_observed() {
                    followup.report(&self.key, Report::Renewed { error: error.clone() });
                }
                if error.is_none() {
                    self.overdue_ended(call.id.lease);
                }
                self.renewal_ended(services, now, call, error.as_ref(), followup);
            }
            _ => {}
        }
    }

    /// Warns of a renewal that was late, and of a lock that is held for long.
    fn renewal_ended(
        &mut self,
        services: &Services,
        now: Mono,
        call: &StoreCall,
        error: Option<&BackendError>,
        followup: &mut Followup,
    ) {
        let key = self.key.clone();
        let Some(task) = call.holder.and_then(|task| self.get(task)) else { return };
        let Stage::Holding { hold, renewed, .. } = &mut task.stage else { return };
        hold.note_renewal(error.cloned());
        let deadline = hold.deadline();
        if error.is_some() || deadline <= now {
            return;
        }
        let left = deadline.since(now);
        let lease_lasts = deadline.since(*renewed);
        *renewed = now;
        // Renewals at the longest interval leave a third of the lease. An extension may leave less.
        let is_late = left < lease_lasts / 4 && call.extends.is_none();
        let has_known_cause = deadline == hold.max_until() || services.reporter.outage.is_ongoing();
        if is_late && !has_known_cause {
            followup.report(&key, Report::LateRenewal { left });
        }
        let ttl = hold.options.ttl.length();
        // Leaders and shards turn the warnings off, because they hold their locks for as long as they run.
        let warns = hold.options.warn_after != Duration::MAX;
        if warns && task.warn_at.max(hold.acquired.after(ttl.saturating_mul(LONG_HOLD_TTLS))) <= now {
            // The store shows the token of the grant, also after a hand-off. So `tasklock break --if-token` needs that one.
            followup.report(&key, Report::LongHold { token: call.token, held: now.since(hold.acquired), ttl });
            task.warn_at = twice(hold.acquired, now);
        }
    }

    /// Returns a task of this locker that holds the lock or is releasing it.
    pub(super) fn own_hold(&self) -> Option<&Arc<Hold>> {
        // Holders come before waiters, except for a few waiters that were skipped as unresponsive.
        self.tasks.iter().take(HOLDER_SEARCH_LIMIT).find_map(|task| match &task.stage {
            Stage::Holding { hold, .. } | Stage::Releasing { hold, .. } => Some(hold),
            Stage::Waiting { .. } => None,
        })
    }

    /// The holder, for the errors and warnings of other tasks.
    pub(super) fn known_holder(&self, now: Mono) -> Option<Arc<Holder>> {
        let own = self.own_hold().map(|hold| {
            let left = hold.deadline().since(now);
            let holder = Holder::new(hold.options.owner.clone()).held(now.since(hold.acquired)).token(hold.token);
            Arc::new(holder.remaining((hold.deadline() != Mono::NEVER).then_some(left)))
        });
        own.or_else(|| {
            let (seen, holder) = self.extras.as_ref()?.holder.as_ref()?;
            Some(Arc::new(holder.aged(now.since(*seen))))
        })
    }

    /// Reports the waiters of a held lock to the observer. A key can have very many tasks, so this visits only the new
    /// ones.
    fn observe_waiters(&mut self, position: Option<u32>, followup: &mut Followup) {
        let newest = self.tasks.back().map(|task| task.id);
        let observed_until = replace(&mut self.extras_mut().observed_until, newest);
        let new = self.tasks.iter().rev().take_while(|task| Some(task.id) > observed_until).count();
        for task in self.tasks.iter_mut().rev().take(new) {
            task.has_waited = true;
            if let Stage::Waiting { observed: observed @ false, .. } = &mut task.stage {
                *observed = true;
                followup.report(&self.key, Report::Waiting { position });
            }
        }
    }
}
