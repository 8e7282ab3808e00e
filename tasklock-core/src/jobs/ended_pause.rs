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
#[derive(Clone, Copy, Debug)]
pub struct EndedPause {
    /// The start of the pause.
    pub since: SystemTime,
    /// `None` if the pause has skipped no tick, or if the store has no expression.
    pub skipped: Option<SkippedTicks>,
}

/// The ticks after the last run that were due in a pause.
#[derive(Clone, Copy, Debug)]
pub struct SkippedTicks {
    /// Their number, up to [`MAX_COUNTED_TICKS`].
    pub count: usize,
    /// The first of them.
    pub first: SystemTime,
    /// The last of them.
    pub last: SystemTime,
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
    Ok(pauses.present().map(|pause| EndedPause { since: pause.since, skipped: skipped_ticks(&stored) }))
}

fn skipped_ticks(stored: &Timetable<'_>) -> Option<SkippedTicks> {
    let (times, _) = stored.status.times.as_ref()?;
    let cron = Cron::of(times)?;
    let before_pause = stored.pauses.start_of_range()?.saturating_sub(times.delay).saturating_sub(1);
    let first = cron.next_after(time_of(before_pause.max(stored.latest_begun().unwrap_or(0))))?;
    let last = cron.latest(time_of(stored.now.saturating_sub(times.delay))).filter(|last| *last >= first)?;
    let ticks = successors(Some(first), |tick| cron.next_after(*tick)).take_while(|tick| *tick <= last);
    Some(SkippedTicks { count: ticks.take(MAX_COUNTED_TICKS).count(), first, last })
}
