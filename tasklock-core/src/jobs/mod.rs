//! Jobs that run once, schedules and leaders. They are built on locks and values, and users find them in `locks`.

#[cfg(feature = "cron")]
pub(crate) mod cron;
mod events;
pub(crate) mod job;
mod job_index;
pub(crate) mod leader;
pub(crate) mod once;
#[cfg(feature = "cron")]
pub(crate) mod schedule;
mod ticks;
