//! Processes that tests stop and kill by real signals. A [`Worker`] is a process that runs [`program`] and carries out commands.

mod account;
mod jobs;
mod journal;
pub(crate) mod nesting;
pub mod program;
mod store;
mod worker;

pub use self::{
    journal::Journal,
    store::{Store, Totals},
    worker::{Stray, Worker, signal},
};
