//! The store `socket:`.

mod conformance;
mod leftovers;
mod processes;

use tasklock_tests::{local::Local, shared_tests};

shared_tests!(Local<true> {
    server: own,
    column: "socket",
    processes: true,
    ttl: false,
    permanent: false,
    queue: false,
    readers: true,
    jobs: true,
    remote: false,
    durable: false,
});
