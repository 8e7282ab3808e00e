//! Processes that tests stop and kill by real signals. A [`Worker`] is a process that runs [`program`] and carries out commands.

mod account;
pub mod contender;
#[cfg(target_os = "linux")]
mod copies;
mod jobs;
mod journal;
pub(crate) mod nesting;
pub mod program;
#[cfg(target_os = "linux")]
mod signals;
#[cfg(target_os = "linux")]
mod store;
#[cfg_attr(not(target_os = "linux"), path = "without_system.rs")]
mod system;
mod worker;

pub use self::{
    journal::{Journal, Line, REPEATED_TICK, TWO_HOLDERS, Violation, now},
    worker::Worker,
};
#[cfg(target_os = "linux")]
pub use self::{
    signals::{Stray, signal},
    store::{Store, Totals},
};
