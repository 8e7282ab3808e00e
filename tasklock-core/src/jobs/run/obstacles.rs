//! What in a job's status keeps a run from starting. The run reads that status anyway, so these checks cost no call.

use std::time::Duration;

use tokio::time::Instant;

use super::{Obstacle, Rules, Run, may_resume};
use crate::{
    error::{backend_error::BackendError, lock_error::InvalidOption},
    jobs::{status::Status, warning::Warning},
    runtime::mutex::lock,
};

const FIRST_BACKOFF: Duration = Duration::from_secs(1);
const LONGEST_BACKOFF: Duration = Duration::from_secs(60);
/// A call begins no backoff this long after its first one. Otherwise, the calls of a job that keeps failing would pile up.
const BACKOFF_LIMIT: Duration = Duration::from_secs(180);

impl Run<'_> {
    pub(super) fn check_status(&self, status: &Status) -> Result<(), Obstacle> {
        self.rules.check_zone(status).map_err(Obstacle::Zone)?;
        let interruptions = status.interruptions_of_unfinished(self.tick);
        let has_begun = interruptions.is_some() || status.failure_of(self.tick).is_some();
        if !has_begun && (self.context.is_too_late)() {
            return Err(Obstacle::TooLate);
        }
        if let Some(count) = interruptions.filter(|count| self.context.resumes && !may_resume(*count)) {
            let text =
                format!("{count} runs were interrupted, so the job may be what ends its process: check the logs");
            return Err(Obstacle::Interruptions(BackendError::abandoned(text).into()));
        }
        self.fresh_failure(status).map_or(Ok(()), Err)
    }

    fn fresh_failure(&self, status: &Status) -> Option<Obstacle> {
        let failure = status.failure_of(self.tick)?;
        let run = failure.start.run;
        let doublings = failure.of_tick().ended.saturating_sub(1);
        let whole = FIRST_BACKOFF.saturating_mul(2_u32.saturating_pow(doublings)).min(LONGEST_BACKOFF);
        // Whole seconds, so that a test on paused time takes the same steps in each run.
        let age = Duration::from_secs(self.clock().saturating_sub(failure.ended?) / 1_000);
        let backoff = whole.saturating_sub(age).min(self.wait_left().unwrap_or(whole));
        let ends = self.clock().saturating_add((backoff + FIRST_BACKOFF).as_millis() as u64);
        // The next tick must not overtake this one.
        let is_in_time = self.rules.tick_after(self.tick).is_none_or(|next| ends < next);
        // Back off only once for each failure, because it stays fresh for long if this process's clock is behind.
        let may_back_off = |(after, first): (u64, Instant)| after != run && first.elapsed() < BACKOFF_LIMIT;
        let is_due = !backoff.is_zero() && is_in_time && lock(&self.backed_off).is_none_or(may_back_off);
        is_due.then_some(Obstacle::FreshFailure { run, backoff })
    }
}

impl Rules {
    /// Returns the warning for a stored schedule that differs from this one.
    pub(in crate::jobs) fn mismatch(&self, status: &Status) -> Option<Warning> {
        let here = self.times.as_ref()?;
        Some(Warning::Differs { here: here.clone(), stored: status.other_times(here)?.clone() })
    }

    fn tick_after(&self, tick: u64) -> Option<u64> {
        #[cfg(feature = "cron")]
        if let Some(cron) = &self.cron {
            use crate::jobs::tick::{number_of, time_of};
            return number_of(cron.next_after(time_of(tick))?).ok();
        }
        tick.checked_add(self.period?.as_millis().try_into().ok()?)
    }

    /// Fails if this machine's own zone would give the job other ticks than it has at the store.
    #[cfg_attr(not(feature = "cron"), allow(unused_variables, clippy::unused_self, clippy::unnecessary_wraps))]
    pub(in crate::jobs) fn check_zone(&self, status: &Status) -> Result<(), InvalidOption> {
        #[cfg(feature = "cron")]
        if let (Some(cron), Some((stored, _))) = (&self.cron, &status.times) {
            return cron.check_zone(stored);
        }
        Ok(())
    }
}
