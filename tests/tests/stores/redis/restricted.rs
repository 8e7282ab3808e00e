//! Hosted servers, proxies and users that lack a command or a right.

use std::{pin::Pin, time::Duration};

use tasklock::{LockError, Locker, RedisConfig, connect, connector, redis::Value, testing::conformance::Suite};
use tasklock_tests::{
    Scene, eventually, logged,
    servers::{Proxy, RedisCluster, RedisQuorum, RedisServer, RedisSettings, free_port},
    shared::permissions::use_every_feature,
    soon,
    wait_queue::{got, waiting},
};

const POLLS: &str = "waiters poll";

pub(super) fn settings(arguments: &[&str]) -> RedisSettings {
    RedisSettings { arguments: arguments.iter().map(|&word| word.to_owned()).collect(), ..RedisSettings::default() }
}

pub(super) fn without(command: &str) -> RedisServer {
    RedisServer::with(settings(&["--rename-command", command, ""]))
}

/// Adds the user `locks`, and returns its address.
async fn user(server: &RedisServer, rules: &str) -> String {
    let command = format!("ACL SETUSER locks reset on >secret resetchannels {rules}");
    let _: Value = server.ask(&command.split(' ').collect::<Vec<_>>()).await;
    server.url().replace("//", "//locks:secret@")
}

async fn advice(lock: &Locker) -> String {
    lock.findings()
        .await
        .unwrap()
        .advice
        .iter()
        .map(|advice| format!("{}: {}\n", advice.found, advice.change))
        .collect()
}

/// Passes a lock from one client to the other, and back.
async fn waiters_get_the_lock(here: &Locker, there: &Locker) {
    for (holder, waiter) in [(here, there), (there, here)] {
        let held = holder.key("job").ttl(Duration::from_secs(600)).acquire().await.unwrap();
        let (waits, token) = (waiting(waiter, "job", holder, 0).await, held.fencing_token());
        held.release().await.unwrap();
        let next = got(waits).await;
        assert!(next.fencing_token() > token);
        next.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_user_causes_no_denial() {
    let server = RedisServer::start();
    let page = include_str!("../../../../docs/stores/redis.md");
    server.set_documented_user(page.lines().find(|line| line.starts_with("ACL SETUSER locks ")).unwrap()).await;
    let url = format!("{}?timeout=30s", server.plain_url().replace("//", "//locks:secret@"));
    let scene = Scene::on(&server).at(&url);
    use_every_feature(&scene).await;
    scene.locker().await.findings().await.unwrap();
    assert_eq!(server.denials().await, [""; 0]);

    let stranger = connect(format!("{url}&prefix=other")).await.unwrap();
    assert!(stranger.acquire("job").await.is_err() && !server.denials().await.is_empty());
}

#[tokio::test]
async fn waiters_poll_without_hello_subscribe_or_channels() {
    let (no_hello, no_subscribe, server) = (without("HELLO"), without("SUBSCRIBE"), RedisServer::start());
    for (url, other, repair) in [
        (no_hello.url(), no_hello.url(), "RESP3"),
        (no_subscribe.url(), no_subscribe.url(), "SUBSCRIBE"),
        (user(&server, "~* +@all").await, server.url(), "&tasklock:1:inbox:*"),
    ] {
        let there = connect(other).await.unwrap();
        let (log, _gathering) = logged();
        let here = connect(&url).await.unwrap();
        waiters_get_the_lock(&here, &there).await;
        assert_eq!((log.count(POLLS), log.count("may overtake")), (1, 1), "{:?}", log.lines());
        let advice = advice(&here).await;
        assert!(advice.contains(POLLS) && advice.contains(repair), "{advice}");
        assert!(!here.capabilities().notifies && !here.capabilities().fair);
    }
}

/// The cases of the suite in which tasks wait, in any order.
#[tokio::test]
async fn all_kinds_of_locks_work_without_channels() {
    let server = RedisServer::start();
    let url = user(&server, "~* +@all").await;
    let suite = Suite::new(async || RedisConfig::from_url(&url).unwrap().connect().await.unwrap());
    let cases: [Pin<Box<dyn Future<Output = ()>>>; 10] = [
        Box::pin(suite.one_at_a_time()),
        Box::pin(suite.the_next_waiter_gets_a_broken_lock()),
        Box::pin(suite.dropped_acquisitions_leave_nothing()),
        Box::pin(suite.readers_and_writers_take_turns()),
        Box::pin(suite.permits_are_never_exceeded()),
        Box::pin(suite.keys_in_different_orders_cause_no_deadlock()),
        Box::pin(suite.a_wait_ends_if_its_member_is_removed()),
        Box::pin(suite.many_tasks_share_few_members()),
        Box::pin(suite.dropped_waits_for_members_leave_nothing()),
        Box::pin(suite.a_busy_process_starves_no_other()),
    ];
    for case in cases {
        soon("the case ends", case).await;
    }
}

/// Some proxies answer an unknown command by closing the connection.
#[tokio::test]
async fn waiters_poll_behind_a_proxy_that_closes_the_connection_at_hello() {
    let server = RedisServer::start();
    let proxy = Proxy::closing_at(server.port(), &["\nHELLO\r"]).await;
    let here = connect(format!("redis://127.0.0.1:{}", proxy.port())).await.unwrap();
    waiters_get_the_lock(&here, &connect(server.url()).await.unwrap()).await;
}

#[tokio::test]
async fn a_client_that_loses_its_channels_continues() {
    let server = RedisServer::start();
    let here = connect(user(&server, "~* &* +@all").await).await.unwrap();
    let (log, _gathering) = logged();
    let _: Value = server.ask(&["ACL", "SETUSER", "locks", "resetchannels"]).await;
    eventually("the log has a warning", async || log.count(POLLS) == 1).await;
    waiters_get_the_lock(&here, &connect(server.url()).await.unwrap()).await;
}

#[tokio::test]
async fn a_quorum_works_without_channels() {
    let quorum = RedisQuorum::with("timeout=30s", &settings(&["--rename-command", "SUBSCRIBE", ""])).await;
    let (log, _gathering) = logged();
    let lock = Locker::new(quorum.client().await).unwrap();
    lock.acquire("job").await.unwrap().release().await.unwrap();
    assert_eq!(log.count(POLLS), 1, "{:?}", log.lines());
}

#[tokio::test]
async fn a_cluster_works_without_its_ids_or_channels() {
    let cluster = RedisCluster::start().await;
    let there = cluster.locker().await;
    for (rules, warnings) in [("~* &* +@all -cluster|myid", 0), ("~* &* +@all -ssubscribe", 1), ("~* +@all", 1)] {
        for node in cluster.nodes() {
            user(node, rules).await;
        }
        let (log, _gathering) = logged();
        let here = connect(cluster.url().replace("//", "//locks:secret@")).await.unwrap();
        waiters_get_the_lock(&here, &there).await;
        assert_eq!(log.count(POLLS), warnings, "{rules}: {:?}", log.lines());
        here.shutdown().await;
    }
}

#[tokio::test]
async fn connect_says_that_scripts_need_the_clock() {
    let (no_time, server) = (without("TIME"), RedisServer::start());
    for url in [no_time.url(), user(&server, "~* &* +@all -time").await] {
        let error = connector(&url).await.unwrap_err();
        assert!(matches!(error, LockError::Backend(_)) && !error.is_retryable(), "{error:?}");
        assert!(error.to_string().contains("refuses the command TIME in scripts"), "{error}");
    }
}

#[tokio::test]
async fn errors_and_advice_name_the_missing_key_pattern() {
    let server = RedisServer::durable();
    let lock = connect(format!("{}&prefix=app", user(&server, "~app:* &* +@all").await)).await.unwrap();
    for error in [
        lock.acquire("job").await.unwrap_err(),
        lock.all(["a", "b"]).acquire().await.unwrap_err(),
        lock.inspect("job").await.unwrap_err(),
        lock.value("job").get().await.unwrap_err(),
        lock.pool("licences").assign(["CAD-1"]).await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("`~{app:*}:1:*`"), "{error}");
    }
    let found = advice(&lock).await;
    assert!(found.contains("later-format") && found.contains("`~{app:*}:1:*`"), "{found}");
    let _: Value = server.ask(&["ACL", "SETUSER", "locks", "~{app:*}:1:*"]).await;
    lock.acquire("job").await.unwrap().release().await.unwrap();
    assert_eq!(advice(&lock).await, "");
}

/// Only some kinds of locks need these commands, so a trial with one lock would not find them.
#[tokio::test]
async fn advice_names_the_missing_commands() {
    let server = RedisServer::durable();
    let lock = connect(user(&server, "~* &* +@all -persist -unlink").await).await.unwrap();
    let found = advice(&lock).await;
    assert!(found.contains("`+persist +unlink`"), "{found}");
    let error = lock.rw("job").read().await.unwrap_err().to_string();
    assert!(error.contains("+unlink"), "{error}");
}

/// A hosted server may hide `INFO` from all users, so nobody could follow advice about it.
#[tokio::test]
async fn a_server_without_info_gets_no_advice() {
    let server = without("INFO");
    assert_eq!(advice(&connect(server.url()).await.unwrap()).await, "");
}

/// Starts a cluster of one node.
pub(super) async fn one_shard(arguments: &[&str]) -> RedisServer {
    let bus = free_port().to_string();
    let server =
        RedisServer::with(settings(&[&["--cluster-enabled", "yes", "--cluster-port", &bus], arguments].concat()));
    let _: Value = server.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]).await;
    let is_well = async || server.ask::<String>(&["CLUSTER", "INFO"]).await.contains("cluster_state:ok");
    eventually("the cluster is well", is_well).await;
    server
}

#[tokio::test]
async fn a_cluster_with_one_shard_works_as_a_single_server() {
    let server = one_shard(&[]).await;
    for rules in ["~* &* +@all", "~* &* +@all -info"] {
        let lock = connect(user(&server, rules).await).await.unwrap();
        let mut guards = Vec::new();
        for number in 0..20 {
            guards.push(lock.acquire(format!("job-{number}")).await.unwrap());
        }
        assert_eq!(lock.list("job").next().await.unwrap().unwrap().len(), guards.len());
        lock.all(["a", "b"]).acquire().await.unwrap().release().await.unwrap();
        assert!(advice(&lock).await.contains("redis-cluster://"));
        drop(guards);
        lock.shutdown().await;
    }
}

/// Valkey 9 has databases in a cluster. Other servers refuse them.
#[tokio::test]
async fn the_server_decides_whether_a_cluster_has_databases() {
    let setting: Vec<String> = RedisServer::start().ask(&["CONFIG", "GET", "cluster-databases"]).await;
    let server = one_shard(if setting.is_empty() { &[] } else { &["--cluster-databases", "2"] }).await;
    match connect(format!("redis-cluster://127.0.0.1:{}/1", server.port())).await {
        Ok(lock) => {
            let _held = soon("the lock is free", lock.acquire("job")).await.unwrap();
            let databases: String = server.ask(&["INFO", "keyspace"]).await;
            assert!(databases.contains("db1") && !databases.contains("db0"), "{databases}");
        }
        Err(error) => {
            assert!(setting.is_empty() && !error.is_retryable(), "{error}");
            assert!(error.to_string().contains("has no such database"), "{error}");
        }
    }
}
