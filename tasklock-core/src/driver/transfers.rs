//! Leases that leave or enter the engine, because a [transfer](crate::backend::Transfer) changes their holder.

use std::sync::Arc;

use super::{
    driver::Driver,
    followup::Followup,
    hold::{Hold, HoldStatus},
    mailbox::Acquired,
    store::ttl,
    waiting::{Enqueued, FirstAttempt, Source, Wanted},
};
use crate::{
    backend::{Claim, Grant, Request, Validity},
    engine::{Answer, Input, StoredGrant},
    error::{
        backend_error::BackendError,
        lock_error::{LockError, missing},
    },
    model::{ending::ReleaseOutcome, mode::Mode, token::FencingToken},
    policy::{options::Options, part::Part},
    report::reporter::Report,
};

impl Driver {
    /// Ends a hold, and returns its grant. The engine forgets the lease, so the caller must transfer it, release it or
    /// let it expire. The caller must also [report the outcome](Driver::report_transfer). After an error, nothing has
    /// changed.
    pub(crate) fn disown(self: &Arc<Self>, hold: &Hold) -> Result<Claim, LockError> {
        let now = self.now();
        let mut followup = Followup::default();
        let mut stripe = self.stripes.at(hold.place.stripe.into());
        let Some(slot) = stripe.slot(hold.place.slot) else { return Err(hold.lost_error()) };
        let Some(StoredGrant { lease, token, mode, ttl: longest, in_doubt }) = slot.state.grant_of(hold.task) else {
            return Err(hold.lost_error());
        };
        if mode != Mode::Exclusive || !hold.remove_only_guard() {
            drop(stripe);
            return Err(self.unsupported(missing::SHARED_TICKET));
        }
        slot.tasks.end(hold.task);
        slot.tasks.overdue_ended(lease);
        stripe.step(&self.services, hold.place, now, Input::Disown(hold.task), &mut followup);
        followup.omit_release(hold.token);
        let has_watchers = hold.finish(HoldStatus::Released);
        drop(stripe);
        self.finish(&mut followup);
        if has_watchers {
            hold.signal();
        }
        Ok(Claim { token, ttl: ttl(longest), in_doubt, ..Claim::for_release(hold.key.clone(), lease) })
    }

    /// Reports the end of a disowned hold. Only its transfer shows whether the store still had the lease.
    pub(crate) fn report_transfer(&self, hold: &Hold, outcome: &Result<(), LockError>) {
        // Report nothing after a loss, which must be the last event of its lease.
        if matches!(hold.status(), HoldStatus::Lost(_)) {
            return;
        }
        let token = hold.token;
        let held = self.now().since(hold.acquired);
        let report = match outcome.clone() {
            Ok(()) => Report::Released { token, held, outcome: ReleaseOutcome::Released },
            Err(LockError::Lost { reason, .. }) => Report::Lost { token, held, reason, cause: hold.cause(reason) },
            Err(LockError::Backend(error)) => Report::ReleaseFailed { held, error },
            Err(error) => Report::ReleaseFailed { held, error: BackendError::unknown(error.to_string()) },
        };
        self.report(&hold.key, report);
    }

    /// Gives the engine the lease that a transfer has granted to this request. Returns `None` if the locker is shut
    /// down or the lease is nearly over. The lease is then still the caller's.
    pub(crate) fn adopt(
        self: &Arc<Self>,
        request: &Request,
        token: Option<FencingToken>,
        options: &Arc<Options>,
    ) -> Option<Arc<Hold>> {
        let now = self.now();
        let sent = request.first_sent;
        // The engine would release a lease whose deadline has passed.
        if now.since(sent) >= request.ttl.length() / 10 * 9 {
            return None;
        }
        let answer = Answer::Granted(Grant::new(token, Validity::Until(request.until(sent))));
        let attempt = FirstAttempt { lease: request.lease_id, sent, answer, in_doubt: false, source: Source::Transfer };
        let wanted = Wanted { key: &request.key, options, part: Part::default(), since: now };
        match self.enqueue(wanted, now, None, Some(attempt)) {
            Enqueued::Ended(Acquired::Lock(hold)) => Some(hold),
            _ => None,
        }
    }
}
