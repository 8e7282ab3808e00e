//! What the log says while the store fails: a warning when an outage begins, summaries at growing intervals, and one
//! line when it is over. Single calls are logged at debug level.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crate::runtime::{clock::Mono, mutex::lock};

/// An outage ends when no call has failed for this long. A store that fails intermittently thus has one outage, not
/// hundreds.
const QUIET_PERIOD: Duration = Duration::from_secs(5);
/// The time from the first warning to the first summary. The interval doubles after each summary.
const INTERVAL: Duration = Duration::from_secs(10);

/// The outage of a locker's store, if there is one.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    /// Whether `failures` is `Some`. Checked after every reply, which avoids the mutex while the store works.
    ongoing: AtomicBool,
    failures: Mutex<Option<Failures>>,
}

#[derive(Debug)]
struct Failures {
    count: u64,
    first: Mono,
    last: Mono,
    /// The first answer after the last failure.
    answered: Option<Mono>,
    summary_at: Mono,
    interval: Duration,
}

/// How long an outage has lasted, and how many calls failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Summary {
    pub(super) lasted: Duration,
    pub(super) failures: u64,
}

impl Outage {
    pub(crate) fn is_ongoing(&self) -> bool {
        self.ongoing.load(Ordering::Acquire)
    }

    /// Counts a failure. Returns a summary if a log line is due.
    pub(super) fn failed(&self, now: Mono) -> Option<Summary> {
        let mut failures = lock(&self.failures);
        let failures = failures.get_or_insert_with(|| {
            self.ongoing.store(true, Ordering::Release);
            Failures { count: 0, first: now, last: now, answered: None, summary_at: now, interval: INTERVAL }
        });
        failures.count += 1;
        (failures.last, failures.answered) = (now, None);
        if now < failures.summary_at {
            return None;
        }
        failures.summary_at = now.after(failures.interval);
        failures.interval *= 2;
        Some(Summary { lasted: now.since(failures.first), failures: failures.count })
    }

    pub(super) fn answered(&self, now: Mono) {
        if let Some(failures) = &mut *lock(&self.failures) {
            failures.answered.get_or_insert(now);
        }
    }

    /// Ends the outage and returns its summary if the store has worked for long enough. Otherwise returns `Err` with
    /// the time to check again, or `None` if there is no outage or the store is still failing.
    pub(super) fn end(&self, now: Mono) -> Option<Result<Summary, Mono>> {
        let mut ongoing = lock(&self.failures);
        let failures = ongoing.as_ref()?;
        let answered = failures.answered?;
        let over = failures.last.after(QUIET_PERIOD);
        if now < over {
            return Some(Err(over));
        }
        let summary = Summary { lasted: answered.since(failures.first), failures: failures.count };
        *ongoing = None;
        self.ongoing.store(false, Ordering::Release);
        Some(Ok(summary))
    }
}
