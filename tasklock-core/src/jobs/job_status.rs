//! [`JobStatus`] and its parts: what operators can read about a job.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use crate::model::holder::Owner;

/// All that the store knows about a job. Made by [`Job::status`](crate::locks::Job::status).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct JobStatus {
    /// The run for the latest tick that is done.
    pub last_run: Option<JobRun>,
    /// The run that is in progress. The run of a process that has died stays here until its lease expires.
    pub running: Option<JobStart>,
    /// The period of the run in progress, if its tick is a period.
    pub period: Option<Duration>,
    /// How many attempts of the run in progress have failed and are retried.
    pub failed_attempts: u32,
    /// The last run that has failed, even if later runs have succeeded.
    pub last_failure: Option<JobFailure>,
    /// Whether the most recently finished run failed. The repeat of an earlier tick does not end the failure of a later one.
    pub is_failing: bool,
    /// The cron schedule, if the job has one.
    pub schedule: Option<JobSchedule>,
    /// The present pause.
    pub pause: Option<JobPause>,
    /// The end of the last pause, by the operator's clock.
    pub unpaused: Option<SystemTime>,
    /// The latest runs, oldest first: ten, unless very long names leave no room.
    pub runs: Vec<PastRun>,
    /// For a job without a schedule whose ticks have come regularly: the longest usual time between two of them.
    pub usual_gap: Option<Duration>,
}

/// The present pause of a job. Made by [`Job::pause`](crate::locks::Job::pause).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct JobPause {
    /// The start of the pause, by the operator's clock.
    pub since: SystemTime,
    /// The name of the process that has paused the job last.
    pub by: String,
    /// The operator's note, up to 200 bytes.
    pub note: String,
}

/// One of the latest runs of a job.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PastRun {
    /// The moment at which the job was due.
    pub tick: SystemTime,
    /// The start, by the clock of its process.
    pub began: SystemTime,
    /// The time from the start to the end, if the run has reported its end.
    pub took: Option<Duration>,
    /// How the run has ended, or `None` while it is in progress.
    pub outcome: Option<Result<(), FailureCause>>,
    /// The name of the process, up to 64 bytes.
    pub owner_name: String,
}

/// The run of a job for its latest tick that is done.
///
/// Only the tick is known if the run was not stored, for example because the store failed at its end. This is
/// also so for an [`at_most_once`](crate::locks::OnceKey::at_most_once) job that has not ended.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct JobRun {
    /// The moment at which the job was due.
    pub tick: SystemTime,
    /// The end of the run, by the clock of its process.
    pub ended: Option<SystemTime>,
    /// The time from the start of the run to its end.
    pub took: Option<Duration>,
    /// The process that ran the job.
    pub owner: Option<Owner>,
    /// Whether the job failed. A failed tick counts as done only with
    /// [`at_most_once`](crate::locks::OnceKey::at_most_once).
    pub failed: bool,
}

/// The start of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct JobStart {
    /// The moment at which the job was due.
    pub tick: SystemTime,
    /// The start, by the clock of its process.
    pub began: SystemTime,
    /// The process that runs the job.
    pub owner: Owner,
}

/// A run that has failed. The error message is not stored, because it may contain secrets.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct JobFailure {
    /// When the run began, and in which process.
    pub start: JobStart,
    /// The end of the run, by the clock of its process, unless the run was interrupted, or ended by a stop signal for
    /// the CLI.
    pub ended: Option<SystemTime>,
    /// How the run has failed.
    pub cause: FailureCause,
    /// The number of consecutive failed runs, including this run. A run counts once, regardless of its `retries`.
    pub in_a_row: u32,
}

/// How a run has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FailureCause {
    /// The job returned an error.
    Error,
    /// The child process of the `tasklock` CLI exited with this status.
    Exit(u8),
    /// The job panicked.
    Panic,
    /// The job reached `max_hold`.
    MaxHold,
    /// The run has not reported its end: its process died, its lock was lost, or its future was dropped.
    Interrupted,
}

/// The cron schedule of a job.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct JobSchedule {
    /// The cron expression.
    pub expression: String,
    /// The name of the time zone, or `local` if the zone of the machine has no name.
    pub zone: String,
    /// When the first tick after the last run and outside all pauses is due, with the delay of `jitter`. If this time is
    /// long past, the job has missed a tick.
    ///
    /// `None` if that awaits the end of a pause, without the feature `cron`, or if this machine does not know the zone.
    pub next_due: Option<SystemTime>,
}

impl FailureCause {
    /// Returns `error`, `exit`, `panic`, `max_hold` or `interrupted`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            FailureCause::Error => "error",
            FailureCause::Exit(_) => "exit",
            FailureCause::Panic => "panic",
            FailureCause::MaxHold => "max_hold",
            FailureCause::Interrupted => "interrupted",
        }
    }
}

impl fmt::Display for FailureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FailureCause::Error => f.write_str("it returned an error"),
            FailureCause::Exit(status) => write!(f, "exit status {status}"),
            FailureCause::Panic => f.write_str("it panicked"),
            FailureCause::MaxHold => f.write_str("it reached its time limit"),
            FailureCause::Interrupted => f.write_str("its process ended, or lost the lock"),
        }
    }
}
