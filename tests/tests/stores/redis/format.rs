//! Clients refuse a prefix that a later format has marked, with no more rights than the manual lists.

use std::collections::HashMap;

use tasklock::{LockError, Locker, QuorumLock, RedisLock, Ttl, connect, connector, redis::Value};
use tasklock_tests::{
    Shell, logged,
    servers::{RedisCluster, RedisQuorum, RedisSentinels, RedisServer},
    text,
};

const MARKER: &str = "{billing:}:1:later-format";
/// The rights for a quorum, which has the fewest commands.
const RIGHTS: &str = "resetkeys resetchannels ~{billing:*}:1:* &tasklock:1:inbox:* -@all +ping +hello +select +info \
                      +subscribe +publish +eval +evalsha +time +get +set +del +pexpire +pttl +zadd +zrem +zrange +scan";
const OF_LOCKS: &str =
    "+exists +persist +zscore +zcard +zrevrange +zrangebyscore +hget +hset +hdel +zcount +unlink +zmscore";

/// Adds the user `locks`, which may use the prefix `billing` only.
async fn restrict(servers: &[RedisServer], further: &str) {
    let rule = format!("ACL SETUSER locks on >secret {RIGHTS} {further}");
    for server in servers {
        let _: Value = server.ask(&rule.split_whitespace().collect::<Vec<_>>()).await;
    }
}

async fn mark(server: &RedisServer) {
    let _: Value = server.ask(&["SET", MARKER, "2"]).await;
}

#[track_caller]
fn is_refused<T>(outcome: Result<T, LockError>) {
    let Err(error) = outcome else { panic!("a later format was accepted") };
    let text = error.to_string();
    assert!(matches!(error, LockError::Backend(_)) && !error.is_retryable(), "{error:?}");
    assert!(text.contains("later-format` marks a newer format") && text.contains("upgrade tasklock"), "{text}");
}

async fn works(lock: &Locker) {
    lock.acquire("job").await.unwrap().release().await.unwrap();
}

/// `url` ends with `?` or `&`.
async fn only_the_marked_prefix_is_refused(url: &str, servers: &[RedisServer], marked: &[RedisServer]) {
    let restricted = url.replace("://", "://locks:secret@");
    let by_address = format!("{restricted}prefix=billing");
    let by_code = async || connector(&restricted).await.unwrap().prefix("billing").build().unwrap();
    works(&connect(&by_address).await.unwrap()).await;
    works(&by_code().await).await;
    for server in marked {
        assert_eq!(server.ask::<u32>(&["EXISTS", MARKER]).await, 0, "a client has written the marker");
        mark(server).await;
    }
    is_refused(connect(&by_address).await);
    let lock = by_code().await;
    is_refused(lock.acquire("job").await);
    is_refused(lock.acquire_if_free("job").await);
    works(&connect(url).await.unwrap()).await;
    for server in servers {
        let refusals: Vec<HashMap<String, Value>> = server.ask(&["ACL", "LOG"]).await;
        assert!(!format!("{refusals:?}").contains("later-format"), "{refusals:?}");
    }
}

#[tokio::test]
async fn on_one_server() {
    let server = [RedisServer::start()];
    restrict(&server, OF_LOCKS).await;
    only_the_marked_prefix_is_refused(&format!("{}&", server[0].url()), &server, &server).await;
}

#[tokio::test]
async fn behind_sentinels() {
    let sentinels = RedisSentinels::start().await;
    let master = &sentinels.servers()[..1];
    restrict(master, &format!("{OF_LOCKS} +role")).await;
    only_the_marked_prefix_is_refused(&format!("{}&service={}&", sentinels.url(), sentinels.service()), master, master)
        .await;
}

#[tokio::test]
async fn in_a_cluster() {
    let cluster = RedisCluster::start().await;
    restrict(cluster.nodes(), &format!("{OF_LOCKS} +asking +cluster|slots +cluster|myid +ssubscribe +spublish")).await;
    let master = cluster.master_of(cluster.slot(MARKER).await).await;
    only_the_marked_prefix_is_refused(
        &format!("{}&", cluster.url()),
        cluster.nodes(),
        &cluster.nodes()[master..=master],
    )
    .await;
}

#[tokio::test]
async fn in_a_quorum() {
    let quorum = RedisQuorum::start("timeout=30s").await;
    restrict(&quorum.nodes, "~tasklock:1:boot").await;
    let url = format!("{}&", quorum.url());
    only_the_marked_prefix_is_refused(&url, &quorum.nodes, &quorum.nodes[..3]).await;
    // Only one of the remaining servers has the marker.
    quorum.nodes[..2].iter().for_each(|node| node.kill());
    is_refused(connect(format!("{url}prefix=billing")).await);
    works(&connect(&url).await.unwrap()).await;

    let _: Value = quorum.nodes[4].ask(&["SET", "{tasklock:}:1:later-format", "2"]).await;
    is_refused(QuorumLock::connect(quorum.url()).await);
}

#[tokio::test]
async fn every_kind_of_lock_is_refused() {
    let server = RedisServer::start();
    let _: Value = server.ask(&["SET", "{tasklock:}:1:later-format", "2"]).await;
    is_refused(connect(server.url()).await);
    is_refused(RedisLock::connect(server.url()).await);
    let lock = connector(server.url()).await.unwrap().build().unwrap();
    is_refused(lock.rw("job").read().await);
    is_refused(lock.all(["a", "b"]).acquire().await);
    is_refused(lock.pool("licences").acquire().await);
    is_refused(lock.value("job").get().await);
    is_refused(lock.value("job").set("done", Ttl::Never).await);
    let report = Shell::new(server.url()).show("doctor").await;
    assert!(text(&report.stdout).contains("-> upgrade tasklock in this program"), "{report:?}");
    assert_eq!(server.keys().await.len(), 1, "only the marker");
}

#[tokio::test]
async fn the_marker_is_read_once() {
    let server = RedisServer::start();
    let lock = connect(format!("{}&prefix=billing", server.url())).await.unwrap();
    mark(&server).await;
    works(&lock).await;
}

/// Without a prefix, the user can be limited to the beginning of the names.
#[tokio::test]
async fn a_user_that_may_not_read_the_marker_gets_a_warning() {
    let server = [RedisServer::start()];
    restrict(&server, OF_LOCKS).await;
    let (log, _gathering) = logged();
    let lock = connect(format!("{}&prefix=", server[0].url().replace("://", "://locks:secret@"))).await.unwrap();
    lock.acquire("billing:job").await.unwrap().release().await.unwrap();
    assert_eq!(log.count("cannot check the format"), 1, "{:?}", log.lines());
}

#[tokio::test]
async fn a_cluster_without_the_master_of_the_marker_still_locks() {
    let cluster = RedisCluster::with(&["--cluster-require-full-coverage", "no"]).await;
    let master_of = async |key: &str| cluster.master_of(cluster.slot(key).await).await;
    let first_master = cluster.master_of(0).await;
    // `connect` needs the first master.
    let mut number = 0;
    while master_of(&format!("{{p{number}:}}")).await == first_master
        || master_of(&format!("{{p{number}:job}}")).await != first_master
    {
        number += 1;
    }
    // No replica may take over.
    for node in cluster.nodes() {
        let _: Value = node.ask(&["CONFIG", "SET", "cluster-replica-no-failover", "yes"]).await;
    }
    cluster.nodes()[master_of(&format!("{{p{number}:}}")).await].kill();
    let (log, _gathering) = logged();
    works(&connect(format!("{}&prefix=p{number}", cluster.url())).await.unwrap()).await;
    assert_eq!(log.count("cannot check the format"), 1, "{:?}", log.lines());
}
