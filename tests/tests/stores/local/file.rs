//! The store `file:`.

mod conformance;
#[cfg(target_os = "linux")]
mod input;
#[cfg(target_os = "linux")]
mod lists;
#[cfg(target_os = "linux")]
mod loss;
#[cfg(target_os = "linux")]
mod modes;
#[cfg(target_os = "linux")]
mod permits;
#[cfg(target_os = "linux")]
mod processes;
#[cfg(target_os = "linux")]
mod values;

#[cfg(target_os = "linux")]
tasklock_tests::shared_tests!(tasklock_tests::local::Local<false> {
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
