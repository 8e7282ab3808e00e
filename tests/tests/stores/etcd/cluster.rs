//! A cluster of three members, of which one fails.

use std::time::Duration;

use tasklock::{
    Guard, LockError, Locker,
    record::{Record, RecordStore as _},
};
use tasklock_tests::{
    eventually,
    servers::{Durable as _, Server as _, etcd::Cluster},
    soon,
};
use tokio::time::{sleep, timeout};

use super::{store, write};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_and_a_waiter_outlast_a_killed_leader() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader();
    outlast(&cluster, leader, async || cluster.members[leader].kill()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_and_a_waiter_outlast_a_silent_leader() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader();
    let hasty = store(&cluster.url_from(leader)).await;
    outlast(&cluster, leader, async || {
        cluster.members[leader].process.pause();
        // Each of these requests is dropped before it counts as slow.
        let read = async || timeout(Duration::from_millis(400), hasty.read("job")).await.is_ok_and(|read| read.is_ok());
        eventually("dropped requests lead to another member", read).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_and_a_waiter_outlast_a_leader_that_is_cut_off() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader();
    let alone = store(&cluster.members[leader].plain_url()).await;
    let version = write(&alone, "watched", None).await;
    outlast(&cluster, leader, async || {
        cluster.cut_off(Some(leader));
        // The watch may fail as it starts, or end later.
        let _ = soon("the watch ends", alone.watch("watched", &version, &|_| {})).await;
        let error = alone.read("watched").await.expect_err("a stale read");
        assert!(error.is_retryable(), "{error}");
        let is_refused = async || {
            alone.create(&Record::new("other")).await.is_err_and(|error| error.to_string().contains("has no leader"))
        };
        eventually("the error names the cause", is_refused).await;
    })
    .await;
    cluster.cut_off(None);
    eventually("the member serves again", async || alone.read("watched").await.is_ok()).await;
}

/// Holder and waiter begin on the member that then fails. A client that connects later has it as its first address.
async fn outlast(cluster: &Cluster, member: usize, fail: impl AsyncFnOnce()) {
    let url = format!("{}?ttl=2m", cluster.url_from(member));
    let connect = async || repeated("a connection", async || tasklock::connect(&url).await).await;
    let (here, there) = (connect().await, connect().await);
    let guard = acquire(here.clone()).await;
    let waiter = tokio::spawn(acquire(there));
    eventually("the waiter is in the queue", async || {
        here.inspect("job").await.is_ok_and(|state| state.waiters == Some(1))
    })
    .await;

    fail().await;

    repeated("a renewal", async || guard.extend(Duration::from_secs(120)).await).await;
    let (late, token) = (connect().await, guard.fencing_token());
    let state = repeated("an inspection", async || late.inspect("job").await).await;
    assert_eq!(state.holders().map(|holder| holder.token).collect::<Vec<_>>(), [Some(token)]);
    assert!(guard.is_held() && !waiter.is_finished());
    // tasklock repeats a failed release in the background.
    let _ = guard.release().await;
    assert!(soon("the waiter gets the lock", waiter).await.unwrap().fencing_token() > token);
}

async fn acquire(lock: Locker) -> Guard {
    loop {
        match lock.acquire("job").await {
            Ok(guard) => return guard,
            Err(error) => assert!(error.is_retryable(), "{error}"),
        }
    }
}

async fn repeated<T>(what: &str, call: impl AsyncFn() -> Result<T, LockError>) -> T {
    soon(what, async {
        loop {
            match call().await {
                Ok(reply) => return reply,
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
            sleep(Duration::from_millis(50)).await;
        }
    })
    .await
}
