//! Many calls at once to one node of a cluster.

use std::{assert_matches, time::Duration};

use tasklock::{
    LockError, Ttl,
    backend::{AcquireReply, Applied, AsyncLock, Claim, Clock, Intent, LeaseId, RenewReply, Request},
    connector,
    inspect::Owner,
    keys::Key,
};
use tasklock_tests::{
    connected, eventually,
    servers::{RedisCluster, RedisServer},
    soon,
};
use tokio::task::JoinSet;

const MASTERS: usize = RedisCluster::MASTERS;

/// A master without subscriptions. Each client subscribes at one of the masters when it connects.
async fn unused_master(cluster: &RedisCluster) -> usize {
    for (master, node) in cluster.nodes()[..MASTERS].iter().enumerate() {
        if node.ask::<Vec<String>>(&["PUBSUB", "SHARDCHANNELS"]).await.is_empty() {
            return master;
        }
    }
    panic!("all are used");
}

/// Returns this many keys whose slots are at this master.
async fn keys_of(cluster: &RedisCluster, master: usize, count: usize) -> Vec<String> {
    let mut keys = Vec::new();
    for i in 0.. {
        let key = format!("job-{i}");
        if usize::from(cluster.slot_of(&key).await) * MASTERS / 16_384 == master {
            keys.push(key);
        }
        if keys.len() == count {
            break;
        }
    }
    keys
}

/// How often this server has read from a client.
async fn reads(server: &RedisServer) -> u64 {
    let stats: String = server.ask(&["INFO", "stats"]).await;
    let reads = stats.lines().find_map(|line| line.strip_prefix("total_reads_processed:"));
    reads.unwrap().trim().parse().unwrap()
}

/// A master hangs before the client has connected to it. All calls share one attempt to connect, and fail together. If
/// they connected one after the other, most calls would end with an unknown outcome.
#[tokio::test]
async fn calls_that_wait_for_a_connection_fail_together() {
    let cluster = RedisCluster::start().await;
    // Enough time for some attempts to connect, but not for one by each call.
    let patience = Duration::from_secs(10);
    let url = format!("{}?timeout=1s", cluster.plain_url());
    let lock = connected(|| connector(&url)).await.patience(patience).build().unwrap();
    let master = unused_master(&cluster).await;
    let keys = keys_of(&cluster, master, 20).await;
    let silent = [&cluster.nodes()[master], &cluster.nodes()[MASTERS + master]];
    silent.iter().for_each(|node| node.pause());
    let mut tries = JoinSet::new();
    for key in keys.clone() {
        let lock = lock.clone();
        tries.spawn(async move { lock.acquire_if_free(key).await.map(drop) });
    }
    while let Some(tried) = soon("a try ends", tries.join_next()).await {
        let error = tried.unwrap().unwrap_err();
        let LockError::Backend(error) = error else { panic!("{error:?}") };
        assert!(error.is_retryable() && error.applied() == Applied::No, "{error}");
    }
    silent.iter().for_each(|node| node.resume());
    cluster.until_well().await;
    eventually("the master answers again", async || {
        lock.acquire_if_free(&keys[0]).await.is_ok_and(|guard| guard.is_some())
    })
    .await;
}

/// A replica has taken over, but the client does not know. It sends the renewals to the former master, and then
/// together to the new one.
#[tokio::test]
async fn renewals_follow_a_failover_together() {
    let cluster = RedisCluster::start().await;
    let client = cluster.client().await;
    let master = unused_master(&cluster).await;
    let (old, new) = (&cluster.nodes()[master], &cluster.nodes()[MASTERS + master]);
    let keys = keys_of(&cluster, master, 101).await;
    let (last, keys) = keys.split_last().unwrap();
    let mut claims = Vec::new();
    for key in keys {
        let (owner, now, key) = (Owner::named("test"), Clock::current().now(), format!("tasklock:{key}"));
        let ttl = Ttl::For(Duration::from_secs(600));
        let request = Request::new(Key::new(key).unwrap(), LeaseId::fresh(), ttl, Intent::Try, owner, now);
        assert_matches!(client.try_acquire(&request).await, Ok(AcquireReply::Granted(_)));
        claims.push(Claim::of(&request));
    }
    cluster.fail_over(master).await;
    // Another client loads the script at the new master. Otherwise the renewals would have to send it.
    let other = cluster.locker().await;
    other.acquire(last).await.unwrap().release().await.unwrap();
    let before = [reads(old).await, reads(new).await];
    for outcome in client.renew(&claims).await {
        assert_matches!(outcome, Ok(RenewReply::Held { .. }));
    }
    for (node, before) in [old, new].into_iter().zip(before) {
        let read = reads(node).await - before;
        assert!(read < 50, "{read} times for {} renewals", claims.len());
    }
}
