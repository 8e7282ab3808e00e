//! [`Conflicts`]: the pauses between the writes of one step, and the end of them.

use std::time::Duration;

use tasklock_core::backend::{BackendError, Mono, StepResult};

use crate::record::Record;

const LONGEST_PAUSE: Duration = Duration::from_millis(250);
/// S3 may refuse two overlapping writes and apply neither, but not this often in a row.
const MOST_GROUNDLESS: u32 = 8;
/// Core ends a call after as little as 5 s, and would say that the store has not answered.
const LONGEST_CONTEST: Duration = Duration::from_secs(4);

pub(super) struct Conflicts {
    began: Mono,
    count: u32,
    /// The conflicts in a row after which the record was unchanged.
    groundless: u32,
    /// The base of the refused write, until the next base is known. The inner `None` is a missing record.
    refused: Option<Option<Record>>,
}

impl Conflicts {
    pub(super) fn new(now: Mono) -> Self {
        Conflicts { began: now, count: 0, groundless: 0, refused: None }
    }

    /// Notes that the store has refused a write on this base.
    pub(super) fn note(&mut self, base: Option<Record>) {
        (self.count, self.refused) = (self.count + 1, Some(base));
    }

    /// Fails if a write on this base is not worth its request. A renewal contests the record as long as its caller waits.
    pub(super) fn check(&mut self, base: Option<&Record>, is_renewal: bool, now: Mono) -> StepResult<()> {
        let Some(refused) = self.refused.take() else { return Ok(()) };
        self.groundless = if refused.as_ref() == base { self.groundless + 1 } else { 0 };
        if self.groundless >= MOST_GROUNDLESS {
            return Err(groundless());
        }
        if !is_renewal && self.count >= MOST_GROUNDLESS && now.since(self.began) >= LONGEST_CONTEST {
            return Err(BackendError::transient(format!(
                "the store answers, but other processes have changed the lock's record before each of {} writes: use fewer \
                 processes for one key, or set `queue=off`",
                self.count
            )));
        }
        Ok(())
    }

    pub(super) fn are_groundless(&self) -> bool {
        self.groundless > 0
    }

    /// Returns a random pause, which grows with the conflicts and with the time of a write.
    pub(super) fn pause(&self, round_trip: Duration) -> Duration {
        (round_trip * (1 << self.count.min(8))).min(LONGEST_PAUSE).mul_f64(fastrand::f64())
    }
}

pub(super) fn groundless() -> BackendError {
    BackendError::fatal(
        "the store rejects conditional writes although their condition holds: remove a cache or a proxy that changes versions \
         (ETags), upgrade the server, or choose another store",
    )
}
