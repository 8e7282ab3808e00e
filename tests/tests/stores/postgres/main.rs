//! PostgreSQL.

mod batches;
mod check;
mod conformance;
mod connections;
mod deadlocks;
mod doctor;
mod failover;
mod faults;
mod groups;
mod growth;
mod joining;
mod keeping;
mod late;
mod late_writes;
mod migration;
mod notifications;
mod offline;
#[cfg(feature = "stress")]
mod partitions;
mod passwords;
mod pools;
mod processes;
mod progress;
mod psql;
mod quarantine;
mod reads;
mod round_trips;
mod server;
mod setup;
mod stalls;
mod standbys;
mod tickets;
mod writes;

use tasklock_tests::{servers::postgres::Postgres, shared_tests};

shared_tests!(Postgres {
    server: shared,
    column: "PostgreSQL",
    processes: true,
    ttl: true,
    permanent: true,
    queue: true,
    readers: true,
    jobs: true,
    remote: true,
    durable: true,
    steady_load: true,
});
