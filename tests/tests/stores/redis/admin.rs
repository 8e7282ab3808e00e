//! The list of all held locks, and advice about bad settings of the server.

use std::collections::HashSet;

use tasklock::{Locker, connect, inspect::LockScan, redis::Value};
use tasklock_tests::servers::{RedisCluster, RedisQuorum, RedisServer};

/// Creates 100,000 held locks and as many other keys.
const FILL: &str = "for i = 0, 99999 do
    local number = string.format('%05d', i)
    redis.call('SET', '{tasklock:job:' .. number .. '}:1:owner', 'a.b 1 2 3 4 host app name', 'PX', 600000)
    redis.call('SET', 'cache:' .. number, '')
end";

/// Returns the keys on all further pages.
async fn rest_of(mut scan: LockScan) -> HashSet<String> {
    let mut found = HashSet::new();
    while let Some(page) = scan.next().await.unwrap() {
        assert!(page.len() < 5000, "{} locks on one page", page.len());
        found.extend(page.into_iter().map(|(key, _)| key.name().to_owned()));
    }
    found
}

async fn found(lock: &Locker) -> Vec<String> {
    lock.findings()
        .await
        .unwrap()
        .advice
        .into_iter()
        .map(|advice| format!("{}: {}", advice.found, advice.change))
        .collect()
}

/// A restarted server has its keys in another order.
#[tokio::test]
async fn a_list_is_complete_after_a_restart() {
    let server = RedisServer::durable();
    let _: Value = server.ask(&["EVAL", &FILL.replace("99999", "4999"), "0"]).await;
    let lock = connect(server.url()).await.unwrap();
    let mut scan = lock.list("");
    for _ in 0..4 {
        scan.next().await.unwrap();
    }
    server.stop();
    server.restart();
    tasklock_tests::eventually("connected again", async || lock.ping().await.is_ok()).await;
    assert_eq!(rest_of(scan).await.len(), 5000);
}

/// The replica that takes over has another address.
#[tokio::test]
async fn a_list_of_a_cluster_is_complete_after_a_failover() {
    let cluster = RedisCluster::start().await;
    let lock = cluster.locker().await;
    let mut guards = Vec::new();
    for number in 0..60 {
        guards.push(lock.acquire(format!("job:{number}")).await.unwrap());
    }
    let mut scan = lock.list("");
    let first = scan.next().await.unwrap().unwrap();
    let _: Value = cluster.nodes()[RedisCluster::MASTERS + 1].ask(&["CLUSTER", "FAILOVER"]).await;
    tasklock_tests::eventually("a failover", async || cluster.is_replica(1).await).await;
    cluster.nodes()[1].kill();
    let mut found: HashSet<_> = first.into_iter().map(|(key, _)| key.name().to_owned()).collect();
    assert!(found.len() < guards.len(), "each master has its own page");
    tasklock_tests::eventually("connected again", async || lock.ping().await.is_ok()).await;
    found.extend(rest_of(scan).await);
    assert_eq!(found.len(), guards.len());
}

/// Two of five nodes are down, and one of the others does not know some locks.
#[tokio::test]
async fn the_locks_of_a_quorum_are_listed() {
    let quorum = RedisQuorum::start("timeout=5s&max_ttl=1h").await;
    let lock = Locker::builder(quorum.client().await).ttl(std::time::Duration::from_secs(3_600)).build().unwrap();
    let mut guards = Vec::new();
    for number in 0..60 {
        guards.push(lock.acquire(format!("job:{number}")).await.unwrap());
    }
    let _other = lock.acquire("other").await.unwrap();
    let _: Value = quorum.nodes[0].ask(&["EVAL", FILL, "0"]).await;
    let minority = "redis.call('SET', '{tasklock:job:minority}:1:vote', 'a 1 1 1 h a n', 'PX', 60000)";
    let _: Value = quorum.nodes[1].ask(&["EVAL", minority, "0"]).await;
    assert_eq!(rest_of(lock.list("job:")).await.len(), guards.len());
    quorum.nodes[3].kill();
    quorum.nodes[4].pause();
    // All three other nodes must answer in time now, which a busy machine may prevent.
    tasklock_tests::eventually("a majority answers", async || lock.list("job:").next().await.is_ok()).await;
    assert_eq!(rest_of(lock.list("job:")).await.len(), guards.len());
    quorum.nodes[2].kill();
    assert!(lock.list("job:").next().await.is_err(), "no majority");
    quorum.nodes[4].resume();
}

#[tokio::test]
async fn bad_settings_are_found() {
    let server = RedisServer::durable();
    let lock = connect(server.url()).await.unwrap();
    assert_eq!(found(&lock).await, [""; 0]);
    let _: Value = server.ask(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]).await;
    let advice = found(&lock).await;
    assert!(advice.len() == 1 && advice[0].contains("allkeys-lru") && advice[0].contains("noeviction"), "{advice:?}");
    let _: Value = server.ask(&["CONFIG", "SET", "appendonly", "no"]).await;
    let advice = found(&lock).await;
    assert!(advice.len() == 2 && advice[1].starts_with("appendonly no"), "{advice:?}");
    let words = ["ACL", "SETUSER", "blind", "on", ">secret", "~*", "&*", "+@all", "-info"];
    let _: Value = server.ask(&words).await;
    let blind = connect(server.url().replace("//", "//blind:secret@")).await.unwrap();
    let advice = found(&blind).await;
    assert!(advice.len() == 1 && advice[0].contains("+info"), "{advice:?}");
}

#[tokio::test]
async fn bad_settings_are_found_on_several_servers() {
    let cluster = RedisCluster::start().await;
    let advice = found(&cluster.locker().await).await;
    for master in &cluster.nodes()[..RedisCluster::MASTERS] {
        let expected = format!("appendonly no at 127.0.0.1:{}:", master.port());
        assert!(advice.iter().any(|advice| advice.starts_with(&expected)), "{advice:?}");
    }
    let quorum = RedisQuorum::start("").await;
    let lock = Locker::new(quorum.client().await).unwrap();
    assert_eq!(found(&lock).await, [""; 0], "a quorum needs no append-only file");
    let _: Value = quorum.nodes[3].ask(&["CONFIG", "SET", "maxmemory-policy", "volatile-ttl"]).await;
    let advice = found(&lock).await;
    assert!(advice.len() == 1 && advice[0].contains("noeviction"), "{advice:?}");
    let claims_to_be_durable = RedisQuorum::start("durable=true").await;
    let lock = Locker::new(claims_to_be_durable.client().await).unwrap();
    let advice = found(&lock).await;
    assert!(advice.len() == 5 && advice[0].contains("durable=true"), "{advice:?}");
}

#[tokio::test]
async fn a_lock_with_many_readers_is_listed() {
    const READERS: &str = "redis.call('SET', '{tasklock:job}:1:owner', 'shared')
        for i = 1, 8100 do
            redis.call('ZADD', '{tasklock:job}:1:holders', 'inf', 'a.' .. i)
            redis.call('HSET', '{tasklock:job}:1:records', 'a.' .. i, i .. ' 2 @3 4 host app name')
        end";
    let server = RedisServer::start();
    let _: Value = server.ask(&["EVAL", READERS, "0"]).await;
    let page = connect(server.url()).await.unwrap().list("").next().await.unwrap().unwrap();
    assert_eq!(page[0].1.holders().count(), 8100);
}

#[cfg(feature = "stress")]
mod long {
    use super::*;

    #[tokio::test]
    async fn a_hundred_thousand_locks_are_listed() {
        let server = RedisServer::start();
        let _: Value = server.ask(&["EVAL", FILL, "0"]).await;
        let lock = connect(server.url()).await.unwrap();
        server.reset_counts().await;
        let some: HashSet<_> = (0..10).map(|digit| format!("job:0123{digit}")).collect();
        assert_eq!(rest_of(lock.list("job:0123")).await, some);
        assert_eq!(rest_of(lock.list("")).await.len(), 100_000);
        let counts = server.counts().await;
        assert!(!counts.contains_key("keys") && counts["scan"] > 100, "{counts:?}");
    }
}
