//! Checks your own store: several clients compete for locks, and a [`Report`] says whether two of them ever held one
//! lock.
//!
//! A server can answer each single request correctly, and still grant a lock twice when requests arrive together. Only
//! a race finds that. `tasklock doctor` runs this check, and it works with any backend, including your own.
//!
//! ```
//! # use tasklock_core as tasklock;
//! use std::time::Duration;
//! use tasklock::{Locker, MemoryLock, race::{Race, Verdict}};
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)] async fn main() -> Result<(), tasklock::LockError> {
//! # let store = MemoryLock::new();
//! # let connect = async || Locker::new(store.clone());
//! let clients = [connect().await?, connect().await?, connect().await?, connect().await?];
//! let race = Race::start(clients)?;
//! tokio::time::sleep(Duration::from_secs(2)).await;
//! let report = race.finish().await;
//! assert_eq!(report.verdict(), Verdict::NoViolation, "{report:#?}");
//! # Ok(()) }
//! ```
//!
//! A race can prove that a store is unsafe, but never that it is safe: [`Verdict::NoViolation`] covers only the calls
//! and faults of this run. All clients run in one process, so the check compares no clocks.
//!
//! The keys are fixed, and begin with `doctor-race-`. Repeated runs therefore leave no growing number of records, and
//! several runs can share a store. The clients need only the same permissions as a service that uses locks.

mod client;
mod contest;
mod latency;
mod referee;
mod report;
mod running;
mod scoreboard;
mod seat;

pub use self::{
    contest::Contest,
    latency::Latency,
    report::{Loss, Outage, Report, Score, Stall, Verdict, Violation, ViolationKind},
    running::Race,
};
