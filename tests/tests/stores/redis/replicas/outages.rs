//! A replica is missing, or `WAIT` fails.

use std::time::Duration;

use futures_util::future::join_all;
use tasklock::{
    RedisConfig,
    backend::{AsyncLock as _, Claim, Intent},
    locks::ReleaseOutcome,
    redis::{Client, Value, cmd},
    testing::until_quiet,
};
use tasklock_tests::{
    Shell, eventually, logged,
    servers::{PATIENT, Proxy, RedisPair, RedisServer, Server as _},
    soon, status, text,
};

use super::{
    answers::{client, renew},
    assert_unknown, locker, url,
};
use crate::cluster::slots::request;

#[tokio::test]
async fn a_missing_replica_causes_no_reconnection_and_leaves_no_lock() {
    let RedisPair { master, replica } = RedisPair::start().await;
    let (log, _gathering) = logged();
    let lock = locker(&master, "").await;
    let held = lock.acquire("held").await.unwrap();
    replica.kill();
    // With a `WAIT` for each of them, the last reply would come after `timeout`.
    let attempts = (0..100).map(async |n| lock.key(format!("job:{n}")).wait(Duration::from_secs(2)).acquire().await);
    let (attempts, released) = tokio::join!(join_all(attempts), held.release());
    assert_eq!(released.unwrap(), ReleaseOutcome::Released);
    for error in attempts.into_iter().map(Result::unwrap_err) {
        assert!(error.is_retryable() && !error.is_contended(), "{error}");
    }
    soon("all attempts are withdrawn", until_quiet(&lock)).await;
    master.has_only_fences().await;
    assert_eq!(log.count("connection lost"), 0);
}

#[tokio::test]
async fn a_holder_keeps_its_old_deadline() {
    let RedisPair { master, replica } = RedisPair::start().await;
    let guard = locker(&master, "ttl=5m").await.acquire("job").await.unwrap();
    replica.kill();
    let error = guard.extend(Duration::from_secs(3600)).await.unwrap_err();
    assert!(error.to_string().contains("only 0 of 1 replicas"), "{error}");
    assert!(guard.is_held() && guard.remaining() <= Duration::from_secs(300));
}

#[tokio::test]
async fn the_cli_names_the_missing_replica_and_gives_no_unsafe_advice() {
    let RedisPair { master, replica } = RedisPair::start().await;
    let shell = Shell::new(url(&master, "ttl=6s"));
    let command = shell.start("run job", "echo > in; exec sleep 1000");
    shell.written("in").await;
    replica.kill();
    let ended = soon("the command ends", command.wait_with_output()).await.unwrap();
    let said = text(&ended.stderr);
    assert!(
        status(&ended) == 79
            && said.contains("so the command is being terminated: ")
            && said.contains("only 0 of 1 replicas"),
        "{said}"
    );
    assert!(!said.contains("lower"), "{said}");
}

/// The proxy changes the server between the script and its `WAIT`, or while that `WAIT` blocks.
#[tokio::test]
async fn each_failure_of_wait_is_an_unknown_outcome() {
    let successor = RedisServer::start();
    let demote = format!("REPLICAOF 127.0.0.1 {}", successor.port());
    for (before, meanwhile, text) in [
        (&*demote, None, "WAIT cannot be used"),
        ("ACL SETUSER default -wait", None, "`+wait`"),
        ("PING", Some(&*demote), "UNBLOCKED"),
        ("PING", Some("CLIENT KILL TYPE normal"), "WAIT failed"),
    ] {
        let master = RedisServer::start();
        let order = async |words: &str| drop(master.ask::<Value>(&words.split(' ').collect::<Vec<_>>()).await);
        let (proxy, mut waits) = Proxy::stopping_at(master.port(), b"WAIT\r\n$1\r\n1").await;
        let store = client(format!("redis://127.0.0.1:{}?replicas=1&{PATIENT}", proxy.port())).await;
        let disturb = async {
            let stopped = waits.recv().await;
            order(before).await;
            drop(stopped);
            if let Some(words) = meanwhile {
                eventually("WAIT blocks", async || master.figure("blocked_clients").await == 1).await;
                order(words).await;
            }
        };
        let wanted = request("job", Intent::Try);
        let (attempt, ()) = tokio::join!(store.try_acquire(&wanted), disturb);
        assert_unknown(&attempt.unwrap_err(), text);
    }
}

#[tokio::test]
async fn the_limit_of_wait_follows_the_timeout() {
    let master = RedisServer::start();
    for (timeout, limit) in [("10ms", "within 50 ms"), ("3s", "within 300 ms"), ("60s", "within 1000 ms")] {
        let store = client(url(&master, &format!("timeout={timeout}"))).await;
        assert_unknown(&store.try_acquire(&request(timeout, Intent::Try)).await.unwrap_err(), limit);
    }
}

#[tokio::test]
async fn wait_does_not_block_the_connection_of_the_application() {
    let pair = RedisPair::start().await;
    let mut own = pair.master.connection().await;
    let id: u64 = cmd("CLIENT").arg("ID").query_async(&mut own).await.unwrap();
    let config = RedisConfig::from_connection(Client::open(pair.plain_url()).unwrap(), own.clone());
    let store = config.replicas(1).timeout(Duration::from_secs(30)).unwrap().connect().await.unwrap();
    let wanted = request("job", Intent::Try);
    store.try_acquire(&wanted).await.unwrap();
    renew(&store, &Claim::of(&wanted)).await.unwrap();
    let seen: String = pair.master.ask(&["CLIENT", "LIST", "ID", &id.to_string()]).await;
    assert!(seen.contains("cmd=client"), "{seen}");
}

#[cfg(feature = "stress")]
mod long {
    use tokio::time::sleep;

    use super::*;

    /// The last renewals have less time than `WAIT` takes.
    #[tokio::test]
    async fn a_loss_names_the_missing_replica() {
        let RedisPair { master, replica } = RedisPair::start().await;
        let guard = locker(&master, "ttl=6s&timeout=3s").await.acquire("job").await.unwrap();
        replica.kill();
        soon("the lock is lost", guard.lost()).await;
        let error = guard.check().unwrap_err();
        assert!(error.to_string().contains("only 0 of 1 replicas"), "{error}");
    }

    #[tokio::test]
    async fn a_replica_that_pauses_for_a_quarter_of_the_ttl_costs_no_lock() {
        const TTL: Duration = Duration::from_secs(8);
        let RedisPair { master, replica } = RedisPair::start().await;
        let lock = locker(&master, "ttl=8s").await;
        // The pause meets these leases in each phase between two renewals.
        let mut guards = Vec::new();
        for number in 0..200 {
            guards.push(lock.acquire(format!("job:{number}")).await.unwrap());
            sleep(TTL / 3 / 200).await;
        }
        replica.pause();
        sleep(TTL / 4).await;
        replica.resume();
        sleep(TTL).await;
        assert!(guards.iter().all(|guard| guard.is_held()));
    }
}
