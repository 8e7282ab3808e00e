//! Reports the retries during an outage: the first at once, and later ones at growing intervals, because cron mails
//! each line.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use humantime::format_duration;
use tasklock::{__private::lock, LockError};

use crate::exit::Failure;

/// The time from the first report to the second. Each further interval is twice as long.
const FIRST_INTERVAL: Duration = Duration::from_secs(60);
const LONGEST_INTERVAL: Duration = Duration::from_secs(3600);
/// After this long without a failure, the outage counts as over. During an outage, retries fail more often than this.
const RECOVERED_AFTER: Duration = Duration::from_secs(120);

/// The current outage. One is enough, because a process uses only one store.
static CURRENT: Mutex<Option<Outage>> = Mutex::new(None);

struct Outage {
    began: Instant,
    last_failure: Instant,
    next_report: Instant,
    interval: Duration,
}

/// As [`report`], for an error of the library.
pub(crate) fn announce(error: &LockError, time_left: Duration) {
    report(error.clone().into(), time_left);
}

/// Prints a failure that is retried for `time_left`, if a report is due. [`Duration::MAX`] is no limit.
pub(crate) fn report(failure: Failure, time_left: Duration) {
    let Some(lasted) = note_failure(&mut lock(&CURRENT), Instant::now()) else { return };
    let limit = match time_left {
        Duration::MAX => "until the store recovers".to_owned(),
        time => format!("for up to {}", format_duration(in_whole_seconds(time))),
    };
    let retries = match lasted.as_secs() {
        0 => format!("retrying {limit}"),
        seconds => format!("after {}, still retrying {limit}", format_duration(Duration::from_secs(seconds))),
    };
    failure.followed_by(retries).report();
}

/// Ends the current outage after the store has answered, so that its next failure is reported at once.
pub(crate) fn end() {
    *lock(&CURRENT) = None;
}

/// Returns how long the outage has lasted, if a report is due.
fn note_failure(current: &mut Option<Outage>, now: Instant) -> Option<Duration> {
    current.take_if(|outage| now - outage.last_failure >= RECOVERED_AFTER);
    let outage =
        current.get_or_insert(Outage { began: now, last_failure: now, next_report: now, interval: FIRST_INTERVAL });
    outage.last_failure = now;
    if now < outage.next_report {
        return None;
    }
    outage.next_report = now + outage.interval;
    outage.interval = LONGEST_INTERVAL.min(outage.interval * 2);
    Some(now - outage.began)
}

/// Rounds up to whole seconds, because the first failed call has already used some milliseconds of the user's limit.
fn in_whole_seconds(time: Duration) -> Duration {
    Duration::from_secs(time.as_secs().saturating_add(u64::from(time.subsec_nanos() > 0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the minutes at which failures at these seconds are reported.
    fn reports(failures: impl Iterator<Item = u64>) -> Vec<u64> {
        let start = Instant::now();
        let mut current = None;
        let reported = failures.filter(|at| note_failure(&mut current, start + Duration::from_secs(*at)).is_some());
        reported.map(|at| at / 60).collect()
    }

    #[test]
    fn the_intervals_grow_to_an_hour() {
        assert_eq!(reports((0..4 * 3600).step_by(5)), [0, 1, 3, 7, 15, 31, 63, 123, 183]);
    }

    #[test]
    fn a_new_outage_is_reported_at_once() {
        assert_eq!(reports((0..600).chain(780..900).step_by(5)), [0, 1, 3, 7, 13, 14]);
    }
}
