//! [`Warning`]: what an operator should know about a job.

use std::{fmt, ops::RangeInclusive, time::SystemTime};

use super::{
    job_status::JobPause,
    status::Times,
    tick::{time_of, utc},
    ticks::REMEMBERED,
};

pub(super) enum Warning {
    /// The range of ticks that ran before they were due.
    Early(RangeInclusive<u64>),
    Overtaken(SystemTime),
    Differs {
        here: Times,
        stored: Times,
    },
    /// A tick cannot begin, because an earlier one has not ended.
    Overdue {
        tick: SystemTime,
        behind: SystemTime,
    },
    /// A starting schedule finds its job paused.
    #[cfg_attr(not(feature = "cron"), allow(dead_code))]
    Paused(JobPause),
    Other(String),
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Warning::Early(ticks) if ticks.start() == ticks.end() => write!(
                f,
                "the tick {} ran before it was due, and will not run again: correct the clocks, then forget this tick",
                utc(time_of(*ticks.start())),
            ),
            Warning::Early(ticks) => write!(
                f,
                "ticks from {} to {} ran before they were due, and will not run again: correct the clocks, then forget these ticks \
                 or the job",
                utc(time_of(*ticks.start())),
                utc(time_of(*ticks.end())),
            ),
            Warning::Overtaken(tick) => write!(
                f,
                "the tick {} counts as done, although it may never have run: {REMEMBERED} later ticks are done, so this process \
                 is far behind, or its clock is",
                utc(*tick),
            ),
            Warning::Differs { here, stored } => write!(
                f,
                "this process has {here}, but the store has {stored} for this job: unless you are changing it, give all instances \
                 the same expression and zone"
            ),
            Warning::Overdue { tick, behind } => {
                write!(f, "the tick {} is overdue, because the tick {} is not done", utc(*tick), utc(*behind))
            }
            Warning::Paused(JobPause { since, by, note }) => {
                write!(f, "the job is paused since {} by {by}, with the note {note:?}", utc(*since))
            }
            Warning::Other(text) => f.write_str(text),
        }
    }
}
