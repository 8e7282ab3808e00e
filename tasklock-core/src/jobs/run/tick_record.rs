//! Reads and writes the record of ticks, and reads the pauses. These decide whether the job runs.

use std::{sync::atomic::Ordering, time::Duration};

use futures_util::future::try_join;
use tokio::time::Instant;

use super::{Ending, Once, Run, Trigger, Undone};
use crate::{
    error::{
        backend_error::BackendError,
        lock_error::{InvalidOption, LockError},
    },
    jobs::{
        pause_record::PauseRecord,
        retry_rule::{REJECTION_TIMEOUT, RetryRule},
        tick::{time_of, utc},
        ticks::{Known, Purpose, REMEMBERED, Ticks, Write},
        warning::Warning,
    },
};

/// How long an outage must last before the run warns. Without this delay, cron would send a mail for each restart of
/// the store.
const OUTAGE_WARNING_DELAY: Duration = Duration::from_secs(5);

impl Run<'_> {
    pub(super) async fn read_or_create(&self, claim: Write) -> Result<(Ticks, PauseRecord), LockError> {
        let warn = |text| self.warn(text);
        let patience = self.lock.wanted()?.1.patience;
        let outage = if claim == Write::InDoubt { self.context.record_timeout } else { patience };
        let read = || try_join(self.job.ticks(), self.job.pauses());
        let (ticks, pauses) = RetryRule::after_success(&warn).for_outage(outage).repeat(read).await?;
        if ticks.exist() {
            return Ok((ticks, pauses));
        }
        // At startup, give up sooner: a quota may permanently forbid a new record, and each waiting machine would retry
        // in turn.
        let timeout = if self.context.has_worked { REJECTION_TIMEOUT } else { patience.min(REJECTION_TIMEOUT) };
        let record = self.job.record()?;
        let retries = RetryRule::after_success(&warn).for_rejection(timeout).for_outage(patience);
        Ok((retries.repeat(|| record.create()).await?, pauses))
    }

    /// Reads the pause once, where no new run depends on the answer. A failed read counts as no pause.
    pub(super) async fn is_paused(&self) -> bool {
        self.job.pauses().await.is_ok_and(|pauses| pauses.present().is_some())
    }

    pub(super) fn ending_in_pause<T, E>(&self, claim: Write) -> Ending<T, E> {
        match claim {
            Write::NotSent => Ok(Once::Paused),
            Write::InDoubt => Err(self.undone(BackendError::abandoned("the job is paused".to_owned()).into(), claim)),
        }
    }

    /// Records the tick, with retries. `write` shows whether a write may have taken effect, even if this future is
    /// dropped.
    pub(super) async fn add_tick(&self, write: &mut Write) -> Result<Known, LockError> {
        let warn = |text| self.warn(text);
        let record = self.job.record()?;
        let mut retries = RetryRule::after_success(&warn).for_outage(self.context.record_timeout);
        let purpose = if self.rules.at_most_once { Purpose::Claim } else { Purpose::Conclusion };
        let since = Instant::now();
        loop {
            match record.add(self.tick, self.id, self.trusted_now(), purpose, &self.seen_ticks, write).await {
                Ok(known) => return Ok(known),
                Err(error) => {
                    self.warn_of_outage(&error, since);
                    retries.back_off_or_fail(error).await?;
                }
            }
        }
    }

    /// Warns once of a long outage, because a run may keep trying to record its tick for as long as the outage lasts.
    pub(super) fn warn_of_outage(&self, error: &LockError, since: Instant) {
        let is_outage = matches!(error, LockError::Backend(error) if error.is_retryable() && !error.is_overload());
        let is_long_outage = is_outage && since.elapsed() >= OUTAGE_WARNING_DELAY;
        if is_long_outage && !self.has_warned_of_outage.swap(true, Ordering::Relaxed) {
            let tick = utc(time_of(self.tick));
            self.warn(format!("the store has not confirmed the tick {tick} yet, and tasklock keeps trying: {error}"));
        }
    }

    pub(super) fn know(&self, ticks: &Ticks) -> Known {
        ticks.know(self.tick, self.trusted_now())
    }

    pub(super) fn ending_if_done<T, E>(&self, ticks: &Ticks) -> Option<Ending<T, E>> {
        let known = self.know(ticks);
        (known != Known::Missing).then(|| self.ending_of(known))
    }

    /// Returns the outcome for a tick that counts as done, although this run has not recorded it. The job must not run.
    pub(super) fn ending_of<T, E>(&self, known: Known) -> Ending<T, E> {
        let tick = time_of(self.tick);
        let problem = match known {
            Known::Overtaken if self.context.trigger == Trigger::Repeat => {
                "it counts as done: start the program with `tasklock run` and the job's key instead, and set TASKLOCK_TICK if the \
                 program reads it"
            }
            Known::Overtaken if self.rules.at_most_once => {
                "`at_most_once` cannot tell whether it has run: correct the clocks, and forget the job if the remembered ticks are \
                 in the future"
            }
            Known::Overtaken => {
                (self.context.warn)(Warning::Overtaken(tick));
                return Ok(Once::Done);
            }
            Known::Done(_) | Known::Missing => return Ok(Once::Done),
        };
        let limit = format!("it is earlier than all {REMEMBERED} ticks that the store remembers, so {problem}");
        Err(Undone::Skipped(InvalidOption::new("tick", format_args!("{}", utc(tick)), limit).into()))
    }

    pub(super) fn undone<E>(&self, error: LockError, claim: Write) -> Undone<E> {
        if claim == Write::NotSent {
            return error.into();
        }
        debug_assert!(self.rules.at_most_once, "only a claim can be in doubt before the job");
        Undone::Skipped(LockError::Backend(BackendError::abandoned(format!(
            "the job has not run, but its tick {} may be recorded as done: forget that tick to run it ({error})",
            utc(time_of(self.tick))
        ))))
    }
}
