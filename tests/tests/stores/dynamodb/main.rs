//! DynamoDB, through the real SDK, on an emulator.

mod checkup;
mod connecting;
mod faults;
mod identity;
mod input;
#[cfg(feature = "stress")]
mod long;
mod many;
mod processes;
mod requests;
mod shapes;
mod stale;
mod take_over;
mod thawing;
mod values;

use tasklock_tests::{servers::dynamodb::Emulator, shared_tests};

shared_tests!(Emulator {
    server: own,
    column: "DynamoDB",
    processes: true,
    ttl: true,
    permanent: true,
    queue: false,
    readers: true,
    jobs: true,
    remote: true,
    durable: false,
    steady_load: true,
});
