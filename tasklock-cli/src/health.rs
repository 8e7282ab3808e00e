//! Finds the problems of jobs, for `jobs --check`. Each function returns the words for one kind of problem.

use std::time::{Duration, SystemTime};

use tasklock::{
    keys::Key,
    locks::{JobFailure, JobPause, JobStatus},
};

use crate::{
    args::Jobs,
    output::{ago, short_duration},
    tick::utc,
};

/// The largest difference between two clocks that still count as correct.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);
/// A job without a schedule may rest over a long weekend.
const LONGEST_REST: Duration = Duration::from_hours(4 * 24);
/// The line of the check names so many jobs at most, because monitoring systems limit its length.
const MAX_NAMED_JOBS: usize = 10;

/// The flags that say when a job has a problem.
#[derive(Clone, Copy)]
pub(crate) struct Tolerance {
    max_delay: Duration,
    max_run_time: Option<Duration>,
    max_age: Option<Duration>,
    max_pause: Duration,
}

impl Tolerance {
    pub(crate) const DEFAULT: Self = Tolerance {
        max_delay: Duration::from_hours(1),
        max_run_time: None,
        max_age: None,
        max_pause: Duration::from_hours(24),
    };

    pub(crate) fn of(&Jobs { max_delay, max_run_time, max_age, max_pause, .. }: &Jobs) -> Self {
        Tolerance { max_delay, max_run_time, max_age, max_pause }
    }
}

/// Returns the line of `--check`.
pub(crate) fn verdict(jobs: usize, min_jobs: usize, problems: &[String]) -> String {
    let too_few = (jobs < min_jobs).then(|| format!("found {jobs} jobs, but --min-jobs is {min_jobs}"));
    let (named, others) = problems.split_at(problems.len().min(MAX_NAMED_JOBS));
    let failed = (!named.is_empty()).then(|| format!("{} of {jobs} jobs: {}", problems.len(), named.join("; ")));
    let more = (!others.is_empty()).then(|| format!("and {} more, which `tasklock jobs` shows", others.len()));
    match [failed, more, too_few].into_iter().flatten().collect::<Vec<_>>().as_slice() {
        [] => format!("OK: 0 of {jobs} jobs have a problem\n"),
        faults => format!("FAILED: {}\n", faults.join("; ")),
    }
}

/// Returns all problems of a job, after its name.
pub(crate) fn problem(key: &Key, status: &JobStatus, tolerance: Tolerance) -> Option<String> {
    let all = [
        status.is_failing.then(|| status.last_failure.as_ref().map_or("failed".to_owned(), failed)),
        missed(status, tolerance),
        stale(status, tolerance),
        hung(status, tolerance),
        clock_ahead(status),
        forgotten_pause(status, tolerance),
    ];
    let problems: Vec<_> = all.into_iter().flatten().collect();
    (!problems.is_empty()).then(|| format!("{} {}", key.name(), problems.join(", and ")))
}

pub(crate) fn failed(failure: &JobFailure) -> String {
    let JobFailure { start, ended, cause, in_a_row, .. } = failure;
    let times = if *in_a_row > 1 { format!(", {in_a_row} times in a row") } else { String::new() };
    let when = ago(ended.unwrap_or(start.began));
    let tick = utc(start.tick);
    format!("failed {when} for {tick} on {} ({cause}{times})", start.owner.name())
}

pub(crate) fn missed(status: &JobStatus, tolerance: Tolerance) -> Option<String> {
    let due = status.schedule.as_ref()?.next_due?;
    (due.elapsed().ok()? > tolerance.max_delay)
        .then(|| format!("missed the run that was due {}, at {}", ago(due), utc(due)))
}

/// A pause is no problem of this kind, and the age begins again at its end.
pub(crate) fn stale(status: &JobStatus, tolerance: Tolerance) -> Option<String> {
    let usual = status.usual_gap.map(|gap| gap.saturating_mul(2).max(LONGEST_REST));
    let limit = tolerance.max_age.or(usual).filter(|_| status.pause.is_none())?;
    let run = status.last_run.as_ref()?;
    let done = run.ended.unwrap_or(run.tick);
    let age = status.unpaused.map_or(done, |unpaused| unpaused.max(done)).elapsed().ok()?;
    (age > limit).then(|| format!("was last done {}", ago(done)))
}

pub(crate) fn hung(status: &JobStatus, tolerance: Tolerance) -> Option<String> {
    let running = status.running.as_ref()?;
    let took = running.began.elapsed().ok()?;
    // A job with a period has no known next tick, so estimate its interval. Monthly jobs have the period `1d`, so use
    // the distance from the last tick if that is longer.
    let distance = status.last_run.as_ref().and_then(|run| running.tick.duration_since(run.tick).ok());
    let interval = status.period.map(|period| period.max(distance.unwrap_or_default()));
    let outlasts_interval = interval.is_some_and(|interval| took > interval.saturating_add(tolerance.max_delay));
    let blocks_a_tick = missed(status, tolerance).is_some() && took > tolerance.max_delay;
    let limit = if tolerance.max_run_time.is_some_and(|longest| took > longest) {
        "longer than --max-run-time"
    } else if outlasts_interval || blocks_a_tick {
        "and delays its next run"
    } else {
        return None;
    };
    Some(format!("hangs on {}: it has been running for {}, {limit}", running.owner.name(), short_duration(took)))
}

pub(crate) fn clock_ahead(status: &JobStatus) -> Option<String> {
    let is_early = status.last_run.as_ref()?.ended? > SystemTime::now() + MAX_CLOCK_SKEW;
    is_early.then(|| "ran with a clock that was ahead, so ticks that are done will not run at their time".to_owned())
}

pub(crate) fn paused(JobPause { since, by, note, .. }: &JobPause) -> String {
    let note = if note.is_empty() { String::new() } else { format!(": {note}") };
    format!("was paused {} by {by}{note}", ago(*since))
}

pub(crate) fn forgotten_pause(status: &JobStatus, tolerance: Tolerance) -> Option<String> {
    let pause = status.pause.as_ref()?;
    (pause.since.elapsed().ok()? > tolerance.max_pause).then(|| paused(pause))
}
