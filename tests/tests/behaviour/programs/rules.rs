//! [`Rules`]: records what the programs do, and which rules that breaks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use tasklock::{Lease, LockError, LossReason};
use tokio::time::Instant;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Weather {
    Calm,
    Stormy,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    Exclusive,
    Shared,
}

/// What may excuse the error of a call in a calm world.
#[derive(Clone, Copy, Debug)]
pub(super) struct Circumstances {
    pub(super) process: usize,
    /// Other tasks use the key, too.
    pub(super) is_contended: bool,
    pub(super) has_max_hold: bool,
}

pub(crate) struct Rules {
    pub(crate) weather: Weather,
    start: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    trace: Vec<String>,
    violations: Vec<String>,
    keys: BTreeMap<String, Holders>,
    shut_down: BTreeSet<usize>,
    begun_ticks: BTreeSet<u64>,
}

#[derive(Default)]
struct Holders {
    present: Vec<(Lease, Access)>,
    last_exclusive_token: u64,
    last_token: u64,
}

/// A task that relies on its lease, until this is dropped.
pub(crate) struct Inside(Arc<Rules>, Lease);

impl Rules {
    pub(crate) fn new(weather: Weather) -> Self {
        Rules { weather, start: Instant::now(), state: Mutex::default() }
    }

    pub(super) fn note(&self, event: &str) {
        self.state.lock().unwrap().trace.push(format!("{:?}: {event}", self.start.elapsed()));
    }

    pub(super) fn require(&self, holds: bool, violation: impl FnOnce() -> String) {
        if !holds {
            self.state.lock().unwrap().violations.push(format!("{:?}: {}", self.start.elapsed(), violation()));
        }
    }

    pub(super) fn require_if_calm(&self, holds: bool, violation: impl FnOnce() -> String) {
        self.require(holds || self.weather == Weather::Stormy, violation);
    }

    pub(super) fn note_shutdown(&self, process: usize) {
        self.note(&format!("process {process} shuts down"));
        self.state.lock().unwrap().shut_down.insert(process);
    }

    pub(super) fn is_shut_down(&self, process: usize) -> bool {
        self.state.lock().unwrap().shut_down.contains(&process)
    }

    /// For a job with `at_most_once`.
    pub(super) fn begin_tick(&self, tick: u64) {
        let is_first = self.state.lock().unwrap().begun_ticks.insert(tick);
        self.require(is_first, || format!("the tick {tick} begins twice"));
    }

    pub(crate) fn enter(self: &Arc<Self>, lease: &Lease, access: Access) -> Inside {
        let key = name_of(lease);
        let token = lease.fencing_token().get();
        let mut state = self.state.lock().unwrap();
        let holders = state.keys.entry(key.clone()).or_default();
        let excludes =
            |(other, its): &(Lease, Access)| self.counts(other) && [access, *its].contains(&Access::Exclusive);
        let is_alone = !holders.present.iter().any(excludes);
        let floor = if access == Access::Exclusive { holders.last_token } else { holders.last_exclusive_token };
        // After the others, because in real time this lease may end meanwhile.
        if self.counts(lease) {
            holders.present.push((lease.clone(), access));
            holders.last_token = holders.last_token.max(token);
            if access == Access::Exclusive {
                holders.last_exclusive_token = token;
            }
            drop(state);
            self.require(is_alone, || format!("{key} has two holders"));
            self.require(token > floor, || format!("the token of {key} has not risen"));
        }
        Inside(self.clone(), lease.clone())
    }

    /// Whether the task of this lease counts as a holder. In calm weather, only `max_hold` or a shutdown may end a lease, so any other
    /// loss excuses no overlap.
    fn counts(&self, lease: &Lease) -> bool {
        match lease.check() {
            Ok(()) => true,
            Err(LockError::Lost { reason: LossReason::MaxHold | LossReason::ShutDown, .. }) => false,
            Err(_) => self.weather == Weather::Calm,
        }
    }

    /// Checks that the circumstances explain the error of a call.
    pub(super) fn judge(&self, call: &str, outcome: Result<(), LockError>, circumstances: Circumstances) {
        // The text of an error has times and tokens that come from the wall clock.
        let Err(error) = outcome else { return self.note(&format!("{call} ends")) };
        self.note(&format!("{call} fails: {:?}", std::mem::discriminant(&error)));
        let is_shut_down = self.is_shut_down(circumstances.process);
        let is_explained = match &error {
            LockError::Held { .. } | LockError::Timeout { .. } => circumstances.is_contended,
            LockError::Lost { reason: LossReason::MaxHold, .. } => circumstances.has_max_hold,
            LockError::ShutDown | LockError::Lost { reason: LossReason::ShutDown, .. } => is_shut_down,
            // A shutdown may come between a job and the record of its tick.
            LockError::Backend(_) if call.starts_with("job") && is_shut_down => true,
            // So may the maximum hold. The job has not run then, and the error names its tick.
            LockError::Backend(error) if error.to_string().ends_with("longer than its `max_hold`)") => {
                call.starts_with("job") && circumstances.has_max_hold
            }
            error => error.is_overloaded(),
        };
        self.require_if_calm(is_explained, || format!("{call} fails with: {error}, in {circumstances:?}"));
    }

    /// Returns the trace.
    pub(crate) fn verdict(&self) -> Vec<String> {
        let state = self.state.lock().unwrap();
        assert!(
            state.violations.is_empty(),
            "{}\n\nviolations:\n{}",
            state.trace.join("\n"),
            state.violations.join("\n")
        );
        state.trace.clone()
    }
}

/// Each member of a pool is a lock of its own.
fn name_of(lease: &Lease) -> String {
    [lease.key().name(), lease.member().unwrap_or_default()].concat()
}

impl Drop for Inside {
    fn drop(&mut self) {
        let Inside(rules, lease) = self;
        if let Ok(mut state) = rules.state.lock()
            && let Some(holders) = state.keys.get_mut(&name_of(lease))
        {
            holders.present.retain(|(other, _)| other.fencing_token() != lease.fencing_token());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_ends_under_its_task_excuses_an_overlap_only_in_a_storm() {
    for (weather, violations) in [(Weather::Calm, &["0ns: job has two holders"][..]), (Weather::Stormy, &[])] {
        let rules = Arc::new(Rules::new(weather));
        let lock = tasklock::Locker::new(tasklock::MemoryLock::new()).unwrap();
        let first = lock.acquire("job").await.unwrap();
        let _first_task = rules.enter(first.lease(), Access::Exclusive);
        first.release().await.unwrap();

        let second = lock.acquire("job").await.unwrap();
        let _second_task = rules.enter(second.lease(), Access::Exclusive);

        assert_eq!(rules.state.lock().unwrap().violations, violations, "{weather:?}");
    }
}
