//! What a grant, a refusal or an error of the store changes.

use std::{mem::take, time::Duration};

use super::{
    call::{Answer, Call, Failure, Renewal},
    effect::{AcquireError, Context},
    ids::TaskId,
    key_state::{FailedAttempts, KeyState},
    lease::{CallUnderWay, FoundHeld, Phase, StoreLease},
    policy::{LONGEST_PAUSE, SHORTEST_PAUSE, SLOW_ATTEMPT, TOO_SLOW, polls_after_miss, step_after_new_holder},
};
use crate::{
    backend::{Grant, Validity},
    clock::Mono,
    ending::ReleaseOutcome,
    lease_id::LeaseId,
    mode::Mode,
    retry::{ERROR_PAUSES, TRY_ATTEMPTS},
    token::FencingToken,
};

impl KeyState {
    /// Takes over a grant. A provisional one is confirmed first, and then goes to the first waiter.
    pub(super) fn granted(
        &mut self,
        cx: &mut Context<'_>,
        index: usize,
        ended: CallUnderWay,
        grant: &Grant,
        to: Option<TaskId>,
    ) {
        let (lease, is_notified) = (&mut self.leases[index], matches!(ended.call, Call::Wait { .. }));
        if is_notified && grant.provisional && self.missed_grant {
            // An attempt confirms the grant, too. If it arrives too late, it takes a free lock, or enters the wait queue again.
            return lease.poll_now(cx.now);
        }
        lease.accept(grant);
        // A late notification may be older than the lease's position in the wait queue.
        lease.enqueued &= is_notified;
        if grant.provisional {
            lease.phase = Phase::Confirming;
            return;
        }
        // The backend dates a grant that arrives by notification, and never later than its receipt.
        let sent = if is_notified { cx.now } else { ended.sent };
        self.serve(cx, index, sent, grant.validity, to);
    }

    /// The store has granted the whole ttl to a call that was sent at `sent`. The lease goes to the task `to`, or to the first
    /// waiter.
    pub(super) fn serve(
        &mut self,
        cx: &mut Context<'_>,
        index: usize,
        sent: Mono,
        until: Validity,
        to: Option<TaskId>,
    ) {
        let lease = &mut self.leases[index];
        lease.begin(sent, until);
        if lease.deadline <= cx.now {
            lease.release(cx, None);
            return self.store_failed(cx, sent, Failure::Unknown);
        }
        let (token, mode) = (lease.token, lease.options.mode);
        if mode == Mode::Exclusive {
            self.unpark_all();
        }
        for other in self.leases.iter_mut().filter(|other| other.token < token && other.excludes(mode)) {
            // The store no longer has it.
            other.lose(cx, cx.policy.not_held);
        }
        let lease = &mut self.leases[index];
        (self.outage, self.missed_grant) = (None, false);
        let waiter = match to {
            Some(task) => self.queue.remove(task),
            None => self.queue.pop_for(&lease.options),
        };
        if self.queue.front().is_some() {
            self.turn = self.turn.min(cx.now);
        }
        match waiter {
            Some(waiter) => {
                lease.hold(cx, waiter, token);
                if lease.next_call <= cx.now {
                    // The answer was slow. Most holds end within a third of the time that is left, and need no renewal.
                    lease.next_call = cx.now.after(lease.deadline.since(cx.now) / 3);
                }
            }
            None => lease.release(cx, None),
        }
    }

    pub(super) fn busy(
        &mut self,
        cx: &mut Context<'_>,
        index: usize,
        ended: CallUnderWay,
        retry_in: Option<Duration>,
        holder: Option<FencingToken>,
    ) {
        (self.outage, self.turn) = (None, Mono::NEVER);
        let lease = &mut self.leases[index];
        lease.phase = Phase::Requested { busy: true };
        lease.failures = 0;
        let Some(front) = self.queue.front() else { return };
        let (attempts, step, changes) = match lease.found_held.as_ref().filter(|found| found.first_waiter == front.task)
        {
            Some(found) if found.holder == holder => (found.attempts + 1, found.step + 1, found.changes),
            Some(found) => (found.attempts + 1, step_after_new_holder(found.changes), found.changes + 1),
            None => (1, 1, 0),
        };
        lease.found_held = Some(Box::new(FoundHeld { first_waiter: front.task, attempts, step, changes, holder }));
        let pause = match cx.policy.notifies {
            true => retry_in.unwrap_or(LONGEST_PAUSE),
            false => cx.effects.pause(&front.options.retry, step).min(retry_in.unwrap_or(Duration::MAX)),
        };
        lease.next_call = ended.sent.after(pause).max(cx.now.after(SHORTEST_PAUSE));
        let round_trip = cx.now.since(ended.sent);
        self.missed_grant |= take(&mut lease.was_notified) && round_trip >= SLOW_ATTEMPT;
        lease.only_polls = self.missed_grant && round_trip >= TOO_SLOW;
        if self.missed_grant {
            lease.next_call = lease.next_call.min(cx.now.after(cx.effects.pause(&polls_after_miss(round_trip), 1)));
        }
        if attempts >= front.options.retry.attempts_allowed() && !front.is_try() {
            let (task, waited) = (front.task, cx.now.since(front.since));
            self.queue.fail_one(cx, task, AcquireError::Timeout { waited });
        }
    }

    pub(super) fn attempt_failed(&mut self, cx: &mut Context<'_>, index: usize, sent: Mono, failure: Failure) {
        self.store_failed(cx, sent, failure);
        let lease = &mut self.leases[index];
        if failure == Failure::Fatal {
            let options = lease.options.clone();
            self.queue
                .fail(cx, |waiter| waiter.options.are_served_with(&options).then_some(AcquireError::Store(failure)));
        }
        if let Some(outage) = &self.outage {
            lease.retry_after(cx.now, outage.next_attempt.since(cx.now));
        }
    }

    /// Notes a failed attempt, and fails the waiters whose patience is over.
    pub(super) fn store_failed(&mut self, cx: &mut Context<'_>, sent: Mono, failure: Failure) {
        let (since, attempts) = self.outage.as_ref().map_or((sent, 1), |outage| (outage.since, outage.attempts + 1));
        let next_attempt = cx.now.after(cx.effects.pause(&ERROR_PAUSES, attempts));
        self.outage = Some(Box::new(FailedAttempts { since, failure, attempts, next_attempt }));
        let now = cx.now;
        self.queue.fail(cx, |waiter| {
            let gives_up = match waiter.is_try() {
                true => attempts >= TRY_ATTEMPTS,
                false => now.since(since.max(waiter.since)) >= waiter.options.patience,
            };
            gives_up.then_some(AcquireError::Store(failure))
        });
    }

    pub(super) fn renewed_late(
        &mut self,
        cx: &mut Context<'_>,
        id: LeaseId,
        sent: Mono,
        ttl: Duration,
        answer: &Answer,
    ) {
        let is_held = |lease: &StoreLease| matches!(lease.phase, Phase::Held(_) | Phase::Deferred { .. });
        match (self.leases.iter_mut().find(|lease| lease.id == id && is_held(lease)), answer) {
            (Some(lease), Answer::Renewed(renewal)) => lease.renewed_late(cx, sent, ttl, renewal.validity),
            (Some(lease), Answer::NotHeld) => lease.lose(cx, cx.policy.not_held),
            _ => {}
        }
    }

    pub(super) fn renewed(&mut self, cx: &mut Context<'_>, index: usize, ended: CallUnderWay, renewal: &Renewal) {
        let lease = &mut self.leases[index];
        lease.renewed(cx, ended.sent, renewal.validity);
        if ended.extends {
            lease.end_extension(cx, Ok(()));
        }
        let Phase::HandingOff { from } = lease.phase else { return };
        if matches!(ended.call, Call::Renew { reserve: 0, .. }) && self.queue.front().is_some() {
            // The last holder's renewal. Another one has to reserve the tokens.
            return;
        }
        let next = lease.hand_offs.refill(cx.now, renewal, self.queue.len());
        match next.and_then(|token| Some((token, self.queue.pop_for(&lease.options)?))) {
            Some((token, waiter)) => {
                cx.released(from, Ok(ReleaseOutcome::Released));
                lease.hold(cx, waiter, Some(token));
            }
            None => lease.release(cx, from),
        }
    }
}
