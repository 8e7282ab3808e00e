//! How an acquisition or a job has ended, for observers.

use crate::error::lock_error::LockError;

/// How an acquisition has ended: see [`Observed::AcquireEnded`](crate::Observed::AcquireEnded).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum AcquireOutcome {
    /// The caller has its guard.
    Acquired,
    /// The lock was held, and the call did not wait.
    Held,
    /// The lock was not free within `wait`.
    Timeout,
    /// The store failed.
    Backend,
    /// The future was dropped.
    Cancelled,
    /// The locker was shut down.
    ShutDown,
    /// One of several keys was lost while the call waited for another one.
    Lost,
    /// Another error, such as [`LockError::WouldDeadlock`].
    Other,
    /// The call was chosen to end a deadlock: [`LockError::Deadlock`].
    Deadlock,
}

impl AcquireOutcome {
    /// Returns the attribute `error.type` of metrics and spans, such as `timeout`. Returns `None` after a success.
    #[must_use]
    pub fn error_type(self) -> Option<&'static str> {
        Some(match self {
            AcquireOutcome::Acquired => return None,
            AcquireOutcome::Held => "held",
            AcquireOutcome::Timeout => "timeout",
            AcquireOutcome::Backend => "backend",
            AcquireOutcome::Cancelled => "cancelled",
            AcquireOutcome::ShutDown => "shut_down",
            AcquireOutcome::Lost => "lost",
            AcquireOutcome::Other => "other",
            AcquireOutcome::Deadlock => "deadlock",
        })
    }

    pub(super) fn of(error: &LockError) -> Self {
        match error {
            LockError::Held { .. } => AcquireOutcome::Held,
            LockError::Timeout { .. } => AcquireOutcome::Timeout,
            LockError::Backend(_) => AcquireOutcome::Backend,
            LockError::ShutDown => AcquireOutcome::ShutDown,
            LockError::Lost { .. } => AcquireOutcome::Lost,
            LockError::Deadlock { .. } => AcquireOutcome::Deadlock,
            _ => AcquireOutcome::Other,
        }
    }
}

/// How a call of a job has ended: see [`Observed::JobEnded`](crate::Observed::JobEnded).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum JobOutcome {
    /// This call ran the job.
    Ran,
    /// The job was done for this tick before.
    Done,
    /// Another process runs the job, and the call did not wait for its end.
    Running,
    /// The job returned an error or panicked, its lock was lost, or the store failed.
    Failed,
    /// The future was dropped, or the schedule was stopped while the call waited.
    Cancelled,
    /// The job is paused, or its tick was due in a pause.
    Paused,
}

impl JobOutcome {
    /// Returns the attribute `outcome` of metrics, such as `ran`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            JobOutcome::Ran => "ran",
            JobOutcome::Done => "done",
            JobOutcome::Running => "running",
            JobOutcome::Failed => "failed",
            JobOutcome::Cancelled => "cancelled",
            JobOutcome::Paused => "paused",
        }
    }
}
