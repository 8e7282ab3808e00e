//! Very many leases, waiters and calls at once, and what is left of them.

mod quarantine;

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tasklock::{Guard, LockError, Locker, inspect::Stats, testing::until_quiet};
use tasklock_tests::{child::in_own_process, servers::RedisServer};
use tokio::{runtime::Builder, task::JoinSet, time::sleep};

use crate::MEMORY;

const LEASES: usize = 100_000;
const TASKS: usize = 64;
/// The default. All leases are due every 10 s, so a locker that renews fewer than 5,000 a second loses some of them.
const TTL: Duration = Duration::from_secs(30);
/// How much more memory may be in use after the second round: 42 bytes for each lease.
const GROWTH: usize = 4 * 1024 * 1024;

/// Many tasks acquire the leases, which are renewed and then released all at once. A second round leaves no more memory
/// in use than the first, and the server keeps only the fence and the mark.
#[test]
fn a_hundred_thousand_leases() {
    let runtime = || Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    in_own_process(|_| {}, || runtime().block_on(leases_leave_nothing()));
}

async fn leases_leave_nothing() {
    let server = RedisServer::start();
    let lock = tasklock::connector(&server.plain_url()).await.unwrap().ttl(TTL).build().unwrap();
    let mut left = Vec::new();
    for round in 0..2 {
        let guards = acquire_all(&lock).await;
        if round == 0 {
            // Each lease then lives on renewals alone.
            sleep(TTL + TTL / 3).await;
        }
        assert_eq!(guards.iter().filter(|guard| !guard.is_held()).count(), 0, "lost leases");
        drop(guards);
        until_quiet(&lock).await;
        assert_eq!(lock.stats(), Stats::default());
        assert_eq!(
            server.ask::<usize>(&["DBSIZE"]).await,
            2,
            "the fence and the mark of their prefix, and nothing else"
        );
        let memory = MEMORY.stats();
        left.push(memory.bytes_allocated - memory.bytes_deallocated);
    }
    assert!(left[1] < left[0] + GROWTH, "bytes in use after each round: {left:?}");
}

/// The tasks wait in the process's own queue. The server knows only one of them at a time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_waiters() {
    const WAITERS: usize = 10_000;
    let server = RedisServer::start();
    let lock = tasklock::connect(&server.plain_url()).await.unwrap();
    let held = lock.acquire("hot").await.unwrap();
    let (begun, mut tasks) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
    for _ in 0..WAITERS {
        let (lock, begun) = (lock.clone(), begun.clone());
        tasks.spawn(async move {
            begun.fetch_add(1, Ordering::Relaxed);
            lock.acquire("hot").await.unwrap().release().await.unwrap();
        });
    }
    while begun.load(Ordering::Relaxed) < WAITERS {
        tokio::task::yield_now().await;
    }
    drop(held);
    while let Some(done) = tasks.join_next().await {
        done.unwrap();
    }
    until_quiet(&lock).await;
    assert_eq!(lock.stats(), Stats::default());
    server.has_only_fences().await;
}

/// The runtime ends with 200,000 calls in progress. Dropping them neither panics nor blocks.
#[test]
fn a_runtime_can_end_with_many_calls_in_progress() {
    const CALLS: usize = 200_000;
    let server = RedisServer::start();
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let lock = runtime.block_on(tasklock::connect(&server.plain_url())).unwrap();
    server.pause();
    let begun = Arc::new(AtomicUsize::new(0));
    for n in 0..CALLS {
        let (lock, begun) = (lock.clone(), begun.clone());
        runtime.spawn(async move {
            begun.fetch_add(1, Ordering::Relaxed);
            lock.inspect(format!("call:{n}")).await
        });
    }
    while begun.load(Ordering::Relaxed) < CALLS {
        std::thread::yield_now();
    }
    drop(runtime);
    let another = Builder::new_current_thread().enable_all().build().unwrap();
    assert_matches!(another.block_on(lock.inspect("call:0")), Err(LockError::ShutDown));
    server.resume();
}

async fn acquire_all(lock: &Locker) -> Vec<Guard> {
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let lock = lock.clone();
        tasks.spawn(async move {
            let mut guards = Vec::new();
            for n in (task..LEASES).step_by(TASKS) {
                guards.push(lock.acquire(format!("lease:{n}")).await.unwrap());
            }
            guards
        });
    }
    let mut all = Vec::new();
    while let Some(guards) = tasks.join_next().await {
        all.extend(guards.unwrap());
    }
    all
}
