//! Processes that tests stop and kill by real signals. A [`Worker`] is a process that runs [`program`] and carries out commands.

mod account;
pub mod contender;
mod copies;
mod jobs;
mod journal;
pub(crate) mod nesting;
pub mod program;
mod store;
mod worker;

pub use self::{
    journal::{Journal, Line, TWO_HOLDERS, Violation, now},
    store::{Store, Totals},
    worker::{Stray, Worker, signal},
};
