//! The network between the processes and the store. Messages are slow, lost, refused and repeated.

use std::time::Duration;

use tasklock_core::{
    backend::{Intent, Mode, Mono},
    engine::{Answer, Call, CallId, Failure, Input, Member, StoreCall, TaskId},
};

use super::{Event, Lock, World, process::Release};
use crate::{
    clock::later,
    ids::{key_of, state_of},
    store::Notification,
    terms::Terms,
    trace,
    violation::Checked,
};

impl World {
    pub(super) fn send(&mut self, process: usize, now: Mono, call: StoreCall) {
        self.processes[process].calls.insert(call.id);
        if let Call::Release { ttl } = call.call {
            let release = Release { sent: self.now, until: later(self.now, ttl) };
            self.processes[process].unconfirmed.entry(call.id.lease).or_insert(release);
        }
        for (often, failure) in [(self.faults.refusals, Failure::Refused), (self.faults.fatal_errors, Failure::Fatal)] {
            if self.rng.chance(often) {
                let delay = self.rng.time(10..1_000);
                return self.answers(process, delay, call.id, Answer::Failed(failure));
            }
        }
        self.answers(process, call.limit.within, call.id, Answer::Failed(Failure::Unknown));
        let holder =
            if changes_lease(&call) { self.locks[key_of(call.id.lease)].checks.holder(call.id.lease) } else { None };
        if self.rng.chance(self.faults.late_duplicates) {
            let late = self.rng.time(10..20_000_000);
            self.after(late, Event::CallArrives { process, call: call.clone(), sent: now, holder });
        }
        let is_release = matches!(call.call, Call::Release { .. });
        let is_lost = is_release && self.rng.chance(self.faults.lost_releases);
        if !is_lost && !self.rng.chance(self.faults.lost_requests) {
            let is_slow = changes_lease(&call) && self.rng.chance(self.faults.slow_extensions);
            let delay = if is_slow { call.limit.within + self.rng.time(10..10_000_000) } else { self.delay() };
            self.after(delay, Event::CallArrives { process, call, sent: now, holder });
        }
    }

    pub(super) fn call_arrives(
        &mut self,
        process: usize,
        call: &StoreCall,
        sent: Mono,
        holder: Option<TaskId>,
    ) -> Checked {
        let key = key_of(call.id.lease);
        if self.store_down_until > self.now {
            return Ok(());
        }
        self.settle_store(key)?;
        self.store_changes(key)?;
        if self.store_down_until > self.now {
            return Ok(());
        }
        match call.call {
            Call::TryAcquire { intent, .. } if intent != Intent::Try => {
                self.locks[key].checks.arrived(TaskId(state_of(call.id.lease)));
            }
            _ => {}
        }
        let Lock { store, .. } = &mut self.locks[key];
        let before = store.holders.len();
        let answer = store.answer(self.now, process, call, sent);
        let granted = (store.holders.len() > before).then(|| store.holders.last().and_then(|last| last.member.clone()));
        self.trace.note(self.now, || format!("store: {} arrives: {}", trace::call(call), trace::answer(&answer, None)));
        if changes_lease(call) && matches!(answer, Answer::Renewed(_)) {
            self.locks[key].checks.lease_changed(call.id.lease, holder)?;
        }
        if self.processes[process].closed && matches!(answer, Answer::Renewed(_)) {
            self.locks[key].checks.minimum_holds.renewed_after_shutdown(call.id);
        }
        if let Some(member) = granted {
            self.store_granted(key, call.options.mode, member.as_ref())?;
        }
        self.settle_store(key)?;
        if !self.rng.chance(self.faults.lost_replies) {
            let delay = self.delay();
            if let (Call::Renew { ttl, .. }, None, true) =
                (call.call, call.extends, call.limit.longest > call.limit.within)
            {
                // The engine has had the first answer by then: the reply, or the end of the time limit.
                let late = Input::RenewedLate { lease: call.id.lease, sent, ttl, answer: answer.clone() };
                self.after(delay + Duration::from_micros(1), Event::Input { process, input: late });
            }
            self.answers(process, delay, call.id, answer);
        }
        Ok(())
    }

    pub(super) fn answers(&mut self, process: usize, after: Duration, id: CallId, answer: Answer) {
        self.after(after, Event::Input { process, input: Input::Answered(id, answer) });
    }

    pub(super) fn notified(&mut self, process: usize, notification: Notification) -> Checked {
        match self.processes[process].waits.remove(&notification.lease) {
            Some(id) => {
                self.step(process, state_of(id.lease), Input::Answered(id, Answer::Granted(notification.grant)))
            }
            None => {
                self.processes[process].notifications.insert(notification.lease, notification);
                Ok(())
            }
        }
    }

    /// Mostly a few milliseconds. Some messages take so long that leases expire meanwhile.
    pub(super) fn delay(&mut self) -> Duration {
        match self.rng.chance(self.faults.slow_messages) {
            true => self.rng.time(10_000..15_000_000),
            false => self.rng.time(100..10_000),
        }
    }

    // ── The store ───────────────────────────────────────────────────────────────────────────────────────────────────

    /// Ends expired leases, and notifies waiters.
    pub(super) fn settle_store(&mut self, key: usize) -> Checked {
        if self.store_down_until > self.now {
            return Ok(());
        }
        for notification in self.locks[key].store.settle(self.now) {
            self.trace.note(self.now, || format!("store: grants {} to a waiter", trace::lease(notification.lease)));
            self.store_granted(key, notification.mode, notification.member.as_ref())?;
            if !self.rng.chance(self.faults.lost_replies) {
                let delay = self.delay();
                self.after(delay, Event::Notified(notification));
            }
        }
        let Lock { store, wakes_at, .. } = &mut self.locks[key];
        if let Some(expiry) = store.next_expiry().filter(|expiry| expiry < wakes_at) {
            *wakes_at = expiry;
            self.at(expiry, Event::StoreWakes { key });
        }
        Ok(())
    }

    pub(super) fn store_granted(&self, key: usize, mode: Mode, member: Option<&Member>) -> Checked {
        let runs = |process: usize| self.processes[process].paused_until < self.now;
        self.locks[key].checks.store_granted(self.now, &self.clocks, runs, mode, member)
    }
}

/// Whether this call writes a value, or gives the lease another ttl than its request.
fn changes_lease(call: &StoreCall) -> bool {
    call.extends.is_some() || matches!(call.call, Call::Renew { ttl, .. } if ttl != Terms::from(&*call.options).ttl)
}
