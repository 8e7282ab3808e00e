//! Pauses jobs: `pause` and `unpause`.

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tasklock::{
    __private::jobs::{EndedPause, MAX_COUNTED_TICKS, SkippedTicks, end_pause},
    Locker,
    locks::{JobStatus, PauseOutcome},
};

use crate::{
    args::Pause,
    exit::{Failure, STORE},
    output::print,
    show::holder_object,
    tick::utc,
};

/// `pause` watches the lock of each running job for a second, so it needs more concurrency than a listing.
const CONCURRENT_JOBS: usize = 128;
const ONLY_JOBS: &str = "only `once` and `schedule` can be paused, so other work under this key goes on";

/// The line for one job, and its exit status.
type Report = (String, u8);

/// `tasklock pause`.
pub(crate) async fn pause(lock: &Locker, wanted: &Pause) -> Result<u8, Failure> {
    let note = wanted.note.as_deref().unwrap_or_default();
    for_each(&wanted.keys, async |key| {
        let job = lock.job(key);
        let PauseOutcome { running, is_told_to_stop, .. } = match wanted {
            Pause { stop: true, .. } => job.stop(note).await?,
            Pause { new: true, .. } => job.pause_new(note).await?,
            _ => job.pause(note).await?,
        };
        // The key may be that of a plain lock or a leader, which `--stop` would only break.
        let may_be_no_job =
            wanted.new || !matches!(job.status().await, Ok(Some(status)) if has_run_or_schedule(&status));
        let line = match running.as_ref().map(|holder| holder.owner.name()) {
            _ if wanted.output.json => json!({
                "key": key,
                "running": running.as_ref().map(holder_object),
                "told_to_stop": is_told_to_stop,
            })
            .to_string(),
            Some(owner) if is_told_to_stop => format!("{key} is paused, and its run on {owner} is told to stop"),
            Some(owner) if may_be_no_job && !wanted.stop => {
                format!("{key} is paused, but {owner} holds its lock; {ONLY_JOBS}")
            }
            _ if may_be_no_job => format!("{key} is paused; {ONLY_JOBS}"),
            Some(owner) if !wanted.stop => format!("{key} is paused, but still runs on {owner}: --stop ends that run"),
            _ => format!("{key} is paused"),
        };
        Ok((line, 0))
    })
    .await
}

fn has_run_or_schedule(status: &JobStatus) -> bool {
    !status.runs.is_empty() || status.last_run.is_some() || status.schedule.is_some()
}

/// `tasklock unpause`. The exit status is 1 if a job was not paused.
pub(crate) async fn unpause(lock: &Locker, keys: &[String], json: bool) -> Result<u8, Failure> {
    for_each(keys, async |key| {
        let ended = end_pause(&lock.job(key)).await?;
        let line = match &ended {
            _ if json => {
                let skipped = match ended.as_ref().map(|ended| ended.skipped) {
                    None | Some(SkippedTicks::Unknown) => Value::Null,
                    Some(SkippedTicks::None) => json!({ "count": 0, "first": null, "last": null }),
                    Some(SkippedTicks::Range { count, first, last }) => {
                        json!({ "count": count, "first": utc(first), "last": utc(last) })
                    }
                };
                let since = ended.as_ref().map(|ended| utc(ended.since));
                json!({ "key": key, "unpaused": ended.is_some(), "since": since, "skipped": skipped }).to_string()
            }
            Some(EndedPause { since, skipped, expression }) => {
                let skipped = describe(*skipped, expression);
                format!("{key} runs again from its next tick; it was paused since {}, and {skipped}", utc(*since))
            }
            None => format!("{key} is not paused"),
        };
        Ok((line, u8::from(ended.is_none())))
    })
    .await
}

fn describe(skipped: SkippedTicks, expression: &str) -> String {
    match skipped {
        SkippedTicks::Unknown => {
            "its skipped ticks are unknown, because the store has no usable cron expression from before the pause"
                .to_owned()
        }
        SkippedTicks::None => format!("has skipped no tick of {expression:?}"),
        SkippedTicks::Range { count: 1, first, .. } => format!("has skipped 1 tick of {expression:?}: {}", utc(first)),
        SkippedTicks::Range { count, first, last } => {
            let bound = if count == MAX_COUNTED_TICKS { "at least " } else { "" };
            format!("has skipped {bound}{count} ticks of {expression:?}, from {} to {}", utc(first), utc(last))
        }
    }
}

/// Works on all jobs, even if some fail. Returns the highest exit status.
async fn for_each<'a, F>(keys: &'a [String], work: impl Fn(&'a String) -> F) -> Result<u8, Failure>
where
    F: Future<Output = Result<Report, Failure>>,
{
    // Print at the end, because a closed pipe must not end the work.
    let outcomes: Vec<_> = stream::iter(keys).map(work).buffered(CONCURRENT_JOBS).collect().await;
    let mut text = String::new();
    let mut highest = 0;
    for (key, outcome) in keys.iter().zip(outcomes) {
        let status = match outcome {
            Ok((line, status)) => {
                text.extend([&line, "\n"]);
                status
            }
            Err(failure) if failure.code == STORE => {
                failure.followed_by(format_args!("repeat this for {key:?}")).report()
            }
            Err(failure) => failure.report(),
        };
        highest = highest.max(status);
    }
    let printed = print(&text);
    if highest == 0 { printed } else { Ok(highest) }
}
