//! What in a job's status keeps a run from starting. The run reads that status anyway, so these checks cost no call.

use std::time::Duration;

use super::{MAX_REPEATS, Obstacle, Rules, Run};
use crate::{
    error::{BackendError, InvalidOption},
    jobs::status::Status,
    mutex::lock,
};

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

impl Run<'_> {
    pub(super) fn check_status(&self, status: &Status) -> Result<(), Obstacle> {
        self.rules.check_zone(status).map_err(Obstacle::Zone)?;
        let interruptions = status.interruptions_of_unfinished(self.tick);
        if let Some(count) = interruptions.filter(|count| self.context.resumes && *count > MAX_REPEATS) {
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
        let whole = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(doublings)).min(LONGEST_PAUSE);
        // Whole seconds, so that a test on paused time takes the same steps in each run.
        let age = Duration::from_secs(self.clock().saturating_sub(failure.ended?) / 1_000);
        let pause = whole.saturating_sub(age).min(self.wait_left().unwrap_or(whole));
        // Pause only once for each failure, because it stays fresh for long if this process's clock is behind.
        let is_due = !pause.is_zero() && *lock(&self.paused_after) != Some(run);
        is_due.then_some(Obstacle::FreshFailure { run, pause })
    }
}

impl Rules {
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
