//! Processes that are stopped and killed, while the nodes of their quorum lose their data.

use tasklock::redis;
use tasklock_tests::{
    eventually,
    processes::{Store, Worker},
    script::QUORUM_SCRIPT,
    servers::{RedisQuorum, RedisServer},
    shared::addresses,
};

/// A node that has lost its data votes again after this time, in milliseconds. It is also the ttl, which must exceed the time limit
/// for a reply: otherwise a busy machine grants only leases that have already expired.
const MAX_TTL: u64 = 2_000;

/// Processes write to a database that checks fencing tokens. Meanwhile nodes are killed, first one at a time and then
/// two, and lose their data. One process is stopped past its ttl, and one is killed. No update is lost, and no token is
/// granted twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_database_loses_no_update_while_nodes_lose_data() {
    let (quorum, store) = (RedisQuorum::start(&format!("max_ttl={MAX_TTL}ms&ttl={MAX_TTL}ms")).await, Store::open());
    let start = async || Worker::start(&quorum.url()).await.adding(&store, "account:7", 4).await;
    let (stays, stopped, killed) = (start().await, start().await, start().await);
    forget(&quorum, &store, &[&[0], &[1]]).await;
    let token = store.stop_after_read(stopped.pid());
    forget(&quorum, &store, &[&[2], &[3]]).await;
    stopped.resume();
    store.until_refused(stopped.pid(), token);
    killed.kill().await;
    forget(&quorum, &store, &[&[4], &[0, 3], &[1, 4]]).await;
    stopped.finish().await;
    stays.finish().await;
    let totals = store.totals();
    assert_eq!(totals.fenced, totals.fenced_writes, "an update was lost: {totals:?}");
    let mut tokens = store.tokens();
    tokens.sort_unstable();
    assert!(tokens.is_sorted_by(|a, b| a < b), "one token for two holders");
}

/// Each group of nodes is down while processes write, and then starts without its data.
async fn forget(quorum: &RedisQuorum, store: &Store, groups: &[&[usize]]) {
    for group in groups {
        let nodes = group.iter().map(|node| &quorum.nodes[*node]);
        nodes.clone().for_each(|node| node.kill());
        store.until_written(store.totals().fenced_writes + 10);
        nodes.clone().for_each(RedisServer::restart_empty);
        for node in nodes {
            eventually("the node votes again", async || until_it_votes(node).await == 0).await;
        }
        store.until_written(store.totals().fenced_writes + 10);
    }
}

/// How long a node still waits before it votes, in milliseconds.
async fn until_it_votes(node: &RedisServer) -> u64 {
    let mut call = redis::cmd("EVAL");
    call.arg(QUORUM_SCRIPT).arg(1).arg("tasklock:1:boot").arg(MAX_TTL).arg(0);
    call.arg("hello").arg("").arg(0).arg(0).arg("").arg("").arg(0);
    let (_, left, _): (String, u64, u64) = call.query_async(&mut node.connection().await).await.unwrap();
    left
}

/// A quorum remembers each withdrawn attempt for `max_ttl`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_calls_leave_no_memory_behind() {
    let server = RedisQuorum::start("max_ttl=30s").await;
    super::network::failed_calls_leave_no_memory_behind(super::Route::to_quorum(&server)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unresponsive_address_of_a_name_is_skipped() {
    let server = RedisQuorum::start("max_ttl=30s").await;
    addresses::an_unresponsive_address_of_a_name_is_skipped(super::Route::to_quorum(&server)).await;
}
