//! Masters of a Redis Cluster that are killed, paused and replaced. Every call ends, and fencing tokens rise.

use std::assert_matches;

use tasklock::{
    LossReason, Renew,
    backend::{AcquireReply, AsyncLock, Claim, Intent, WaitReply},
    connect,
    locks::ReleaseOutcome,
    redis::Value,
};
use tasklock_tests::{
    eventually,
    load::{BusyLocks, Load},
    servers::{RedisCluster, Server},
    soon,
    wait_queue::{got, waiting},
};

use super::slots::{LONG, MASTERS, request};

/// The master is killed while the lock is held and has a waiter. Its replica has all writes, and takes over.
#[tokio::test]
async fn a_master_is_killed_during_a_hold_and_a_wait() {
    let cluster = RedisCluster::start().await;
    let (here, there) = (cluster.locker().await, cluster.locker().await);
    let [key, other, _] = cluster.key_in_each("job").await;
    let held = here.key(&key).ttl(LONG).acquire().await.unwrap();
    let waiter = waiting(&there, &key, &here, 0).await;
    let replica = &cluster.nodes()[MASTERS];
    eventually("the replica has the lock", async || {
        let log: String = replica.ask(&["INFO", "replication"]).await;
        log.contains("master_link_status:up") && replica.ask::<u64>(&["DBSIZE"]).await == 5
    })
    .await;
    cluster.nodes()[0].kill();
    // Locks at other masters keep working.
    here.acquire(&other).await.unwrap().release().await.unwrap();
    let slot = cluster.slot_of(&key).await;
    eventually("the replica takes over", async || cluster.master_of(slot).await == MASTERS).await;
    eventually("the holder can extend its lease at the new master", async || held.extend(LONG).await.is_ok()).await;
    eventually("the waiter is subscribed at the new master", async || cluster.listeners(replica, slot).await >= 1)
        .await;
    assert!(held.is_held() && !waiter.is_finished());
    let token = held.fencing_token();
    soon("released", held.release()).await.unwrap();
    let next = got(waiter).await;
    assert!(next.is_held() && next.fencing_token() > token);
    next.release().await.unwrap();
    // The former master returns as a replica.
    cluster.nodes()[0].restart();
    cluster.until_well().await;
    here.acquire(&key).await.unwrap().release().await.unwrap();
    here.ping().await.unwrap();
}

/// The limit of asynchronous replication: a replica without the last writes takes over, and does not know the holder.
/// There are two holders until the first one is notified. The second one has the higher token.
#[tokio::test]
async fn a_failover_without_the_last_writes() {
    let cluster = RedisCluster::start().await;
    let (here, there) = (cluster.locker().await, cluster.locker().await);
    let [key, ..] = cluster.key_in_each("job").await;
    let slot = cluster.slot_of(&key).await;
    here.acquire(&key).await.unwrap().release().await.unwrap();
    cluster.nodes()[0].cut_off_replicas().await;
    let held = here.key(&key).ttl(LONG).renew(Renew::Off).acquire().await.unwrap();
    cluster.nodes()[0].kill();
    eventually("the replica takes over", async || cluster.master_of(slot).await == MASTERS).await;
    let next = soon("the new master does not know the first holder", there.acquire(&key)).await.unwrap();
    assert!(held.is_held(), "the first holder is not notified yet");
    assert!(next.fencing_token() > held.fencing_token(), "fencing tokens did not rise");
    // The first renewals may fail, because this client learns of the new master later than the other one.
    eventually("a renewal reaches the new master", async || held.extend(LONG).await.is_err() && !held.is_held()).await;
    let reason = soon("the first holder is notified of the loss", held.lost()).await;
    assert_eq!(reason, LossReason::Revoked);
    assert_eq!(held.release().await.unwrap(), ReleaseOutcome::AlreadyLost);
    assert!(next.is_held(), "the release of the former holder ended the next lease");
    next.release().await.unwrap();
}

/// The new master lacks the last releases, so the client repeats them.
#[tokio::test]
async fn a_release_that_the_new_master_lacks_is_repeated() {
    let cluster = RedisCluster::start().await;
    let (here, there) = (cluster.locker().await, cluster.locker().await);
    let [key, ..] = cluster.key_in_each("job").await;
    // The pool has the name of the lock, so it is at the same master.
    let (pool, same_pool) = (here.pool(&key), there.pool(&key));
    pool.assign(["CAD-1"]).await.unwrap();
    let held = here.key(&key).ttl(LONG).acquire().await.unwrap();
    let member = pool.ttl(LONG).acquire().await.unwrap();
    let replica = &cluster.nodes()[MASTERS];
    eventually("both are replicated", async || {
        let keys: Vec<String> = replica.ask(&["KEYS", "*"]).await;
        [":owner", ":pool:lock:"].iter().all(|part| keys.iter().any(|key| key.contains(part)))
    })
    .await;
    cluster.nodes()[0].cut_off_replicas().await;
    assert_eq!(held.release().await.unwrap(), ReleaseOutcome::Released);
    assert_eq!(member.release().await.unwrap(), ReleaseOutcome::Released);
    cluster.nodes()[0].kill();
    let slot = cluster.slot_of(&key).await;
    eventually("the replica takes over", async || cluster.master_of(slot).await == MASTERS).await;
    soon("the lock is free", there.acquire(&key)).await.unwrap().release().await.unwrap();
    soon("the member is free", same_pool.acquire()).await.unwrap().release().await.unwrap();
}

/// The former master accepts releases that the new one lacks. The client repeats them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_released_during_a_failover_are_free() {
    let cluster = RedisCluster::start().await;
    let lock = cluster.locker().await;
    let locks = BusyLocks::start(&lock, 100);
    locks.go_on().await;
    cluster.nodes()[0].cut_off_replicas().await;
    locks.go_on().await;
    let _: Value = cluster.nodes()[MASTERS].ask(&["CLUSTER", "FAILOVER", "TAKEOVER"]).await;
    eventually("the former master is a replica", async || cluster.is_replica(0).await).await;
    locks.go_on().await;
}

/// A master is paused under load and replaced. When it resumes, it acts as a master until the other nodes notify it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_master_is_paused_and_resumed_under_load() {
    let cluster = RedisCluster::start().await;
    let [key, ..] = cluster.key_in_each("job").await;
    let slot = cluster.slot_of(&key).await;
    let lockers = [cluster.locker().await, cluster.locker().await];
    let mut load = Load::start(&lockers, &key, 3);
    load.goes_on(20).await;
    cluster.nodes()[0].pause();
    eventually("the replica takes over", async || {
        let slots: Vec<Vec<Value>> = cluster.nodes()[1].ask(&["CLUSTER", "SLOTS"]).await;
        format!("{slots:?}").contains(&format!("int({})", cluster.nodes()[MASTERS].port()))
            && cluster.is_replica(MASTERS).await.eq(&false)
    })
    .await;
    load.goes_on(20).await;
    cluster.nodes()[0].resume();
    cluster.until_well().await;
    assert_eq!(cluster.master_of(slot).await, MASTERS);
    load.goes_on(20).await;
    load.end().await;
}

/// A replica takes over by a manual failover. No lock is lost, and the new master notifies the waiter.
#[tokio::test]
async fn a_manual_failover_loses_no_lock() {
    // A busy machine must not cause another failover, which could lose the lock.
    let cluster = <RedisCluster as Server>::start().await;
    let (here, there) = (cluster.locker().await, cluster.locker().await);
    let [_, key, _] = cluster.key_in_each("job").await;
    let held = here.key(&key).ttl(LONG).acquire().await.unwrap();
    let waiter = waiting(&there, &key, &here, 0).await;
    cluster.fail_over(1).await;
    eventually("the holder can extend its lease at the new master", async || held.extend(LONG).await.is_ok()).await;
    let token = held.fencing_token();
    drop(held);
    let next = got(waiter).await;
    assert!(next.fencing_token() > token);
    next.release().await.unwrap();
}

/// A replica repeats the notifications of its master. A client that is still subscribed there may receive a grant after
/// the master has served the next waiter. So a repeated notification is no grant: the waiter only polls.
#[tokio::test]
async fn a_notification_repeated_by_a_replica_is_no_grant() {
    let cluster = RedisCluster::start().await;
    let (holder, waiter) = (cluster.client().await, cluster.client().await);
    let [_, key, _] = cluster.key_in_each("job").await;
    let slot = cluster.slot_of(&key).await;
    let (held, waits) = (request(&key, Intent::Try), request(&key, Intent::Wait));
    assert_matches!(holder.try_acquire(&held).await, Ok(AcquireReply::Granted(_)));
    assert_matches!(waiter.try_acquire(&waits).await, Ok(AcquireReply::Busy(_)));
    let [_, master, _, _, replica, _] = cluster.nodes() else { panic!("six") };
    let members: Vec<String> = master.ask(&["ZRANGE", &format!("{{tasklock:{key}}}:1:queue"), "0", "-1"]).await;
    let [member] = members.as_slice() else { panic!("{members:?}") };
    let channels: Vec<String> = master.ask(&["PUBSUB", "SHARDCHANNELS"]).await;
    let [channel] = channels.as_slice() else { panic!("{channels:?}") };
    assert_eq!(cluster.slot(channel).await, slot);
    for (says, believed) in [(replica, false), (master, true)] {
        let id: String = says.ask(&["CLUSTER", "MYID"]).await;
        let (seconds, micros): (u64, u64) = master.ask(&["TIME"]).await;
        let now = seconds * 1000 + micros / 1000;
        let message = format!("{id} granted {member} 4000000000000000 {now} 1000 {{tasklock:{key}}}:1:owner");
        assert_eq!(master.ask::<i64>(&["SPUBLISH", channel, &message]).await, 1);
        let reply = soon("the waiter is notified", waiter.wait(&waits)).await.unwrap();
        assert_eq!(matches!(reply, WaitReply::Granted(_)), believed, "{reply:?}");
        // The time of this answer shows which later notifications are new.
        assert_matches!(waiter.try_acquire(&waits).await, Ok(AcquireReply::Busy(_)));
    }
    waiter.release(&Claim::of(&waits)).await.unwrap();
    holder.release(&Claim::of(&held)).await.unwrap();
}

/// The client has never used another node.
#[tokio::test]
async fn the_only_node_of_the_address_dies() {
    let cluster = RedisCluster::start().await;
    let [key, ..] = cluster.key_in_each("job").await;
    // The marker of this prefix is at the first master, too.
    let mut prefixes = (0..).map(|number| format!("p{number}"));
    let prefix = loop {
        let prefix = prefixes.next().unwrap();
        let master_of = async |key: String| cluster.master_of(cluster.slot(&key).await).await;
        if (master_of(format!("{{{prefix}:}}")).await, master_of(format!("{{{prefix}:{key}}}")).await) == (0, 0) {
            break prefix;
        }
    };
    let url = format!("redis-cluster://127.0.0.1:{}?prefix={prefix}", cluster.nodes()[0].port());
    let lock = connect(url).await.unwrap();
    lock.acquire(&key).await.unwrap().release().await.unwrap();
    cluster.nodes()[0].kill();
    eventually("the client finds the new master", async || lock.acquire_if_free(&key).await.is_ok()).await;
}
