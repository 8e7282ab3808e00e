//! [`ScheduleEvent`]: what has happened to a schedule.

use std::{fmt, time::SystemTime};

use super::{tick::utc, warning::Warning};
use crate::{error::lock_error::LockError, runtime::escape::Escaped};

/// What has happened to a schedule in this process: see [`Schedule::on_event`](crate::locks::Schedule::on_event).
///
/// Needs the feature `cron`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum ScheduleEvent {
    /// This process waits for the time of this tick.
    Next(SystemTime),
    /// This process has run the job for this tick.
    Ran(SystemTime),
    /// The tick was already done, so this process did not run the job.
    Done(SystemTime),
    /// The job is paused, or this tick was due in a pause. This process continues with the next tick.
    Paused(SystemTime),
    /// The job returned an error, panicked, reached its time limit, was stopped, or was interrupted too often. This
    /// process continues with the next tick.
    #[non_exhaustive]
    Failed {
        /// The tick of the run.
        tick: SystemTime,
        /// The message of the error.
        error: String,
    },
    /// The store failed, or the lock was lost. This process tries the tick again, unless it is stopping, the job is
    /// paused, or the tick has become too late.
    #[non_exhaustive]
    Interrupted {
        /// The tick that is not known to be done.
        tick: SystemTime,
        /// The cause.
        error: LockError,
    },
    /// This process leaves out some ticks.
    #[non_exhaustive]
    LeftOut {
        /// The first tick that is left out.
        first: SystemTime,
        /// The last tick that is left out.
        last: SystemTime,
        /// Why they are left out.
        cause: LeftOutCause,
    },
    /// A tick is due, but the job for an earlier tick has not ended, here or in another instance. Reported at most once
    /// a minute.
    #[non_exhaustive]
    Overdue {
        /// The tick that cannot begin.
        tick: SystemTime,
        /// The tick whose job has not ended.
        behind: SystemTime,
    },
    /// The schedule continues, but something needs attention: a wrong clock, a mismatched time zone, a retry, or a
    /// rejected store call.
    #[non_exhaustive]
    Warning {
        /// What has happened, and what to do.
        text: String,
    },
}

/// Why a schedule leaves out ticks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum LeftOutCause {
    /// They are later than [`max_delay`](crate::locks::Schedule::max_delay) allows.
    TooLate,
    /// No instance had begun them when this process started.
    BeforeStart,
}

impl ScheduleEvent {
    /// Returns whether an operator should know of this event.
    #[must_use]
    pub fn is_problem(&self) -> bool {
        !matches!(self, Self::Next(_) | Self::Ran(_) | Self::Done(_) | Self::Paused(_))
    }
}

/// For logs. Ticks are in UTC.
impl fmt::Display for ScheduleEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ScheduleEvent::Next(tick) => write!(f, "the next tick is {}", utc(*tick)),
            ScheduleEvent::Ran(tick) => write!(f, "ran the job for {}", utc(*tick)),
            ScheduleEvent::Done(tick) => write!(f, "the job for {} is already done", utc(*tick)),
            ScheduleEvent::Paused(tick) => write!(f, "skipping the tick {}, because of a pause", utc(*tick)),
            ScheduleEvent::Failed { tick, error } => write!(f, "the job for {} failed: {}", utc(*tick), Escaped(error)),
            ScheduleEvent::Interrupted { tick, error } => {
                write!(f, "could not complete the tick {}: {}", utc(*tick), Escaped(error))
            }
            ScheduleEvent::LeftOut { first, last, cause } => {
                let cause = match cause {
                    LeftOutCause::TooLate => "they are too late",
                    LeftOutCause::BeforeStart => "no instance had begun them when this one started",
                };
                write!(f, "skipping the ticks from {} to {}, because {cause}", utc(*first), utc(*last))
            }
            ScheduleEvent::Overdue { tick, behind } => Warning::Overdue { tick: *tick, behind: *behind }.fmt(f),
            ScheduleEvent::Warning { text } => Escaped(text).fmt(f),
        }
    }
}

impl From<Warning> for ScheduleEvent {
    fn from(warning: Warning) -> Self {
        match warning {
            Warning::Overdue { tick, behind } => ScheduleEvent::Overdue { tick, behind },
            other => ScheduleEvent::Warning { text: other.to_string() },
        }
    }
}
