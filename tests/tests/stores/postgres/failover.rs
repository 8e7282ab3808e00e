//! Standbys, failovers, crashes and pauses.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use tasklock::FencingToken;
use tasklock_tests::{
    eventually, name,
    servers::{
        Proxy,
        postgres::{builder, locker, own_server, shared},
    },
    soon,
};
use tokio::{task::JoinSet, time::timeout};

const WAITS_FOR_THE_STANDBY: &str = "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

fn url_of(one: u16, other: u16) -> String {
    format!("postgres://service@127.0.0.1:{one},127.0.0.1:{other}/postgres")
}

/// An open transaction stands for a slow commit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_commit_does_not_delay_other_keys() {
    let server = own_server().await;
    let (lock, slow) = (locker(&server.plain_url()).await, server.client().await);
    // The sequence is behind the clock before each grant.
    let grant = "SELECT tasklock.acquire('slow', gen_random_uuid(), 0, 30000, false, NULL, '{a,b,1,c}')";
    slow.batch_execute(&format!("BEGIN; {grant}; SELECT pg_sleep(0.02)")).await.unwrap();
    lock.acquire("other").await.unwrap().release().await.unwrap();
}

/// Tasks that take turns on two keys. Their pauses let the sequence fall behind the clock, so that they race to set it.
struct Traffic {
    tasks: JoinSet<()>,
    tokens: Arc<Mutex<BTreeSet<FencingToken>>>,
}

impl Traffic {
    async fn start(url: &str) -> Self {
        let (mut tasks, tokens) = (JoinSet::new(), Arc::<Mutex<BTreeSet<FencingToken>>>::default());
        for task in 0..4 {
            let (lock, tokens) = (builder(url).await.ttl(Duration::from_secs(2)).build().unwrap(), tokens.clone());
            tasks.spawn(async move {
                loop {
                    let highest = tokens.lock().unwrap().last().copied();
                    if let Ok(guard) = lock.acquire(format!("job:{}", task % 2)).await {
                        let token = guard.fencing_token();
                        assert!(Some(token) > highest, "{token} after {highest:?}");
                        assert!(tokens.lock().unwrap().insert(token), "{token} twice");
                        drop(guard.release().await);
                    }
                    tokio::time::sleep(Duration::from_millis(11)).await;
                }
            });
        }
        Traffic { tasks, tokens }
    }

    async fn flows(&mut self) {
        let grants = || self.tokens.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).len();
        let goal = grants() + 40;
        tokio::select! {
            () = eventually("locks are granted", async || grants() >= goal) => {}
            ended = self.tasks.join_next() => panic!("{ended:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_rise_through_a_crash_a_pause_and_a_failover() {
    let primary = own_server().await;
    let standby = primary.synchronous_standby().await;
    let url = format!("{}?timeout=2s", url_of(primary.port(), standby.port()));
    let mut traffic = Traffic::start(&url).await;
    let held = builder(&url).await.ttl(Duration::from_secs(600)).build().unwrap().acquire("held").await.unwrap();
    traffic.flows().await;

    primary.kill();
    primary.restart();
    traffic.flows().await;

    primary.pause();
    assert!(held.extend(Duration::from_secs(600)).await.is_err() || !held.is_held(), "a paused server has answered");
    primary.resume();
    traffic.flows().await;

    // The primary falls silent, without a reset.
    primary.pause();
    standby.admin("SELECT pg_promote()").await;
    traffic.flows().await;
    assert!(locker(&url).await.acquire_if_free("held").await.unwrap().is_none(), "two holders");
    eventually("a renewal", async || held.extend(Duration::from_secs(600)).await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_grant_waits_for_the_standby_at_every_setting() {
    let primary = own_server().await;
    let standby = primary.synchronous_standby().await;
    let mut held = Vec::new();
    for setting in ["local", "off"] {
        primary.admin(&format!("ALTER ROLE service SET synchronous_commit = {setting}")).await;
        let lock = builder(&format!("{}?timeout=60s", primary.plain_url())).await.patience(Duration::from_secs(60));
        let lock = lock.ttl(Duration::from_secs(600)).build().unwrap();
        standby.pause();
        let mut acquiring = Box::pin(lock.acquire(setting));
        tokio::select! {
            _ = &mut acquiring => panic!("{setting}: a grant that the standby does not have"),
            () = eventually("a commit waits", async || primary.count(WAITS_FOR_THE_STANDBY).await == 1) => {}
        }
        standby.resume();
        held.push(acquiring.await.unwrap());
    }
    primary.kill();
    standby.admin("SELECT pg_promote()").await;
    let other = locker(&standby.plain_url()).await;
    for guard in held {
        assert!(other.acquire_if_free(guard.key().as_str()).await.unwrap().is_none(), "two holders");
    }
}

/// The server then reports success, with a warning.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_an_operator_cancels_grants_nothing() {
    let primary = own_server().await;
    // Only a warning reports the cancellation.
    primary.admin("ALTER ROLE service SET client_min_messages = error").await;
    let standby = primary.synchronous_standby().await;
    let lock = builder(&format!("{}?timeout=60s", primary.plain_url()))
        .await
        .patience(Duration::from_secs(60))
        .build()
        .unwrap();
    standby.pause();
    let mut acquiring = Box::pin(lock.acquire("job"));
    let cancel = WAITS_FOR_THE_STANDBY.replace("SELECT", "SELECT pg_cancel_backend(pid)");
    for _ in 0..2 {
        tokio::select! {
            _ = &mut acquiring => panic!("a grant that the standby does not have"),
            () = eventually("a commit waits", async || primary.count(&cancel).await == 1) => {}
        }
        assert!(timeout(Duration::from_millis(100), &mut acquiring).await.is_err(), "a grant without the standby");
    }
    standby.resume();
    drop(acquiring.await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_host_is_passed_over_and_not_tried_again() {
    let (server, key) = (shared().await, name("silent"));
    let (first, second) = (Proxy::to(server.port()).await, Proxy::to(server.port()).await);
    first.hang();
    let lock = soon("the second host", locker(&url_of(first.port(), second.port()))).await;
    let held = lock.acquire(&key).await.unwrap();
    second.cut();
    eventually("a renewal", async || held.extend(Duration::from_secs(30)).await.is_ok()).await;
    assert_eq!(first.accepted(), 1);
}

/// The former primary still accepts logins, but its commits wait for the standby that has replaced it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_primary_is_left() {
    let primary = own_server().await;
    primary.set_quarantine(0).await;
    let standby = primary.synchronous_standby().await;
    let lock = locker(&format!("{}?timeout=2s", url_of(primary.port(), standby.port()))).await;
    standby.admin("SELECT pg_promote()").await;
    eventually("the lock", async || lock.acquire("job").await.is_ok()).await;
}
