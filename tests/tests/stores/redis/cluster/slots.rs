//! A Redis Cluster of six nodes: which node a call goes to, and what happens while slots move.

use std::{assert_matches, sync::Arc, time::Duration};

use tasklock::{
    LockError, Locker, RedisConfig, Ttl,
    backend::{AcquireReply, AsyncLock, Claim, Clock, Intent, LeaseId, ReleaseReply, RenewReply, Request, WaitReply},
    connect,
    inspect::Owner,
    keys::Key,
    locks::ReleaseOutcome,
    testing::until_quiet,
};
use tasklock_tests::{
    eventually,
    load::Load,
    servers::{RedisCluster, RedisServer},
    soon,
    wait_queue::{got, waiting},
};

pub(crate) const LONG: Duration = Duration::from_secs(600);

pub(crate) const MASTERS: usize = RedisCluster::MASTERS;

pub(crate) fn request(key: &str, intent: Intent) -> Request {
    let (owner, now) = (Owner::named("test"), Clock::current().now());
    // The key as a locker with the default prefix sends it.
    let key = Key::new(format!("tasklock:{key}")).unwrap();
    Request::new(key, LeaseId::fresh(), Ttl::For(LONG), intent, owner, now)
}

/// Passing a lock to a waiter takes one call and one notification, both at the lock's node.
#[tokio::test]
async fn every_node_notifies_waiters() {
    let cluster = RedisCluster::start().await;
    let (holder, waiter) = (cluster.client().await, cluster.client().await);
    for (node, key) in cluster.key_in_each("job").await.iter().enumerate() {
        let (held, next) = (request(key, Intent::Try), request(key, Intent::Wait));
        assert_matches!(holder.try_acquire(&held).await, Ok(AcquireReply::Granted(_)));
        assert_matches!(waiter.try_acquire(&next).await, Ok(AcquireReply::Busy(_)));
        cluster.reset_counts().await;
        assert_matches!(holder.release(&Claim::of(&held)).await, Ok(ReleaseReply::Released));
        let reply = soon("the waiter is notified", waiter.wait(&next)).await.unwrap();
        let WaitReply::Granted(grant) = reply else { panic!("the notification must grant the lock: {reply:?}") };
        assert!(grant.provisional);
        let mut expected = [0; MASTERS];
        expected[node] = 1;
        assert_eq!(cluster.calls("evalsha").await, expected);
        assert_eq!(cluster.calls("spublish").await, expected);
        assert_eq!(cluster.calls("publish").await, [0; MASTERS]);
        assert_matches!(waiter.release(&Claim::of(&next)).await, Ok(ReleaseReply::Released));
    }
}

/// An uncontended lock takes one call to acquire and one to release. The first wait in a slot takes one more call, and
/// a subscription that stays.
#[tokio::test]
async fn an_uncontended_lock_takes_two_calls() {
    let cluster = RedisCluster::start().await;
    let lock = cluster.locker().await;
    let [_, key, _] = cluster.key_in_each("job").await;
    lock.acquire(&key).await.unwrap().release().await.unwrap();
    cluster.reset_counts().await;
    lock.acquire(&key).await.unwrap().release().await.unwrap();
    assert_eq!(cluster.calls("evalsha").await, [0, 2, 0]);
    assert_eq!(cluster.calls("ssubscribe").await, [0; MASTERS]);
    let other = cluster.client().await;
    for calls_to_wait in [2, 1] {
        let held = lock.acquire(&key).await.unwrap();
        cluster.reset_counts().await;
        let waiter = request(&key, Intent::Wait);
        assert_matches!(other.try_acquire(&waiter).await, Ok(AcquireReply::Busy(_)));
        assert_eq!(cluster.calls("evalsha").await, [0, calls_to_wait, 0]);
        assert_eq!(cluster.calls("ssubscribe").await, [0, calls_to_wait - 1, 0]);
        other.release(&Claim::of(&waiter)).await.unwrap();
        held.release().await.unwrap();
    }
}

/// Renewals of many leases are split by node; each lease has its own answer.
#[tokio::test]
async fn renewals_are_split_by_node() {
    let cluster = RedisCluster::start().await;
    let client = cluster.client().await;
    let mut claims = Vec::new();
    for i in 0..60 {
        let request = request(&format!("job {i}"), Intent::Try);
        assert_matches!(client.try_acquire(&request).await, Ok(AcquireReply::Granted(_)));
        claims.push(Claim::of(&request));
    }
    claims.insert(30, Claim::of(&request("job 7", Intent::Try)));
    for (i, outcome) in client.renew(&claims).await.iter().enumerate() {
        assert_eq!(matches!(outcome, Ok(RenewReply::NotHeld)), i == 30, "{i}: {outcome:?}");
        assert!(outcome.is_ok(), "{i}: {outcome:?}");
    }
    // If a node is down, only the renewals of its locks fail.
    cluster.nodes()[1].kill();
    let outcomes = soon("renewed", client.renew(&claims)).await;
    let failed = outcomes.iter().filter(|outcome| outcome.is_err()).count();
    assert!(failed > 0 && failed < 40, "{failed}");
    assert!(outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).all(|error| error.is_retryable()));
}

/// A slot moves while its lock is held and has waiters. The holder can extend its lease at any time. The waiters
/// subscribe at the new node, which notifies them.
#[tokio::test]
async fn a_slot_moves_with_its_holder_and_its_waiters() {
    let cluster = RedisCluster::start().await;
    let (here, there, third) = (cluster.locker().await, cluster.locker().await, cluster.locker().await);
    let [key, ..] = cluster.key_in_each("job").await;
    let slot = cluster.slot_of(&key).await;
    let held = here.key(&key).ttl(LONG).acquire().await.unwrap();
    let first = waiting(&there, &key, &here, 0).await;
    let second = waiting(&third, &key, &here, 1).await;

    cluster.begin_move(slot, 0, 1).await;
    held.extend(LONG).await.unwrap();
    cluster.move_keys(slot, 0, 1).await;
    // The old node redirects this call to the new one.
    held.extend(LONG).await.unwrap();
    cluster.end_move(slot, 0, 1).await;

    let [old, new, ..] = cluster.nodes() else { panic!("six") };
    eventually("both clients are subscribed at the new node", async || cluster.listeners(new, slot).await == 2).await;
    assert_eq!(cluster.listeners(old, slot).await, 0);
    assert!(held.is_held() && !first.is_finished() && !second.is_finished());
    cluster.reset_counts().await;
    let token = held.fencing_token();
    assert_eq!(held.release().await.unwrap(), ReleaseOutcome::Released);
    let first = got(first).await;
    assert!(first.fencing_token() > token);
    assert!(cluster.calls("spublish").await[1] >= 1, "the new node must notify the waiter");
    let token = first.fencing_token();
    first.release().await.unwrap();
    let second = got(second).await;
    assert!(second.fencing_token() > token);
    second.release().await.unwrap();
    assert!(here.inspect(&key).await.unwrap().is_free());
}

/// A lock without waiters, in a slot that moves. Its lease can be renewed. The lock cannot be acquired or released
/// before the slot has moved, because its keys may be at either node. Such errors are retryable, and no contention.
#[tokio::test]
async fn a_lock_that_moves_can_only_be_renewed() {
    let cluster = RedisCluster::start().await;
    let (here, there) = (cluster.locker().await, cluster.locker().await);
    let [key, ..] = cluster.key_in_each("job").await;
    let slot = cluster.slot_of(&key).await;
    let held = here.key(&key).ttl(LONG).acquire().await.unwrap();
    cluster.begin_move(slot, 0, 2).await;
    for moved in [false, true] {
        if moved {
            cluster.move_keys(slot, 0, 2).await;
        }
        held.extend(LONG).await.unwrap();
        let error = soon("a try ends", there.acquire_if_free(&key)).await.unwrap_err();
        assert!(error.is_retryable() && !error.is_contended(), "{error}");
    }
    let token = held.fencing_token();
    let release = tokio::spawn(held.release());
    let waiter = tokio::spawn({
        let (there, key) = (there.clone(), key.clone());
        async move { there.acquire(key).await }
    });
    cluster.end_move(slot, 0, 2).await;
    let next = got(waiter).await;
    assert!(next.fencing_token() > token);
    let _ = soon("the release ends", release).await.unwrap();
    drop(next);
    soon("the locker has no calls left", until_quiet(&there)).await;
    eventually("the lock is released", async || here.inspect(&key).await.unwrap().is_free()).await;
}

/// A shared lock with a waiter moves to another node key by key. No other client acquires it, and all errors are
/// retryable. Renewals succeed whenever all keys that they need are at one node.
#[tokio::test]
async fn a_shared_lock_moves_key_by_key() {
    let cluster = RedisCluster::start().await;
    let lockers = [cluster.locker().await, cluster.locker().await, cluster.locker().await];
    let [here, there, third] = &lockers;
    for (name, backwards) in [("readers", false), ("permits", true)] {
        let [key, ..] = cluster.key_in_each(name).await;
        let slot = cluster.slot_of(&key).await;
        let shares = |lock: &Locker| {
            let lock = if backwards { lock.semaphore(&key, 2) } else { lock.rw(&key).reader() };
            lock.ttl(LONG)
        };
        let held = [shares(here).acquire().await.unwrap(), shares(there).acquire().await.unwrap()];
        let waiter = if backwards {
            let permit = shares(third);
            let task = tokio::spawn(async move { permit.acquire().await });
            eventually("the waiter is in the wait queue", async || {
                here.inspect(&key).await.is_ok_and(|s| s.waiters == Some(1))
            })
            .await;
            task
        } else {
            waiting(third, &key, here, 0).await
        };
        let mut keys = cluster.keys(slot, 0).await;
        keys.sort();
        if backwards {
            keys.reverse();
        }
        assert_eq!(keys.len(), 7, "{keys:?}");
        let theirs = ["owner", "holders", "records"];
        let (mut moved, mut renewed) = (0, 0);
        cluster.begin_move(slot, 0, 1).await;
        for key_moved in [None].into_iter().chain(keys.iter().map(Some)) {
            if let Some(key_moved) = key_moved {
                cluster.move_key(key_moved, 0, 1).await;
                moved += usize::from(theirs.iter().any(|end| key_moved.ends_with(end)));
            }
            let together = moved == 0 || moved == theirs.len();
            for guard in &held {
                match soon("a renewal ends", guard.extend(LONG)).await {
                    Ok(()) => renewed += 1,
                    Err(error) => {
                        assert!(
                            !together,
                            "{key_moved:?}: a renewal failed, although all its keys are at one node: {error}"
                        );
                        assert!(error.is_retryable() && !error.is_contended(), "{key_moved:?}: {error}");
                    }
                }
                assert!(guard.is_held(), "{key_moved:?}");
            }
            for newcomer in [third.key(&key), third.semaphore(&key, 2)] {
                match soon("a try ends", newcomer.acquire_if_free()).await {
                    Ok(guard) => assert!(guard.is_none(), "{key_moved:?}: a writer got the lock beside other holders"),
                    Err(error) => assert!(error.is_retryable() && !error.is_contended(), "{key_moved:?}: {error}"),
                }
            }
        }
        assert!(renewed >= 4, "{renewed}");
        cluster.end_move(slot, 0, 1).await;
        let mut last = held[0].fencing_token().max(held[1].fencing_token());
        for guard in held {
            eventually("renewed at the new node", async || guard.extend(LONG).await.is_ok()).await;
            assert!(backwards || !waiter.is_finished(), "the writer got the lock beside a reader");
            assert_eq!(soon("released", guard.release()).await.unwrap(), ReleaseOutcome::Released);
        }
        let next = got(waiter).await;
        assert!(next.fencing_token() > last);
        last = next.fencing_token();
        next.release().await.unwrap();
        let after = soon("taken", here.acquire(&key)).await.unwrap();
        assert!(after.fencing_token() > last);
        after.release().await.unwrap();
    }
}

/// A slot moves from node to node, while several clients use a lock in it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slot_moves_under_load() {
    let cluster = RedisCluster::start().await;
    let [key, ..] = cluster.key_in_each("job").await;
    let slot = cluster.slot_of(&key).await;
    let lockers = [cluster.locker().await, cluster.locker().await, cluster.locker().await];
    let mut load = Load::start(&lockers, &key, 3);
    load.goes_on(20).await;
    for (from, to) in [(0, 1), (1, 2), (2, 0), (0, 2)] {
        cluster.move_slot(slot, from, to).await;
        load.goes_on(20).await;
    }
    assert_eq!(load.overlaps(), 0, "two tasks held the lock at once");
    load.end().await;
    for lock in &lockers {
        soon("the locker has no calls left", until_quiet(lock)).await;
    }
    assert!(lockers[0].inspect(&key).await.unwrap().is_free());
}

/// A server without cluster mode, and invalid addresses.
#[tokio::test]
async fn servers_without_cluster_mode_are_refused() {
    let server = RedisServer::start();
    let error = connect(format!("redis-cluster://127.0.0.1:{}", server.port())).await.unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("cluster support disabled"), "{error}");
    server.kill();
    let error = connect(format!("redis-cluster://127.0.0.1:{}", server.port())).await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
    for (address, says) in [
        ("redis-cluster://", "names no host"),
        ("redis-cluster://a:1,u:p@b:2,:3", "names no host"),
        ("redis-cluster://a:hunter2", "invalid host"),
        ("redis-cluster://a,b:hunter2", "invalid host"),
        ("redis-cluster://a,b?service=x", "unknown parameter `service`"),
        ("redis-quorom://a,b", "unknown scheme"),
        ("redis://a,b", "redis-cluster"),
        ("memory://a,b", "memory"),
        ("redis-sentinel://a,b?service=", "empty"),
    ] {
        let error = connect(address).await.unwrap_err();
        assert_matches!(error, LockError::InvalidUrl(_), "{address}: {error:?}");
        assert!(error.to_string().contains(says), "{address}: {error}");
    }
    let shown = format!("{:?}", RedisConfig::from_url("redis-cluster://u:hunter2@a:1,b:2").unwrap());
    assert!(shown.contains("a:1,b:2") && !shown.contains("hunter2"), "{shown}");
}

/// One node that is up is enough to find the others.
#[tokio::test]
async fn some_configured_nodes_may_be_down() {
    let cluster = RedisCluster::start().await;
    let down = RedisServer::start();
    down.kill();
    let urls = [down.port(), cluster.nodes()[4].port()].map(|port| format!("127.0.0.1:{port}"));
    let config = RedisConfig::cluster(urls).unwrap();
    let lock = Arc::new(Locker::new(config.connect().await.unwrap()).unwrap());
    for key in cluster.key_in_each("job").await {
        lock.acquire(&key).await.unwrap().release().await.unwrap();
    }
    lock.ping().await.unwrap();
    lock.shutdown().await;
    assert!(lock.ping().await.is_err());
}

#[tokio::test]
async fn a_drill_holds_locks_on_a_master_that_its_first_keys_miss() {
    let cluster = RedisCluster::with(&["--cluster-node-timeout", "60000"]).await;
    let last = RedisCluster::MASTERS - 1;
    for lane in 0..16 {
        let slot = cluster.slot_of(&format!("doctor-race-held-{lane}")).await;
        if cluster.master_of(slot).await == last {
            cluster.move_slot(slot, last, 0).await;
        }
    }
    let clients = [cluster.locker().await, cluster.locker().await, cluster.locker().await];
    let _race = tasklock::race::Race::start_stress(clients).unwrap();
    for contest in ["held", "fresh"] {
        let pattern = format!("*doctor-race-{contest}-*:owner");
        let has_locks = async || cluster.nodes()[last].ask::<Vec<String>>(&["KEYS", &pattern]).await.len() >= 4;
        eventually("the last master has locks of the drill", has_locks).await;
    }
}
