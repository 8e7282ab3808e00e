//! Shows the history of jobs: `jobs`.

use serde_json::{Value, json};
use tasklock::{
    Locker,
    inspect::Owner,
    keys::Key,
    locks::{FailureCause, JobFailure, JobRun, JobStart, JobStatus, PastRun},
};

use crate::{
    args::{Cli, Jobs},
    exit::Failure,
    health::{Tolerance, clock_ahead, failed, forgotten_pause, hung, missed, paused, problem, stale, verdict},
    output::{ago, ms, print, short_duration},
    store,
    table::{Column, Table},
    tick::utc,
};

/// How much a table shows below each job.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Detail {
    Summary,
    WithRuns,
}

/// `tasklock jobs`. With `--check`, the exit status is 1 if a job has a problem.
pub(crate) async fn list(cli: &Cli, lock: &Locker, wanted: &Jobs) -> Result<u8, Failure> {
    let jobs = lock.job_statuses(&wanted.prefix).await?;
    let tolerance = Tolerance::of(wanted);
    let line = |(key, status): &(Key, JobStatus)| {
        let mut object = json!({ "key": key.name(), "missed": missed(status, tolerance).is_some() });
        object["hung"] = hung(status, tolerance).is_some().into();
        object["stale"] = stale(status, tolerance).is_some().into();
        object["pause_forgotten"] = forgotten_pause(status, tolerance).is_some().into();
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
        (false, false) => table(&jobs, tolerance, if wanted.runs { Detail::WithRuns } else { Detail::Summary }),
    });
    if wanted.check && (too_few || !problems.is_empty()) { Ok(1) } else { printed }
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
    let pause = status.and_then(|status| status.pause.as_ref());
    object["pause"] = pause.map(|it| json!({ "since": utc(it.since), "by": it.by, "note": it.note })).into();
    object["runs"] = status.iter().flat_map(|status| &status.runs).map(past_json).collect();
}

fn past_json(run: &PastRun) -> Value {
    let object = json!({
        "tick": utc(run.tick),
        "began": utc(run.began),
        "took_ms": run.took.map(ms),
        "outcome": outcome(run),
        "owner": run.owner_name,
    });
    with_cause(object, run.outcome.and_then(Result::err))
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
    object["in_a_row"] = failure.in_a_row.into();
    with_cause(object, Some(failure.cause))
}

fn with_cause(mut object: Value, cause: Option<FailureCause>) -> Value {
    object["cause"] = cause.map(FailureCause::as_str).into();
    object["exit_status"] = if let Some(FailureCause::Exit(status)) = cause { status.into() } else { Value::Null };
    object
}

fn with_owner(mut object: Value, owner: Option<&Owner>) -> Value {
    object["owner"] = owner.map(Owner::name).into();
    object["host"] = owner.map(Owner::host).into();
    object["pid"] = owner.map(Owner::pid).into();
    object
}

/// One line for each job, and below it an indented line for each further fact.
pub(crate) fn table(jobs: &[(Key, JobStatus)], tolerance: Tolerance, detail: Detail) -> String {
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
        let runs = status.runs.iter().filter(|_| detail == Detail::WithRuns).map(past);
        table.add(cells, notes(status, tolerance).chain(runs));
    }
    table.to_string()
}

fn notes(status: &JobStatus, tolerance: Tolerance) -> impl Iterator<Item = String> {
    let since = if status.is_failing { "" } else { ", and has succeeded since" };
    let failure = status.last_failure.as_ref().map(|failure| failed(failure) + since);
    let pause = status.pause.as_ref().map(paused);
    let late = missed(status, tolerance).or_else(|| stale(status, tolerance));
    [pause, running(status, tolerance), failure, late, clock_ahead(status)].into_iter().flatten()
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

fn past(run: &PastRun) -> String {
    let outcome = match run.outcome {
        Some(Err(cause)) => format!("failed ({cause})"),
        _ => outcome(run).to_owned(),
    };
    let took = run.took.map_or_else(String::new, |took| format!(", took {}", short_duration(took)));
    format!("{}: {outcome} on {}, begun {}{took}", utc(run.tick), run.owner_name, ago(run.began))
}

fn outcome(run: &PastRun) -> &'static str {
    match run.outcome {
        None => "running",
        Some(Ok(())) => "done",
        Some(Err(_)) => "failed",
    }
}
