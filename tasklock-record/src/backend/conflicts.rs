//! [`Conflicts`]: the backoff between the conflicting writes of one step, and when to give up.

use std::time::Duration;

use tasklock_core::backend::{BackendError, Mono, StepResult};

use crate::record::Record;

const MAX_BACKOFF: Duration = Duration::from_millis(250);
/// The number of consecutive conflicts on an unchanged record after which a step fails. S3 may reject two overlapping
/// writes and apply neither, but not this often in a row.
const MAX_SPURIOUS_CONFLICTS: u32 = 8;
/// How long a step other than a renewal retries under contention. Core times a call out after as little as 5 s, and
/// would then report that the store has not answered.
const CONTENTION_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) struct Conflicts {
    began: Mono,
    count: u32,
    /// The conflicts in a row after which the record was unchanged.
    spurious: u32,
    /// The record that the rejected write was based on, kept until the next `check`. `Some(None)` is a missing record.
    refused: Option<Option<Record>>,
}

impl Conflicts {
    pub(super) fn new(now: Mono) -> Self {
        Conflicts { began: now, count: 0, spurious: 0, refused: None }
    }

    /// Notes that the store has refused a write on this base.
    pub(super) fn note(&mut self, base: Option<Record>) {
        (self.count, self.refused) = (self.count + 1, Some(base));
    }

    /// Returns an error if the step should give up instead of writing again on top of `base`. Under contention, a
    /// renewal keeps retrying as long as its caller waits.
    pub(super) fn check(&mut self, base: Option<&Record>, is_renewal: bool, now: Mono) -> StepResult<()> {
        let Some(refused) = self.refused.take() else { return Ok(()) };
        self.spurious = if refused.as_ref() == base { self.spurious + 1 } else { 0 };
        if self.spurious >= MAX_SPURIOUS_CONFLICTS {
            return Err(spurious_conflict_error());
        }
        if !is_renewal && self.count >= MAX_SPURIOUS_CONFLICTS && now.since(self.began) >= CONTENTION_TIMEOUT {
            return Err(BackendError::transient(format!(
                "the store answers, but other processes have changed the lock's record before each of {} writes: use fewer \
                 processes for one key, or set `queue=off`",
                self.count
            )));
        }
        Ok(())
    }

    pub(super) fn are_spurious(&self) -> bool {
        self.spurious > 0
    }

    /// Returns a random backoff, which grows with the conflicts and with the time of a write.
    pub(super) fn backoff(&self, round_trip: Duration) -> Duration {
        (round_trip * (1 << self.count.min(8))).min(MAX_BACKOFF).mul_f64(fastrand::f64())
    }
}

pub(super) fn spurious_conflict_error() -> BackendError {
    BackendError::fatal(
        "the store rejects conditional writes although their condition holds: remove a cache or a proxy that changes versions \
         (ETags), upgrade the server, or choose another store",
    )
}
