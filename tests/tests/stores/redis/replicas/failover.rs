//! A replica that lacks the last writes takes over.

use std::time::Duration;

use tasklock_tests::{
    Shell, eventually,
    servers::{RedisPair, RedisServer, Server as _},
    soon, status,
};

use super::{locker, url};

/// Waits until the client has retried after the master's first answer, or has gone on without a confirmation.
async fn until_unconfirmed(master: &RedisServer, has_gone_on: impl Fn() -> bool) {
    let has_retried = async || master.counts().await.get("wait").is_some_and(|waits| *waits >= 3);
    eventually("the master has answered", async || has_gone_on() || has_retried().await).await;
}

#[tokio::test]
async fn a_holder_at_the_old_master_stops_before_the_next_one_starts() {
    let RedisPair { master, replica } = RedisPair::start().await;
    let first = locker(&master, "ttl=3s").await.acquire("k").await.unwrap();
    master.cut_off_replicas().await;
    let promoted = RedisPair::of(replica).await;
    let second = soon("the lease expires", locker(&promoted.master, "ttl=3s").await.acquire("k")).await.unwrap();
    assert!(!first.is_held() && second.fencing_token() > first.fencing_token());
}

#[tokio::test]
async fn no_task_starts_on_a_grant_that_the_replica_lacks() {
    let RedisPair { master, replica } = RedisPair::start().await;
    master.cut_off_replicas().await;
    master.reset_counts().await;
    let wanted = locker(&master, "ttl=3s").await.key("k").patience(Duration::from_secs(2));
    let first = tokio::spawn(async move { wanted.acquire().await });
    until_unconfirmed(&master, || first.is_finished()).await;
    master.kill();
    let promoted = RedisPair::of(replica).await;
    let _second = locker(&promoted.master, "ttl=3s").await.acquire("k").await.unwrap();
    let error = soon("the first task gives up", first).await.unwrap().unwrap_err();
    assert!(error.is_retryable() && !error.is_contended(), "{error}");
}

#[tokio::test]
async fn a_job_does_not_run_at_both_masters() {
    const ONCE: &str = "once report --every 100w --at-most-once";
    let RedisPair { master, replica } = RedisPair::start().await;
    master.cut_off_replicas().await;
    master.reset_counts().await;
    let mut shell = Shell::new(url(&master, "ttl=3s"));
    let _first = shell.start(ONCE, "echo first >> runs");
    until_unconfirmed(&master, || !shell.read("runs").is_empty()).await;
    master.kill();
    let promoted = RedisPair::of(replica).await;
    shell.url = url(&promoted.master, "ttl=30s");
    assert_eq!(status(&shell.run(ONCE, "echo second >> runs").await), 0);
    assert_eq!(shell.read("runs"), "second\n");
}

#[cfg(feature = "stress")]
mod long {
    use std::time::Duration;

    use tasklock::connector;
    use tasklock_tests::{
        eventually, logged,
        servers::{PATIENCE, Proxy, RedisPair, RedisSentinels, Server as _},
        soon,
    };
    use tokio::select;

    #[tokio::test]
    async fn a_client_leaves_an_abandoned_master() {
        leave_an_abandoned_master("replicas=1&", "0").await;
    }

    #[tokio::test]
    async fn a_client_leaves_an_abandoned_master_that_rejects_writes() {
        leave_an_abandoned_master("replicas=1&", "1").await;
    }

    #[tokio::test]
    async fn a_client_leaves_an_abandoned_master_without_the_setting_replicas() {
        leave_an_abandoned_master("", "1").await;
    }

    /// The proxy stands for a name in the DNS: its old connections stay with the old master.
    async fn leave_an_abandoned_master(parameters: &str, min_replicas_to_write: &str) {
        let RedisPair { master, replica } = RedisPair::start().await;
        let page = include_str!("../../../../../docs/stores/redis-replicas.md");
        let user = page.lines().find(|line| line.starts_with("ACL SETUSER locks on")).unwrap();
        for server in [&master, &replica] {
            server.set_documented_user(&format!("{user} +wait")).await;
        }
        let address = Proxy::to(master.port()).await;
        let url = format!("redis://locks:secret@127.0.0.1:{}?{parameters}prefix=test-moved", address.port());
        let lock = connector(url).await.unwrap().patience(PATIENCE).build().unwrap();
        let held = lock.key("held").ttl(PATIENCE * 10).acquire().await.unwrap();
        let is_replicated = async || replica.keys().await.keys().any(|key| key.ends_with(":owner"));
        eventually("the replica has the lock", is_replicated).await;
        let (log, _gathering) = logged();

        master.cut_off_replicas().await;
        master.ask::<()>(&["CONFIG", "SET", "min-replicas-to-write", min_replicas_to_write]).await;
        let promoted = RedisPair::of(replica).await;
        let mut next = Box::pin(lock.acquire("next"));
        select! {
            acquired = &mut next => panic!("no replica has confirmed {acquired:?}"),
            () = eventually("the client probes twice", async || address.accepted() >= 4) => {}
        }
        assert_eq!(log.count("connection lost"), 0, "the client has left a master that has no successor");

        address.lead_to(promoted.master.port());
        let _next = soon("the client finds the new master", next).await.unwrap();
        assert_eq!(log.count("connection lost"), 1);
        held.extend(PATIENCE).await.unwrap();
        assert_eq!(promoted.master.denials().await, [""; 0]);
    }

    #[tokio::test]
    async fn after_a_failover_only_the_wait_for_all_replicas_needs_the_old_master() {
        let all = RedisSentinels::start().await;
        let url = format!("{}?service={}&ttl=10m", all.plain_url(), all.service());
        let one = connector(format!("{url}&replicas=1")).await.unwrap().patience(PATIENCE).build().unwrap();
        let both = connector(format!("{url}&replicas=2")).await.unwrap().patience(PATIENCE).build().unwrap();
        let held = both.acquire("held").await.unwrap();
        all.servers()[0].kill();
        all.another_than(0).await;
        let _first = soon("one replica follows the new master", one.acquire("first")).await.unwrap();
        assert!(one.acquire_if_free("held").await.unwrap().is_none());
        let error = both.key("second").wait(Duration::from_secs(5)).acquire().await.unwrap_err();
        assert!(error.is_retryable() && !error.is_contended(), "{error}");

        all.servers()[0].restart();
        let _second = soon("the old master returns as a replica", both.acquire("second")).await.unwrap();
        assert!(held.is_held());
    }
}
