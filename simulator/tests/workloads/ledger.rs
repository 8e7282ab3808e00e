//! [`Ledger`]: what has happened to the calls of one run. Times are in milliseconds since its start.

use std::collections::{BTreeMap, BTreeSet};

use crate::workload::{Call, Workload};

/// The default `lock_delay`.
const LOCK_DELAY: u64 = 500;

/// A call, as its locker and its number.
pub(crate) type CallId = (usize, u64);

#[derive(Clone, Default, Debug)]
pub(crate) struct Figures {
    pub(crate) successes: u64,
    /// Timeouts and errors. A disconnect is no failure.
    pub(crate) failures: u64,
    /// The failures of the calls that began in the last quarter.
    pub(crate) calm_failures: u64,
    /// A detached body counts if its caller has left before its end.
    pub(crate) cancelled_bodies: u64,
    /// The time that cancelled bodies have cost: their delays, or else their own time, as a share of the permits.
    pub(crate) wasted: f64,
    /// Bodies that began while an earlier call of their locker waited.
    pub(crate) overtaking: u64,
    /// For how long the lock was neither held nor delayed, although a call waited.
    pub(crate) idle: u64,
    /// Bodies that began although the lock was held or delayed.
    pub(crate) too_early: u64,
    /// Each call without a limit that began before this time has got the lock.
    pub(crate) served_until: u64,
    /// The longest time for which a call had waited when a later call of its locker overtook it.
    pub(crate) oldest_overtaken: u64,
    /// The longest time after which a caller has dropped its call.
    pub(crate) longest_timeout: u64,
}

impl Figures {
    /// The share of the calls that have failed. Looping clients can fail more often although as many calls succeed.
    pub(crate) fn failed_share(&self) -> f64 {
        self.failures as f64 / (self.successes + self.failures).max(1) as f64
    }
}

#[derive(Default)]
pub(crate) struct Ledger {
    figures: Figures,
    permits: u32,
    calm_from: u64,
    waiting: BTreeMap<CallId, Waiting>,
    /// The calls that have neither returned nor been dropped.
    open: BTreeSet<CallId>,
    calls: u64,
    running_bodies: u32,
    delayed_until: u64,
    idle_counted_until: u64,
}

struct Waiting {
    since: u64,
    has_limit: bool,
}

pub(crate) enum Outcome {
    Success,
    Error,
    /// The caller has dropped the call.
    Dropped,
}

impl Ledger {
    pub(crate) fn new(workload: &Workload) -> Self {
        Ledger { permits: workload.permits, calm_from: workload.calm_from(), ..Ledger::default() }
    }

    pub(crate) fn call_begins(&mut self, now: u64, locker: usize, call: Call) -> CallId {
        self.count_idle_time(now);
        self.calls += 1;
        let id = (locker, self.calls);
        self.open.insert(id);
        self.waiting.insert(id, Waiting { since: now, has_limit: call.limit.or(call.wait).is_some() });
        id
    }

    pub(crate) fn body_begins(&mut self, now: u64, id: CallId) {
        self.count_idle_time(now);
        self.waiting.remove(&id);
        if let Some((_, earlier)) = self.waiting.range((id.0, 0)..id).next() {
            self.figures.overtaking += 1;
            self.figures.oldest_overtaken = self.figures.oldest_overtaken.max(now - earlier.since);
        }
        self.figures.too_early += u64::from(self.running_bodies >= self.permits || now < self.delayed_until);
        self.running_bodies += 1;
    }

    pub(crate) fn body_ends(&mut self, now: u64, id: CallId, began: u64) {
        self.body_stops(now);
        if !self.open.contains(&id) {
            self.count_cancelled_body(now - began);
        }
    }

    pub(crate) fn body_is_cancelled(&mut self, now: u64, began: u64) {
        self.body_stops(now);
        if self.permits == 1 {
            self.delayed_until = now + LOCK_DELAY;
            self.count_cancelled_body(LOCK_DELAY);
        } else {
            self.count_cancelled_body(now - began);
        }
    }

    /// Returns whether the call has failed.
    pub(crate) fn call_ends(&mut self, now: u64, id: CallId, since: u64, call: Call, outcome: Outcome) -> bool {
        self.count_idle_time(now);
        self.waiting.remove(&id);
        self.open.remove(&id);
        let has_failed = match outcome {
            Outcome::Success => {
                self.figures.successes += 1;
                false
            }
            Outcome::Error => true,
            Outcome::Dropped => {
                self.figures.longest_timeout = self.figures.longest_timeout.max(now - since);
                !call.disconnects
            }
        };
        self.figures.failures += u64::from(has_failed);
        self.figures.calm_failures += u64::from(has_failed && since >= self.calm_from);
        has_failed
    }

    pub(crate) fn figures(&mut self, now: u64) -> Figures {
        self.count_idle_time(now);
        let unserved = self.waiting.values().filter(|call| !call.has_limit).map(|call| call.since);
        Figures { served_until: unserved.min().unwrap_or(now), ..self.figures.clone() }
    }

    fn body_stops(&mut self, now: u64) {
        self.count_idle_time(now);
        self.running_bodies -= 1;
    }

    fn count_cancelled_body(&mut self, wasted: u64) {
        self.figures.cancelled_bodies += 1;
        self.figures.wasted += wasted as f64 / f64::from(self.permits);
    }

    fn count_idle_time(&mut self, now: u64) {
        if !self.waiting.is_empty() && self.running_bodies < self.permits {
            self.figures.idle += now.saturating_sub(self.idle_counted_until.max(self.delayed_until));
        }
        self.idle_counted_until = now;
    }
}
