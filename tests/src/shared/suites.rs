//! The two suites that tasklock publishes, and the capabilities that select the other scenarios.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use futures_util::future::LocalBoxFuture;
use tasklock::{
    Fencing, Reach,
    backend::{AsyncLock, Expiry},
    testing::{AnyLock, Fault, Faulty, Op, conformance},
};

use crate::{
    Scene,
    servers::{Records, Server},
};

/// The capabilities that scenarios need.
#[derive(PartialEq, Debug)]
pub struct Has {
    /// Processes exclude each other.
    pub processes: bool,
    /// The store ends a lease after its ttl.
    pub ttl: bool,
    /// Such a store also accepts `Ttl::Never`.
    pub permanent: bool,
    /// Such a store also has a wait queue, and counts the waiters.
    pub queue: bool,
    /// Readers can share a lock.
    pub readers: bool,
    /// The store keeps values, which jobs need.
    pub jobs: bool,
}

impl Has {
    /// What this backend declares.
    pub fn of(backend: &impl AsyncLock) -> Self {
        let capabilities = backend.capabilities();
        let ttl = capabilities.expiry == Expiry::Server;
        Has {
            processes: capabilities.reach > Reach::Process,
            ttl,
            permanent: ttl && capabilities.max_ttl.is_none(),
            queue: ttl && capabilities.fair,
            readers: capabilities.shared,
            jobs: backend.extensions().values.is_some(),
        }
    }
}

/// The store leaves out no scenario that it could run, and the matrix of features has its column.
pub async fn the_capabilities_are_documented_and_tested(server: &dyn Server, column: &str, tested: Has) {
    let backend = Scene::on(server).backend().await;
    assert_eq!(tested, Has::of(&backend), "the arguments of `shared_tests!`");
    let page = include_str!("../../../docs/stores.md");
    let table = page.lines().skip_while(|line| !line.starts_with("| feature |")).take_while(|line| !line.is_empty());
    let rows: Vec<Vec<&str>> = table.map(|line| line.trim_matches('|').split('|').map(str::trim).collect()).collect();
    let index = rows[0].iter().position(|header| *header == column).expect("a column for this store");
    let documented: Vec<_> = rows[2..].iter().map(|row| (row[0], row[index])).collect();
    assert_eq!(documented, declared(&backend), "the column {column} in docs/stores.md");
}

/// The suite for adapters.
pub async fn the_adapter_passes_its_suite(server: &impl Records) {
    tasklock_record::testing::run_all(async || server.client().await.store().clone()).await;
}

/// The suite for backends.
pub async fn the_suite_passes(server: &dyn Server) {
    let scene = Scene::on(server);
    run_all(async || scene.backend().await).await;
    server.assert_clean().await;
}

/// See [`run_late`]. Every second client has late requests, and the others have late replies.
pub async fn the_suite_passes_with_late_requests_and_replies(server: &dyn Server) {
    let (scene, delays) = (Scene::on(server), AtomicUsize::new(0));
    let delayed = |delay| match delays.fetch_add(1, Ordering::Relaxed) % 2 {
        0 => Fault::DelayRequest(delay),
        _ => Fault::DelayReply(delay),
    };
    run_late(delayed, async || scene.backend().await).await;
    server.assert_clean().await;
}

/// See [`run_twice`].
pub async fn the_suite_passes_with_repeated_requests(server: &dyn Server) {
    let scene = Scene::on(server);
    run_twice(server.twice(), async || scene.backend().await).await;
    server.assert_clean().await;
}

/// Runs the suite. It is large, so all tests use one compiled copy of it.
pub async fn run_all<B: AsyncLock>(make: impl AsyncFn() -> B) {
    let make = &make;
    run_erased(&|| Box::pin(async move { AnyLock::new(make().await) })).await;
}

fn run_erased<'a, 'b>(make: &'a dyn Fn() -> LocalBoxFuture<'b, AnyLock>) -> LocalBoxFuture<'a, ()> {
    Box::pin(conformance::run_all(async || make().await))
}

/// Runs the suite with a delay of 7 ms for each request or each reply.
pub async fn run_late<B: AsyncLock>(delayed: impl Fn(Duration) -> Fault, make: impl AsyncFn() -> B) {
    let make = async || {
        let (backend, faults) = Faulty::new(make().await);
        let fault = delayed(Duration::from_millis(7));
        let lock_calls = [Op::TryAcquire, Op::TryAcquireAll, Op::Renew, Op::Release, Op::Inspect];
        for op in lock_calls.into_iter().chain([Op::Value, Op::Change, Op::ChangePool]) {
            faults.always(op, fault);
        }
        backend
    };
    run_all(make).await;
}

/// Runs the suite with each acquisition and renewal sent twice.
pub async fn run_twice<B: AsyncLock>(twice: Fault, make: impl AsyncFn() -> B) {
    let make = async || {
        let (backend, faults) = Faulty::new(make().await);
        for op in [Op::TryAcquire, Op::TryAcquireAll, Op::Renew] {
            faults.always(op, twice);
        }
        backend
    };
    run_all(make).await;
}

fn declared(backend: &impl AsyncLock) -> [(&'static str, &'static str); 13] {
    let (capabilities, extensions) = (backend.capabilities(), backend.extensions());
    let yes = |supported| if supported { "yes" } else { "no" };
    let tokens = match capabilities.fencing {
        Fencing::Strong => "strong",
        Fencing::Weak => "weak",
        Fencing::None => "none",
    };
    let end = match capabilities.expiry {
        Expiry::Server => "ttl",
        Expiry::Process if capabilities.by_session => "connection",
        Expiry::Process => "process",
    };
    [
        ("fencing tokens", tokens),
        ("a lease ends with the", end),
        ("waiters are notified", yes(capabilities.notifies)),
        ("wait queue at the store", yes(capabilities.fair)),
        ("hand-off within a process", yes(capabilities.fair && capabilities.reserves_tokens)),
        ("`rw` and `shards`", yes(capabilities.shared)),
        ("`semaphore`", yes(capabilities.permits)),
        ("`pool`", yes(extensions.pools.is_some())),
        ("`value` and jobs", yes(extensions.values.is_some())),
        ("tickets", yes(extensions.transfer.is_some())),
        ("`list`", yes(extensions.list.is_some())),
        ("`break_lock`", yes(extensions.revoke.is_some())),
        ("`break_if_stale`", yes(capabilities.signs_of_life && extensions.revoke.is_some())),
    ]
}
