//! Shows and changes the history of jobs: `jobs` and `forget`.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use tasklock::{
    Locker,
    inspect::Owner,
    keys::Key,
    locks::{FailureCause, JobFailure, JobRun, JobStart, JobStatus},
};

use crate::{
    args::{Cli, Forget, Jobs},
    exit::Failure,
    output::{ms, print, short_duration},
    store,
    table::{Column, Table},
    tick::utc,
};

/// The largest difference between two clocks that still count as correct.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);

/// The flags that say when a job has a problem.
#[derive(Clone, Copy)]
pub(crate) struct Tolerance {
    max_delay: Duration,
    max_run_time: Option<Duration>,
}

impl Tolerance {
    pub(crate) const DEFAULT: Self = Tolerance { max_delay: Duration::from_secs(3600), max_run_time: None };
}

/// `tasklock jobs`. With `--check`, the exit status is 1 if a job has a problem.
pub(crate) async fn list(cli: &Cli, lock: &Locker, wanted: &Jobs) -> Result<u8, Failure> {
    let jobs = lock.job_statuses(&wanted.prefix).await?;
    let tolerance = Tolerance { max_delay: wanted.max_delay, max_run_time: wanted.max_run_time };
    let line = |(key, status): &(Key, JobStatus)| {
        let mut object = json!({ "key": key.name(), "missed": missed(status, tolerance).is_some() });
        object["hung"] = hung(status, tolerance).is_some().into();
        describe(&mut object, Some(status));
        format!("{object}\n")
    };
    let too_few = jobs.len() < wanted.min_jobs;
    if wanted.check && (too_few || jobs.is_empty()) {
        let prefix = &wanted.prefix;
        let selection = if prefix.is_empty() { String::new() } else { format!(" that begin with {prefix:?}") };
        say!("warning: found {} jobs{selection} in the store {}", jobs.len(), store::describe(cli, lock));
    }
    let problems: Vec<_> = jobs.iter().filter_map(|(key, status)| problem(key, status, tolerance)).collect();
    let printed = print(&match (wanted.output.json, wanted.check) {
        (true, _) => jobs.iter().map(line).collect(),
        (false, true) => verdict(jobs.len(), wanted.min_jobs, &problems),
        (false, false) => table(&jobs, tolerance),
    });
    if wanted.check && (too_few || !problems.is_empty()) { Ok(1) } else { printed }
}

/// Returns the line of `--check`.
fn verdict(jobs: usize, min_jobs: usize, problems: &[String]) -> String {
    let too_few = (jobs < min_jobs).then(|| format!("found {jobs} jobs, but --min-jobs is {min_jobs}"));
    let failed = (!problems.is_empty()).then(|| format!("{} of {jobs} jobs: {}", problems.len(), problems.join("; ")));
    match failed.into_iter().chain(too_few).collect::<Vec<_>>().as_slice() {
        [] => format!("OK: 0 of {jobs} jobs have a problem\n"),
        faults => format!("FAILED: {}\n", faults.join("; ")),
    }
}

fn problem(key: &Key, status: &JobStatus, tolerance: Tolerance) -> Option<String> {
    let failure = status.is_failing.then(|| status.last_failure.as_ref().map_or("failed".to_owned(), failed));
    let all = [failure, missed(status, tolerance), hung(status, tolerance), clock_ahead(status)];
    let problems: Vec<_> = all.into_iter().flatten().collect();
    (!problems.is_empty()).then(|| format!("{} {}", key.name(), problems.join(", and ")))
}

fn failed(failure: &JobFailure) -> String {
    let JobFailure { start, ended, cause, in_a_row, .. } = failure;
    let times = if *in_a_row > 1 { format!(", {in_a_row} times in a row") } else { String::new() };
    let when = ago(ended.unwrap_or(start.began));
    let tick = utc(start.tick);
    format!("failed {when} for {tick} on {} ({cause}{times})", start.owner.name())
}

fn missed(status: &JobStatus, tolerance: Tolerance) -> Option<String> {
    let due = status.schedule.as_ref()?.next_due?;
    (due.elapsed().ok()? > tolerance.max_delay)
        .then(|| format!("missed the run that was due {}, at {}", ago(due), utc(due)))
}

fn hung(status: &JobStatus, tolerance: Tolerance) -> Option<String> {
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

/// `tasklock forget`. The exit status is 1 if nothing was forgotten.
pub(crate) async fn forget(lock: &Locker, forget: &Forget) -> Result<u8, Failure> {
    let key = &forget.key;
    let job = lock.job(&forget.key);
    let tick = match forget.tick {
        None if !forget.all => job.last_run().await?.map(|run| run.tick),
        tick => tick,
    };
    let forgotten = match tick {
        Some(tick) => job.forget(tick).await?,
        None => forget.all && job.forget_all().await?,
    };
    let tick = tick.map(utc);
    let said = match (&tick, forgotten) {
        _ if forget.output.json => json!({ "key": key, "tick": tick, "forgotten": forgotten }).to_string(),
        (Some(tick), true) => format!("{key} can run again for the tick {tick}"),
        (None, true) => format!("{key} can run again for all ticks"),
        (Some(tick), false) => format!("{key} has no record of the tick {tick}"),
        (None, false) => format!("{key} has no record of any tick"),
    };
    print(&format!("{said}\n"))?;
    Ok(if forgotten { 0 } else { 1 })
}

/// Adds the fields of a job to the JSON object of its key.
pub(crate) fn describe(object: &mut Value, status: Option<&JobStatus>) {
    let schedule = status.and_then(|status| status.schedule.as_ref());
    object["last_run"] = status.and_then(|status| status.last_run.as_ref()).map(run_json).into();
    object["running"] = status.and_then(running_json).into();
    object["last_failure"] = status.and_then(|status| status.last_failure.as_ref()).map(failure_json).into();
    object["failing"] = status.is_some_and(|status| status.is_failing).into();
    object["schedule"] =
        schedule.map(|it| json!({ "cron": it.expression, "zone": it.zone, "next_due": it.next_due.map(utc) })).into();
}

fn run_json(run: &JobRun) -> Value {
    let ended = run.ended.map(utc);
    let took = run.took.map(ms);
    with_owner(
        json!({ "tick": utc(run.tick), "ended": ended, "took_ms": took, "failed": run.failed }),
        run.owner.as_ref(),
    )
}

fn running_json(status: &JobStatus) -> Option<Value> {
    let mut object = start_json(status.running.as_ref()?);
    object["failed_attempts"] = status.failed_attempts.into();
    Some(object)
}

fn start_json(start: &JobStart) -> Value {
    with_owner(json!({ "tick": utc(start.tick), "began": utc(start.began) }), Some(&start.owner))
}

fn failure_json(failure: &JobFailure) -> Value {
    let mut object = start_json(&failure.start);
    object["ended"] = failure.ended.map(utc).into();
    object["cause"] = failure.cause.as_str().into();
    object["exit_status"] = if let FailureCause::Exit(status) = failure.cause { status.into() } else { Value::Null };
    object["in_a_row"] = failure.in_a_row.into();
    object
}

fn with_owner(mut object: Value, owner: Option<&Owner>) -> Value {
    object["owner"] = owner.map(Owner::name).into();
    object["host"] = owner.map(Owner::host).into();
    object["pid"] = owner.map(Owner::pid).into();
    object
}

/// One line for each job, and below it an indented line for each further fact.
pub(crate) fn table(jobs: &[(Key, JobStatus)], tolerance: Tolerance) -> String {
    use Column::{Name, Number, Text};
    let mut table = Table::new([
        ("JOB", Name),
        ("LAST TICK", Text),
        ("ENDED", Number),
        ("TOOK", Number),
        ("NEXT", Number),
        ("BY", Name),
    ]);
    for (key, status) in jobs {
        let run = status.last_run.as_ref();
        let known = |text: Option<String>| text.unwrap_or_else(|| if run.is_some() { "?" } else { "-" }.to_owned());
        let has_failed = if run.is_some_and(|run| run.failed) { ", failed" } else { "" };
        let cells = [
            key.name().to_owned(),
            known(run.map(|run| utc(run.tick))),
            known(run.and_then(|run| run.ended).map(ago)),
            known(run.and_then(|run| run.took).map(short_duration)),
            status.schedule.as_ref().and_then(|schedule| schedule.next_due).map_or_else(|| "-".to_owned(), ago),
            known(run.and_then(|run| run.owner.as_ref()).map(|owner| owner.name().to_owned())) + has_failed,
        ];
        table.add(cells, notes(status, tolerance));
    }
    table.to_string()
}

fn notes(status: &JobStatus, tolerance: Tolerance) -> impl Iterator<Item = String> {
    let since = if status.is_failing { "" } else { ", and has succeeded since" };
    let failure = status.last_failure.as_ref().map(|failure| failed(failure) + since);
    [running(status, tolerance), failure, missed(status, tolerance), clock_ahead(status)].into_iter().flatten()
}

fn running(status: &JobStatus, tolerance: Tolerance) -> Option<String> {
    let JobStart { tick, began, owner, .. } = status.running.as_ref()?;
    let attempts = match status.failed_attempts {
        0 => String::new(),
        1 => "; 1 attempt has failed".to_owned(),
        count => format!("; {count} attempts have failed"),
    };
    let hangs = if hung(status, tolerance).is_some() { ", and hangs" } else { "" };
    Some(format!("is running for {} on {}, begun {}{hangs}{attempts}", utc(*tick), owner.name(), ago(*began)))
}

fn clock_ahead(status: &JobStatus) -> Option<String> {
    let is_early = status.last_run.as_ref()?.ended? > SystemTime::now() + MAX_CLOCK_SKEW;
    is_early.then(|| "ran with a clock that was ahead, so ticks that are done will not run at their time".to_owned())
}

fn ago(time: SystemTime) -> String {
    match time.elapsed() {
        Err(ahead) if ahead.duration() >= Duration::from_secs(1) => format!("in {}", short_duration(ahead.duration())),
        since => format!("{} ago", short_duration(since.unwrap_or_default())),
    }
}
