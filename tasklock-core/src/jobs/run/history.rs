//! Writes the start, the failures and the end of a run for `tasklock jobs`. If such a write fails, the run only warns.

use std::time::Duration;

use super::{Obstacle, Run};
use crate::{
    error::LockError,
    jobs::{
        attempts::Verdict,
        retry_rule::RetryRule,
        status::{Start, Status},
        ticks::{Ticks, Write},
        warning::Warning,
    },
};

/// How long to retry a write of the history. The job can run without it, so it must not delay the job for long.
const HISTORY_PATIENCE: Duration = Duration::from_secs(3);

impl Run<'_> {
    pub(super) async fn note_start(&self, ticks: &Ticks, claim: Write) -> Result<Result<Start, Obstacle>, LockError> {
        let done = ticks.latest().max(self.rules.at_most_once.then_some(self.tick)).unwrap_or(0);
        let owner = self.lock.wanted()?.1.owner.clone();
        let start = Start { run: self.id, tick: self.tick, began: self.clock(), done, owner };
        // A run that may have claimed its tick must go on, because no other process would run the job.
        let check = |status: &Status| if claim == Write::NotSent { self.check_status(status) } else { Ok(()) };
        let times = self.rules.times.as_ref();
        let note = || self.job.note_start(&self.seen_status, &start, ticks, times, self.rules.period, check);
        let other_times = match self.write_history("start", note).await.transpose() {
            Ok(other_times) => other_times.flatten(),
            Err(obstacle) => return Ok(Err(obstacle)),
        };
        if let (Some(stored), Some(here)) = (other_times, &self.rules.times) {
            (self.context.warn)(Warning::Differs { here: here.clone(), stored });
        }
        Ok(Ok(start))
    }

    pub(super) async fn note_failed_attempts(&self, start: &Start, count: u32) {
        self.write_history_after_job("failed attempts", || {
            self.job.note_failed_attempts(&self.seen_status, start, count)
        })
        .await;
    }

    /// Records the tick after a success, unless `at_most_once` already has, and adds the end of the run to the history.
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
            if is_done { self.job.describe(self.tick, ended, took, failure.is_some()).await } else { Ok(()) }
        };
        self.write_history_after_job("details", note).await;
        Ok(())
    }

    /// Like `write_history`, with one extra attempt first. The connection may have died during the job, and the call
    /// that discovers this must not use up the time for retries.
    async fn write_history_after_job<F: Future<Output = Result<(), LockError>>>(
        &self,
        part: &str,
        mut write: impl FnMut() -> F,
    ) {
        match write().await {
            Ok(()) => {}
            Err(error) if error.is_retryable() => _ = self.write_history(part, write).await,
            Err(error) => self.warn_of_history(part, &error),
        }
    }

    pub(super) async fn write_history<T, F: Future<Output = Result<T, LockError>>>(
        &self,
        part: &str,
        write: impl FnMut() -> F,
    ) -> Option<T> {
        let written = RetryRule::fail_fast().for_outage(HISTORY_PATIENCE).repeat(write).await;
        written.map_err(|error| self.warn_of_history(part, &error)).ok()
    }

    fn warn_of_history(&self, part: &str, error: &LockError) {
        self.warn(format!("could not record the {part} of this run: {error}"));
    }
}
