//! The store `socket:`.

mod conformance;
#[cfg(target_os = "linux")]
mod leftovers;
#[cfg(target_os = "linux")]
mod processes;

#[cfg(target_os = "linux")]
tasklock_tests::shared_tests!(tasklock_tests::local::Local<true> {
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
