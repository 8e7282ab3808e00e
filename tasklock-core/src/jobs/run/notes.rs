//! Notes the start, the failures and the end of a run, in the status and as the last run. If that fails, the run only warns.

use std::time::Duration;

use super::{Obstacle, Run, Trigger};
use crate::{
    error::lock_error::LockError,
    jobs::{
        attempts::Verdict,
        pause_record::PauseRecord,
        retry_rule::RetryRule,
        status::{Start, Status},
        ticks::{Ticks, Write},
        timetable::Timetable,
        warning::Warning,
    },
};

/// How long to retry a note. The job can run without it, so it must not delay the job for long.
const NOTE_PATIENCE: Duration = Duration::from_secs(3);

impl Run<'_> {
    /// Stores the start of this run, unless the status has an obstacle.
    pub(super) async fn note_start(
        &self,
        ticks: &Ticks,
        pauses: &PauseRecord,
        claim: Write,
    ) -> Result<Result<Start, Obstacle>, LockError> {
        let done = ticks.latest().max(self.rules.at_most_once.then_some(self.tick)).unwrap_or(0);
        let owner = self.lock.wanted()?.1.owner.clone();
        let start = Start { run: self.id, tick: self.tick, began: self.clock(), done, owner };
        let period = self.rules.period.map_or(0, |period| u64::try_from(period.as_millis()).unwrap_or(u64::MAX));
        let begin = |status: &mut Status| {
            // After a lost reply, the status has this start already.
            let is_noted = status.running.as_ref().is_some_and(|running| running.run == start.run);
            // A run that may have claimed its tick must go on, because no other process would run the job.
            if !is_noted && claim == Write::NotSent {
                self.check_status(status)?;
            }
            status.begin(&start, ticks.latest());
            status.progress.period = period;
            let mismatch = self.rules.mismatch(status);
            if let Some(since) = self.new_schedule_since(&Timetable { status, ticks, pauses, now: start.began }, &start)
            {
                status.set_times(self.rules.times.as_ref(), since);
            }
            Ok(mismatch)
        };
        // A status may remain from a deleted job, so a missing record of ticks also marks the job as new.
        let is_new = !ticks.exist();
        match self.write_note("start", || self.job.change_status(&self.seen_status, is_new, &begin)).await {
            Some(Err(obstacle)) => return Ok(Err(obstacle)),
            Some(Ok(Some(Warning::Differs { here, stored }))) if self.context.trigger == Trigger::Repeat => {
                self.warn(format!("this repeat has {here}, but the job keeps {stored}: check --cron and --zone"));
            }
            Some(Ok(Some(mismatch))) => (self.context.warn)(mismatch),
            Some(Ok(None)) | None => {}
        }
        Ok(Ok(start))
    }

    /// Returns the time from which this run's schedule replaces the stored one, or `None` if the stored one stays. A run
    /// without a schedule erases it.
    fn new_schedule_since(&self, stored: &Timetable<'_>, start: &Start) -> Option<u64> {
        match self.context.trigger {
            Trigger::Schedule { started } => {
                let differs = self.rules.times.as_ref().is_some_and(|here| stored.status.other_times(here).is_some());
                // Store the start of this instance, so that the run of a later instance replaces the schedule at once.
                (!differs || !stored.is_newer_and_alive(started, start)).then_some(started.min(start.began))
            }
            // An operator's shell may have another zone than the scheduler, which would then reject the stored one.
            Trigger::Repeat => None,
            Trigger::Call if self.rules.period.is_none() && stored.is_repeat(self.tick) => None,
            Trigger::Call | Trigger::Crontab => Some(start.began),
        }
    }

    pub(super) async fn note_failed_attempts(&self, start: &Start, count: u32) {
        self.write_note_after_job("failed attempts", || self.job.note_failed_attempts(&self.seen_status, start, count))
            .await;
    }

    /// Records the tick after a success, unless `at_most_once` already has, and notes the end of the run.
    /// Fails only if recording the tick fails.
    pub(super) async fn conclude(
        &self,
        start: &Start,
        took: Duration,
        failure: Option<Verdict>,
    ) -> Result<(), LockError> {
        if failure.is_none() && !self.rules.at_most_once {
            self.add_tick(&mut Write::NotSent).await?;
        }
        let ended = self.clock();
        let is_done = failure.is_none() || self.rules.at_most_once;
        let note = || async move {
            self.job.note_end(&self.seen_status, start, ended, failure).await?;
            if is_done { self.job.note_last_run(self.tick, ended, took, failure.is_some()).await } else { Ok(()) }
        };
        self.write_note_after_job("end", note).await;
        Ok(())
    }

    /// Like `write_note`, with one extra attempt first. The connection may have died during the job, and the call
    /// that discovers this must not use up the time for retries.
    async fn write_note_after_job<F: Future<Output = Result<(), LockError>>>(
        &self,
        part: &str,
        mut write: impl FnMut() -> F,
    ) {
        match write().await {
            Ok(()) => {}
            Err(error) if error.is_retryable() => _ = self.write_note(part, write).await,
            Err(error) => self.warn_of_note(part, &error),
        }
    }

    pub(super) async fn write_note<T, F: Future<Output = Result<T, LockError>>>(
        &self,
        part: &str,
        write: impl FnMut() -> F,
    ) -> Option<T> {
        let written = RetryRule::fail_fast().for_outage(NOTE_PATIENCE).repeat(write).await;
        written.map_err(|error| self.warn_of_note(part, &error)).ok()
    }

    fn warn_of_note(&self, part: &str, error: &LockError) {
        self.warn(format!("could not record the {part} of this run: {error}"));
    }
}
