//! PostgreSQL, on servers that the tests start.

mod cancellation;
mod check;
mod conformance;
mod deadlocks;
mod faults;
mod growth;
mod holding;
mod migration;
mod pools;
mod processes;
mod server;
mod setup;
