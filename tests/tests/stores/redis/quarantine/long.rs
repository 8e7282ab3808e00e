//! Sentinel, Cluster, and the pause of a planned failover.

use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, future::try_join_all, stream};
use tasklock::{Locker, locks::ReleaseOutcome, redis::Value};
use tasklock_tests::{
    eventually, logged,
    servers::{RedisCluster, RedisSentinels, RedisServer, program, run},
    soon,
};
use tokio::time::timeout;

use super::{assert_names, hold, locker, refusal};

fn url(all: &RedisSentinels) -> String {
    format!("{}&service={}", all.url(), all.service())
}

/// Takes a lock, and waits until the master's mark has reached these replicas.
async fn warm_up(lock: &Locker, key: &str, replicas: &[RedisServer]) {
    hold(lock, key).await.release().await.unwrap();
    for replica in replicas {
        let has_mark = async || !replica.ask::<Vec<String>>(&["KEYS", "*:1:server"]).await.is_empty();
        eventually("the replica has the mark", has_mark).await;
    }
}

async fn until_doubted(lock: &Locker) {
    let is_doubted =
        async || lock.acquire_if_free("free").await.is_err_and(|it| it.to_string().contains("too few sentinels"));
    eventually("the master grants nothing", is_doubted).await;
}

#[tokio::test]
async fn sentinel_promotes_a_replica_that_lags() {
    let all = RedisSentinels::start().await;
    let old = locker(&url(&all), "1h").await;
    warm_up(&old, "job", &all.servers()[1..]).await;
    all.servers()[0].cut_off_replicas().await;
    let guard = hold(&old, "job").await;
    all.servers()[0].kill();
    all.another_than(0).await;
    assert_names(&refusal(&locker(&url(&all), "1h").await, "job").await, ["in a failover", "replicas=1"]);
    soon("the holder learns of its loss", guard.lost()).await;
}

/// The old master keeps running, and has a write that the new one lacks.
#[tokio::test]
async fn a_plain_sentinel_failover_that_loses_a_lock() {
    let all = RedisSentinels::start().await;
    let old = locker(&url(&all), "1h").await;
    warm_up(&old, "job", &all.servers()[1..]).await;
    all.servers()[0].cut_off_replicas().await;
    let guard = hold(&old, "job").await;
    let _: Value = all.sentinels()[0].ask(&["SENTINEL", "FAILOVER", all.service()]).await;
    let master = &all.servers()[all.another_than(0).await];
    soon("the holder learns of its loss", guard.lost()).await;
    eventually("the old master follows", async || master.figure("connected_slaves").await == 2).await;
    refusal(&locker(&url(&all), "1h").await, "job").await;
}

#[tokio::test]
async fn a_master_that_lacks_a_replica_needs_half_of_the_sentinels() {
    let all = RedisSentinels::start().await;
    let lock = locker(&url(&all), "1h").await;
    warm_up(&lock, "job", &all.servers()[1..]).await;
    let guard = hold(&lock, "job").await;
    all.servers()[2].kill();
    all.sentinels()[2].kill();
    let master = &all.servers()[0];
    eventually("the replica is missing", async || master.figure("connected_slaves").await == 1).await;
    master.reset_counts().await;
    let has_checked = async || master.counts().await.get("eval").is_some_and(|checks| *checks >= 2);
    eventually("the client has checked its master", has_checked).await;
    assert!(guard.release().await.is_ok());
    hold(&lock, "job").await.release().await.unwrap();

    all.sentinels()[1].kill();
    until_doubted(&lock).await;
}

/// The client's `timeout` is 30 s.
#[tokio::test]
async fn unresponsive_sentinels_put_a_master_in_doubt_before_the_timeout() {
    let all = RedisSentinels::start().await;
    let lock = locker(&url(&all), "1h").await;
    warm_up(&lock, "job", &all.servers()[1..]).await;
    all.sentinels()[1..].iter().for_each(|sentinel| sentinel.pause());
    all.servers()[1..].iter().for_each(|replica| replica.kill());
    timeout(Duration::from_secs(25), until_doubted(&lock)).await.expect("a doubt");

    all.sentinels()[1..].iter().for_each(|sentinel| sentinel.resume());
    soon("the doubt ends", lock.synchronized("job", async {})).await.unwrap();
}

/// The sentinels replace a master after 2 s, but its isolated clients may rely on it for 8 s.
#[tokio::test]
async fn the_quarantine_covers_the_time_until_an_isolated_master_is_doubted() {
    let all = RedisSentinels::start().await;
    let old = locker(&url(&all), "1s").await;
    warm_up(&old, "job", &all.servers()[1..]).await;
    old.shutdown().await;
    all.servers()[0].kill();
    all.another_than(0).await;
    let start = Instant::now();
    let _guard = soon("a lock", hold(&locker(&url(&all), "1s").await, "job")).await;
    assert!(start.elapsed() >= Duration::from_millis(6990), "{:?}", start.elapsed());
}

/// The replica that the client still reaches confirms every renewal.
#[tokio::test]
async fn with_replicas_a_holder_that_is_isolated_with_its_master_and_one_replica_loses_its_lock() {
    let all = RedisSentinels::start().await;
    let lock = locker(&format!("{}&replicas=1", url(&all)), "1h").await;
    warm_up(&lock, "job", &all.servers()[1..]).await;
    let guard = lock.key("job").ttl(Duration::from_secs(5)).acquire().await.unwrap();
    all.servers()[2].kill();
    all.sentinels()[1..].iter().for_each(|sentinel| sentinel.kill());
    until_doubted(&lock).await;
    soon("the holder learns of its loss", guard.lost()).await;
}

#[tokio::test]
async fn the_switchover_of_the_manual_ends_the_quarantine_early() {
    let all = RedisSentinels::recommended().await;
    let lock = locker(&url(&all), "1h").await;
    warm_up(&lock, "job", &all.servers()[1..]).await;
    let guard = hold(&lock, "job").await;
    let mut script = program("bash");
    script.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/deploy/redis-failover.sh"));
    script.args(["127.0.0.1", &all.sentinels()[0].port().to_string(), all.service()]);
    tokio::task::spawn_blocking(move || run(&mut script)).await.unwrap();
    all.another_than(0).await;
    soon("a free lock", locker(&url(&all), "1h").await.synchronized("free", async {})).await.unwrap();
    assert!(guard.release().await.is_ok());
}

#[tokio::test]
async fn in_a_cluster_only_the_master_that_has_failed_waits() {
    let cluster = RedisCluster::start().await;
    let (old, keys) = (locker(&cluster.url(), "1h").await, cluster.key_in_each("job").await);
    warm_up(&old, &keys[0], &cluster.nodes()[RedisCluster::MASTERS..][..1]).await;
    cluster.nodes()[0].cut_off_replicas().await;
    let guard = hold(&old, &keys[0]).await;
    cluster.nodes()[0].kill();
    eventually("the replica has taken over", async || !cluster.is_replica(RedisCluster::MASTERS).await).await;
    let new = locker(&cluster.url(), "1h").await;
    assert_names(&refusal(&new, &keys[0]).await, ["in a failover", "replicas=1"]);
    soon("the holder learns of its loss", guard.lost()).await;
    soon("a lock of another master", new.synchronized(&keys[1], async {})).await.unwrap();
}

#[tokio::test]
async fn a_planned_failover_of_a_cluster_ends_the_quarantine_early() {
    let cluster = RedisCluster::start().await;
    let (lock, [key, ..]) = (locker(&cluster.url(), "1h").await, cluster.key_in_each("job").await);
    let guard = hold(&lock, &key).await;
    cluster.fail_over(0).await;
    assert!(guard.release().await.is_ok());
    soon("the lock", lock.synchronized(&key, async {})).await.unwrap();
}

/// The slots include those of two marks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resharding_keeps_10_000_locks_and_starts_no_quarantine() {
    let cluster = RedisCluster::with(&["--cluster-node-timeout", "60000"]).await;
    let lock = locker(&cluster.url(), "1h").await;
    let acquire = |number| lock.key(format!("job={number}")).ttl(Duration::from_secs(20));
    let guards = try_join_all((0..10_000).map(async |number| acquire(number).acquire().await)).await.unwrap();
    // A node that gains a slot raises its epoch. If it also gives slots away meanwhile, its late messages can take one
    // back, and two nodes then redirect to each other.
    for (first, from) in [(0, 0), (5_461, 1)] {
        for slot in first..first + 200 {
            cluster.move_slot(slot, from, from + 1).await;
        }
    }
    let new = locker(&cluster.url(), "1h").await;
    for lock in [&lock, &new] {
        for key in cluster.key_in_each("free").await {
            soon("a free lock", lock.synchronized(key, async {})).await.unwrap();
        }
    }
    // A release waits only 5 s for its confirmation, which is too short for all of them at once on a busy machine.
    let mut releases = stream::iter(guards).map(|guard| guard.release()).buffer_unordered(500);
    while let Some(outcome) = releases.next().await {
        assert_eq!(outcome.unwrap(), ReleaseOutcome::Released);
    }
}

/// The pause stops the check like any other script, so switching the check off would not help.
#[tokio::test]
async fn a_pause_of_all_writes_is_not_blamed_on_the_check() {
    let server = RedisServer::start();
    super::mark(&server).await;
    let (log, _gathering) = logged();
    let lock = tasklock::connect(server.plain_url()).await.unwrap();
    lock.synchronized("job", async {}).await.unwrap();
    let _: Value = server.ask(&["CLIENT", "PAUSE", "16000", "WRITE"]).await;
    let until_granted = async {
        while let Err(error) = lock.try_synchronized("job", async {}).await {
            assert!(error.is_retryable() && !error.to_string().contains("quarantine"), "{error}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    soon("the pause ends", until_granted).await;
    assert_eq!(log.count("quarantine"), 0, "{:?}", log.lines());
}
