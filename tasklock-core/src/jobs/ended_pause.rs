//! [`EndedPause`]: what `tasklock unpause` prints, so that an operator knows which ticks to repeat.

use std::{iter::successors, time::SystemTime};

use futures_util::future::try_join3;

use super::{
    cron::Cron,
    job::Job,
    tick::{stored_now, time_of},
    timetable::Timetable,
};
use crate::error::lock_error::LockError;

/// Counting ends here, so that the long pause of a frequent job does not keep its operator waiting.
pub const MAX_COUNTED_TICKS: usize = 10_000;

/// A pause that has just ended.
#[derive(Clone, Debug)]
pub struct EndedPause {
    /// The start of the pause.
    pub since: SystemTime,
    /// The ticks that have not run.
    pub skipped: SkippedTicks,
    /// The stored expression, which has these ticks. A paused `once` may use another one, because it stores nothing.
    pub expression: String,
}

/// The ticks after a job's last run. They include late ticks from before the pause, because a pause drops those, too.
#[derive(Clone, Copy, Debug)]
pub enum SkippedTicks {
    /// The store has no expression from before the pause, or this machine does not know its zone.
    Unknown,
    /// No tick was due.
    None,
    /// These ticks were due.
    Range {
        /// Their number, up to [`MAX_COUNTED_TICKS`].
        count: usize,
        /// The first of them.
        first: SystemTime,
        /// The last of them.
        last: SystemTime,
    },
}

/// [`Job::unpause`] for the CLI. Returns `None` if the job was not paused.
///
/// # Errors
///
/// As [`Job::unpause`].
pub async fn end_pause(job: &Job) -> Result<Option<EndedPause>, LockError> {
    // Read before the end, because the next run would hide the skipped ticks.
    let (status, ticks, pauses) = try_join3(job.stored_status(), job.ticks(), job.pauses()).await?;
    job.end_present(&pauses).await?;
    let stored = Timetable { status: &status, ticks: &ticks, pauses: &pauses, now: stored_now() };
    let expression = status.times.as_ref().map(|(times, _)| times.expression.clone()).unwrap_or_default();
    let since = pauses.present().map(|pause| pause.since);
    Ok(since.map(|since| EndedPause { since, skipped: skipped_ticks(&stored, since), expression }))
}

fn skipped_ticks(stored: &Timetable<'_>, paused: SystemTime) -> SkippedTicks {
    // A later expression may have replaced one with other ticks.
    let schedule = stored.status.times.as_ref().filter(|(_, since)| time_of(*since) <= paused);
    let Some((times, since)) = schedule else { return SkippedTicks::Unknown };
    let Some(cron) = Cron::of(times) else { return SkippedTicks::Unknown };
    let first = cron.next_after(time_of(since.saturating_sub(times.delay).max(stored.latest_begun().unwrap_or(0))));
    let last = cron.latest(time_of(stored.now.saturating_sub(times.delay)));
    let Some((first, last)) = first.zip(last).filter(|(first, last)| first <= last) else { return SkippedTicks::None };
    let ticks = successors(Some(first), |tick| cron.next_after(*tick)).take_while(|tick| *tick <= last);
    SkippedTicks::Range { count: ticks.take(MAX_COUNTED_TICKS).count(), first, last }
}
