//! Jobs that run once, and schedules. They are built on locks and values, and users find them in `locks`.
//!
//! | file | content |
//! |---|---|
//! | `once`, `schedule` | what users call, with its options |
//! | `follower` | runs the ticks of a schedule in order |
//! | `run` | one call of a job for one tick: lock, check, run, record |
//! | `attempts` | calls the user's job, and retries it after a failure |
//! | `retry_rule` | whether a call is retried after an outage or a permanent error |
//! | `job`, `job_status` | reads and changes the stored values, and what users see of them |
//! | `timetable` | which tick of the stored schedule is open, and which runs may replace that schedule |
//! | `operator`, `ended_pause` | how operators pause a job, and which ticks a pause has skipped |
//! | `fields` | the lines of the status and of the pauses |
//! | `tick`, `cron`, `expression` | when a job is due |
//!
//! The store has these values, and the code calls each by one name:
//!
//! | value | file | content |
//! |---|---|---|
//! | the ticks | `ticks` | the ticks that are done; no other value decides that |
//! | the status | `status`, `past_runs` | the run in progress, the last failure, the schedule, and the ten *past runs* |
//! | the last run | `last_run` | the end, duration and process of the run for the latest done tick |
//! | the pauses | `pause_record` | the present pause, and earlier ones |
//! | the index | `job_index` | the names of all jobs |
//!
//! Any call to the store may be lost, repeated or late. `tests/tests/behaviour/sweep` tries each fault at each call.

pub(crate) mod attempts;
#[cfg(feature = "cron")]
pub(crate) mod cron;
#[cfg(feature = "cron")]
pub(crate) mod ended_pause;
pub(crate) mod events;
#[cfg(feature = "cron")]
mod expression;
mod fields;
#[cfg(feature = "cron")]
mod follower;
pub(crate) mod job;
mod job_index;
pub(crate) mod job_status;
mod last_run;
mod last_seen;
pub(crate) mod no_result;
pub(crate) mod once;
pub(crate) mod operator;
mod past_runs;
mod pause_record;
pub(crate) mod retry_rule;
pub(crate) mod run;
#[cfg(feature = "cron")]
pub(crate) mod schedule;
#[cfg(feature = "cron")]
pub(crate) mod schedule_event;
pub(crate) mod status;
pub(crate) mod tick;
pub(crate) mod ticks;
mod timetable;
mod warning;
