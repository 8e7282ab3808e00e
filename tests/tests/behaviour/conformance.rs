//! The shared scenarios in memory, and the conformance suite on paused time.

use tasklock::{
    MemoryLock,
    testing::{Fault, Faulty},
};
use tasklock_tests::{
    local::Memory,
    servers::Server as _,
    shared::{
        progress,
        suites::{run_all, run_late, run_twice},
    },
    shared_tests,
};

shared_tests!(Memory {
    server: own,
    column: "memory",
    processes: false,
    ttl: true,
    permanent: true,
    queue: true,
    readers: true,
    jobs: true,
    remote: false,
    durable: false,
    long: true,
});

#[tokio::test(start_paused = true)]
async fn memory() {
    let store = MemoryLock::new();
    run_all(async || store.clone()).await;
    assert!(store.is_empty(), "the suite left {store:?}");
}

/// `Faulty` has no synchronous fast path, like a store behind a network.
#[tokio::test(start_paused = true)]
async fn memory_without_a_fast_path() {
    let store = MemoryLock::new();
    run_all(async || Faulty::new(store.clone()).0).await;
    assert!(store.is_empty(), "the suite left {store:?}");
}

#[tokio::test(start_paused = true)]
async fn memory_behind_delays() {
    for delayed in [Fault::DelayRequest, Fault::DelayReply] {
        let store = MemoryLock::new();
        run_late(delayed, async || store.clone()).await;
        assert!(store.is_empty(), "the suite left {store:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn memory_with_every_acquisition_sent_twice() {
    let store = MemoryLock::new();
    run_twice(Fault::Duplicate, async || store.clone()).await;
    assert!(store.is_empty(), "the suite left {store:?}");
}

#[tokio::test(start_paused = true)]
async fn every_waiter_starts_when_its_way_is_free() {
    progress::every_waiter_starts_when_its_way_is_free(&Memory::start().await).await;
}
