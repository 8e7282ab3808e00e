//! The store `file:`.

mod conformance;
mod input;
mod lists;
mod loss;
mod modes;
mod permits;
mod processes;
mod values;

use tasklock_tests::{local::Local, shared_tests};

shared_tests!(Local<false> {
    server: own,
    column: "file",
    processes: true,
    ttl: false,
    permanent: false,
    queue: false,
    readers: true,
    jobs: true,
    remote: false,
    durable: false,
});
