//! Redis: one server, a master with sentinels, a [`cluster`] and a [`quorum`].

mod admin;
mod calls;
mod cluster;
mod conformance;
mod crowds;
mod deadlocks;
mod distance;
mod ended_waits;
mod exits;
mod faults;
mod format;
mod full;
mod handoff;
mod input;
mod late;
mod late_notifications;
#[cfg(feature = "stress")]
mod load;
mod logins;
#[cfg(feature = "stress")]
mod long;
mod modes;
mod narrow;
mod offline;
mod outage;
#[cfg(feature = "stress")]
mod partitions;
mod pools;
mod quarantine;
mod quorum;
mod releases;
mod replicas;
mod restricted;
mod revocation;
mod runtime_ends;
mod script_batches;
mod scripts;
mod sentinel;
mod sets;
mod slow_sentinels;
mod tls;
mod tls_certificates;
mod waiting;

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use tasklock_tests::{servers::RedisServer, shared_tests};

/// Counts allocations, and the memory in use.
#[global_allocator]
static MEMORY: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

shared_tests!(RedisServer {
    server: own,
    column: "Redis",
    processes: true,
    ttl: true,
    permanent: true,
    queue: true,
    readers: true,
    jobs: true,
    remote: true,
    durable: false,
    long: true,
    steady_load: true,
});
