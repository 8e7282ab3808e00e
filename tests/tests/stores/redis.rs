//! Redis: one server, or a master with sentinels.

mod admin;
mod calls;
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
mod load;
mod logins;
mod long;
mod modes;
mod narrow;
mod offline;
mod outage;
mod partitions;
mod pools;
mod quarantine;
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
mod waiting;

use tasklock_tests::{servers::RedisServer, shared_tests};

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
