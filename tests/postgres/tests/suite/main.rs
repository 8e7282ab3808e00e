//! PostgreSQL, on servers that the tests start.

mod batches;
mod cancellation;
mod check;
mod conformance;
mod connections;
mod deadlocks;
mod doctor;
mod failover;
mod faults;
mod growth;
mod holding;
mod keeping;
mod late_writes;
mod migration;
mod notifications;
mod passwords;
mod pools;
mod processes;
mod psql;
mod server;
mod setup;
