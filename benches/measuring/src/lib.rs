//! How the benchmarks measure, and how they report. It is a package of its own, so that its tests need none of the peers.

// Only the benchmarks use these items.
#![allow(missing_docs, missing_debug_implementations)]

pub mod apart;
pub mod crew;
pub mod delay;
pub mod page;
pub mod record;
pub mod report;
pub mod room;
pub mod stats;
pub mod subject;
pub mod targets;
