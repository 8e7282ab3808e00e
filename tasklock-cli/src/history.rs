//! Shows and changes the history of jobs: `jobs` and `forget`.

use std::{
    fmt::Write as _,
    time::{Duration, SystemTime},
};

use serde_json::{Value, json};
use tasklock::{
    Locker,
    inspect::Owner,
    keys::Key,
    locks::{FailureCause, JobFailure, JobRun, JobStart, JobStatus},
};

use crate::{
    args::{Forget, Jobs},
    exit::Failure,
    output::{cut, ms, print, short},
    tick::utc,
};

/// By this much, correct clocks may differ.
const CLOCKS: Duration = Duration::from_secs(60);
/// The default of `--max-delay`.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(3600);

/// `tasklock jobs`. With `--check`, the exit status is 1 if a job has a problem.
pub(crate) async fn list(lock: &Locker, wanted: &Jobs) -> Result<u8, Failure> {
    let jobs = lock.job_statuses(&wanted.prefix).await?;
    let line = |(key, status): &(Key, JobStatus)| {
        let mut object = json!({ "key": key.name(), "missed": missed(status, wanted.max_delay).is_some() });
        describe(&mut object, Some(status));
        format!("{object}\n")
    };
    let problems: Vec<_> = jobs.iter().filter_map(|(key, status)| problem(key, status, wanted.max_delay)).collect();
    let has_problem = wanted.check && !problems.is_empty();
    let printed = print(&match (wanted.output.json, wanted.check) {
        (true, _) => jobs.iter().map(line).collect(),
        (false, true) if has_problem => {
            format!("FAILED: {} of {} jobs: {}\n", problems.len(), jobs.len(), problems.join("; "))
        }
        (false, true) => format!("OK: 0 of {} jobs have a problem\n", jobs.len()),
        (false, false) => table(&jobs, wanted.max_delay),
    });
    if has_problem { Ok(1) } else { printed }
}

fn problem(key: &Key, status: &JobStatus, max_delay: Duration) -> Option<String> {
    let failure = status.is_failing.then(|| status.last_failure.as_ref().map_or("failed".to_owned(), failed));
    let problems: Vec<_> = failure.into_iter().chain(missed(status, max_delay)).chain(early(status)).collect();
    (!problems.is_empty()).then(|| format!("{} {}", key.name(), problems.join(", and ")))
}

fn failed(failure: &JobFailure) -> String {
    let JobFailure { start, ended, cause, in_a_row, .. } = failure;
    let times = if *in_a_row > 1 { format!(", {in_a_row} times in a row") } else { String::new() };
    let (when, tick) = (ago(ended.unwrap_or(start.began)), utc(start.tick));
    format!("failed {when} for {tick} on {} ({cause}{times})", start.owner.name())
}

fn missed(status: &JobStatus, max_delay: Duration) -> Option<String> {
    let due = status.schedule.as_ref()?.next_due?;
    (due.elapsed().ok()? > max_delay).then(|| format!("missed the run that was due {}, at {}", ago(due), utc(due)))
}

/// `tasklock forget`. The exit status is 1 if nothing was forgotten.
pub(crate) async fn forget(lock: &Locker, forget: &Forget) -> Result<u8, Failure> {
    let (key, job) = (&forget.key, lock.job(&forget.key));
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
    object["last_run"] = status.and_then(|status| status.last_run.as_ref()).map(of_run).into();
    object["running"] = status.and_then(|status| status.running.as_ref()).map(of_start).into();
    object["last_failure"] = status.and_then(|status| status.last_failure.as_ref()).map(of_failure).into();
    object["failing"] = status.is_some_and(|status| status.is_failing).into();
    object["schedule"] =
        schedule.map(|it| json!({ "cron": it.expression, "zone": it.zone, "next_due": it.next_due.map(utc) })).into();
}

fn of_run(run: &JobRun) -> Value {
    let (ended, took) = (run.ended.map(utc), run.took.map(ms));
    with_owner(
        json!({ "tick": utc(run.tick), "ended": ended, "took_ms": took, "failed": run.failed }),
        run.owner.as_ref(),
    )
}

fn of_start(start: &JobStart) -> Value {
    with_owner(json!({ "tick": utc(start.tick), "began": utc(start.began) }), Some(&start.owner))
}

fn of_failure(failure: &JobFailure) -> Value {
    let mut object = of_start(&failure.start);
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
pub(crate) fn table(jobs: &[(Key, JobStatus)], max_delay: Duration) -> String {
    let mut text = format!("{:<20} {:<20} {:>9} {:>5}  {}\n", "JOB", "LAST TICK", "ENDED", "TOOK", "BY");
    for (key, status) in jobs {
        let run = status.last_run.as_ref();
        let known = |text: Option<String>| text.unwrap_or_else(|| if run.is_some() { "?" } else { "-" }.to_owned());
        let (ended, took) =
            (known(run.and_then(|run| run.ended).map(ago)), known(run.and_then(|run| run.took).map(short)));
        let owner = known(run.and_then(|run| run.owner.as_ref()).map(|owner| cut(owner.name(), 27)));
        let (key, tick) = (cut(key.name(), 20), known(run.map(|run| utc(run.tick))));
        let has_failed = if run.is_some_and(|run| run.failed) { ", failed" } else { "" };
        _ = writeln!(text, "{key:<20} {tick:<20} {ended:>9} {took:>5}  {owner}{has_failed}");
        facts(status, max_delay).for_each(|fact| _ = writeln!(text, "  {fact}"));
    }
    text
}

fn facts(status: &JobStatus, max_delay: Duration) -> impl Iterator<Item = String> {
    let running = status.running.as_ref();
    let running =
        running.map(|it| format!("is running for {} on {}, begun {}", utc(it.tick), it.owner.name(), ago(it.began)));
    let since = if status.is_failing { "" } else { ", and has succeeded since" };
    let failure = status.last_failure.as_ref().map(|failure| failed(failure) + since);
    [running, failure, missed(status, max_delay), early(status)].into_iter().flatten()
}

fn early(status: &JobStatus) -> Option<String> {
    let is_early = status.last_run.as_ref()?.ended? > SystemTime::now() + CLOCKS;
    is_early.then(|| "ran with a clock that was ahead, so ticks that are done will not run at their time".to_owned())
}

fn ago(time: SystemTime) -> String {
    match time.elapsed() {
        Err(ahead) if ahead.duration() >= Duration::from_secs(1) => format!("in {}", short(ahead.duration())),
        since => format!("{} ago", short(since.unwrap_or_default())),
    }
}
