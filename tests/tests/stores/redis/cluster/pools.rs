//! Pools in a cluster. Each pool is at the master of its slot, and does not change while the slot moves.

use std::{
    assert_matches,
    collections::{HashMap, HashSet},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tasklock::{
    FencingToken, Lease, LockError, RedisConfig, RedisLock, Ttl,
    backend::{
        AcquireReply, Applied, AsyncLock, Claim, Clock, Intent, LeaseId, Mode, PoolChange, ReleaseReply, RenewReply,
        Request, WaitReply,
    },
    inspect::Owner,
    keys::Key,
    locks::Pool,
    redis::Value,
};
use tasklock_tests::{
    eventually,
    servers::{PATIENCE, RedisCluster},
    soon,
};
use tokio::task::JoinSet;

const LONG: Duration = Duration::from_secs(600);
const MASTERS: usize = RedisCluster::MASTERS;

/// The key as a locker with the default prefix sends it.
fn key_of(pool: &str) -> Key {
    Key::new(format!("tasklock:{pool}")).unwrap().for_pool()
}

fn request(pool: &str, intent: Intent) -> Request {
    let (owner, now) = (Owner::named("test"), Clock::current().now());
    let mut request = Request::new(key_of(pool), LeaseId::fresh(), Ttl::For(LONG), intent, owner, now);
    request.mode = Mode::Member;
    request
}

async fn assign(client: &RedisLock, pool: &str, members: &[&str]) {
    let members = PoolChange::Assign(members.iter().map(|member| Arc::from(*member)).collect());
    client.extensions().pools.unwrap().change(&key_of(pool), &members).await.unwrap();
}

/// Acquires a member, and returns it with its fencing token.
async fn granted(client: &RedisLock, request: &Request) -> (Arc<str>, FencingToken) {
    match client.try_acquire(request).await {
        Ok(AcquireReply::Granted(grant)) => (grant.member.unwrap(), grant.token.unwrap()),
        other => panic!("not granted: {other:?}"),
    }
}

async fn members(pool: &Pool) -> HashSet<String> {
    pool.members().await.unwrap().iter().map(|member| member.to_string()).collect()
}

async fn shows(pool: &Pool, locked: u64, free: u64, waiters: u64) {
    let expected = (locked, free, waiters);
    eventually(&format!("the pool has the state {expected:?}"), async || {
        pool.health().await.is_ok_and(|health| (health.locked, health.free, health.waiters) == expected)
    })
    .await;
}

/// A release takes one call and one notification, at the pool's own node. The notified waiter acquires the member with
/// another call. The first wait in a slot takes a second call and a subscription.
#[tokio::test]
async fn every_node_notifies_waiters() {
    let cluster = RedisCluster::start().await;
    let (holder, waiter) = (cluster.client().await, cluster.client().await);
    for (node, pool) in cluster.key_in_each("pool").await.iter().enumerate() {
        let only_here = |count| {
            let mut counts = [0; MASTERS];
            counts[node] = count;
            counts
        };
        assign(&holder, pool, &["a", "b"]).await;
        let [one, two] = [(); 2].map(|()| request(pool, Intent::Try));
        let next = request(pool, Intent::Wait);
        let (first, (_, last)) = (granted(&holder, &one).await, granted(&holder, &two).await);
        cluster.reset_counts().await;
        assert_matches!(waiter.try_acquire(&next).await, Ok(AcquireReply::Busy(_)));
        assert_eq!(cluster.calls("evalsha").await, only_here(2));
        assert_eq!(cluster.calls("ssubscribe").await, only_here(1));
        cluster.reset_counts().await;
        assert_matches!(holder.release(&Claim::of(&one)).await, Ok(ReleaseReply::Released));
        let reply = soon("the waiter is notified", waiter.wait(&next)).await.unwrap();
        assert_matches!(reply, WaitReply::Retry);
        let (member, token) = granted(&waiter, &next).await;
        assert_eq!(member, first.0);
        assert!(token > last);
        assert_eq!(cluster.calls("evalsha").await, only_here(2));
        assert_eq!(cluster.calls("spublish").await, only_here(1));
        assert_eq!(cluster.calls("publish").await, [0; MASTERS]);
        assert_matches!(waiter.release(&Claim::of(&next)).await, Ok(ReleaseReply::Released));
        assert_matches!(holder.release(&Claim::of(&two)).await, Ok(ReleaseReply::Released));
    }
}

/// A waiter is notified when its slot has moved. It polls, and thereby subscribes at the new node.
#[tokio::test]
async fn waiters_follow_their_slot() {
    let cluster = RedisCluster::start().await;
    let (holder, waiter) = (cluster.client().await, cluster.client().await);
    let [pool, ..] = cluster.key_in_each("pool").await;
    assign(&holder, &pool, &["a"]).await;
    let (held, next) = (request(&pool, Intent::Try), request(&pool, Intent::Wait));
    granted(&holder, &held).await;
    assert_matches!(waiter.try_acquire(&next).await, Ok(AcquireReply::Busy(_)));
    let slot = cluster.slot_of(&pool).await;
    cluster.move_slot(slot, 0, 1).await;
    let reply = soon("the waiter is notified that the slot has moved", waiter.wait(&next)).await.unwrap();
    assert_matches!(reply, WaitReply::Retry);
    assert_matches!(waiter.try_acquire(&next).await, Ok(AcquireReply::Busy(_)));
    assert_eq!(cluster.listeners(&cluster.nodes()[1], slot).await, 1);
    assert_matches!(holder.release(&Claim::of(&held)).await, Ok(ReleaseReply::Released));
    soon("the new node notifies the waiter", waiter.wait(&next)).await.unwrap();
    granted(&waiter, &next).await;
    assert_matches!(waiter.release(&Claim::of(&next)).await, Ok(ReleaseReply::Released));
}

/// A pool moves to another node key by key, while it is in use. Until the slot has moved, no member is acquired, no
/// lease is lost, and all errors are retryable. Afterwards the pool works as before.
#[tokio::test]
async fn a_pool_does_not_change_while_it_moves_key_by_key() {
    let cluster = RedisCluster::start().await;
    let lockers = [cluster.locker().await, cluster.locker().await, cluster.locker().await, cluster.locker().await];
    for (name, backwards) in [("forwards", false), ("backwards", true)] {
        let [name, ..] = cluster.key_in_each(name).await;
        let slot = cluster.slot_of(&name).await;
        let [here, there, third, newcomer] = lockers.each_ref().map(|lock| lock.pool(&name).ttl(LONG));
        here.assign(["a", "b", "c"]).await.unwrap();
        let held = [here.acquire().await.unwrap(), there.acquire().await.unwrap()];
        let member_c = here.acquire().await.unwrap();
        assert_eq!(member_c.member(), "c");
        let waiter = tokio::spawn(async move { third.acquire().await });
        shows(&here, 3, 0, 1).await;
        let mut keys = cluster.keys(slot, 0).await;
        keys.sort();
        if backwards {
            keys.reverse();
        }
        assert_eq!(keys.len(), 11, "{keys:?}");
        let [from, to, ..] = cluster.nodes() else { panic!("six") };
        cluster.begin_move(slot, 0, 1).await;
        // As if the new node's clock were different. Only the `lock:` keys decide which members are held.
        for member in ["a", "b"] {
            let key = format!("{{tasklock:{name}}}:1:pool:members");
            let _: Value = from.ask(&["ZADD", &key, "XX", "-1", member]).await;
        }
        to.reset_counts().await;
        let token = member_c.fencing_token();
        let release = tokio::spawn(member_c.release());
        for key_moved in [None].into_iter().chain(keys.iter().map(Some)) {
            if let Some(key_moved) = key_moved {
                cluster.move_key(key_moved, 0, 1).await;
            }
            match soon("a try ends", newcomer.acquire_if_free()).await {
                Err(LockError::Backend(error)) => {
                    assert!(error.is_retryable() && error.applied() == Applied::No, "{key_moved:?}: {error}");
                }
                other => panic!("{key_moved:?}: a node with a part of the pool answered: {other:?}"),
            }
            for guard in &held {
                if let Err(error) = soon("a renewal ends", guard.extend(LONG)).await {
                    assert!(error.is_retryable() && !error.is_contended(), "{key_moved:?}: {error}");
                }
                assert!(guard.is_held(), "{key_moved:?}");
            }
            let mut both = cluster.keys(slot, 0).await;
            both.extend(cluster.keys(slot, 1).await);
            both.sort();
            assert_eq!(both.iter().collect::<HashSet<_>>().len(), both.len(), "{key_moved:?}: {both:?}");
            assert_eq!(both.len(), keys.len(), "{key_moved:?}: {both:?}");
        }
        assert_eq!(
            to.counts().await.get("asking"),
            None,
            "no client may call the new node before the move is complete"
        );
        cluster.end_move(slot, 0, 1).await;
        for guard in &held {
            eventually("renewed at the new node", async || guard.extend(LONG).await.is_ok()).await;
        }
        let next = soon("the waiter gets the lock", waiter).await.unwrap().unwrap();
        assert_eq!(next.member(), "c");
        assert!(next.fencing_token() > token);
        let _ = soon("the release ends", release).await.unwrap();
        assert!(newcomer.acquire_if_free().await.unwrap().is_none());
        assert_eq!(members(&newcomer).await, HashSet::from(["a", "b", "c"].map(str::to_owned)));
        assert!(held.iter().all(|guard| guard.is_held()));
        for guard in held {
            guard.release().await.unwrap();
        }
        next.release().await.unwrap();
        shows(&here, 0, 3, 0).await;
    }
}

/// A paused master does not delay renewals at the other masters.
#[tokio::test]
async fn a_hung_master_does_not_delay_other_renewals() {
    let cluster = RedisCluster::start().await;
    let url = format!("{}?timeout={}s", cluster.plain_url(), PATIENCE.as_secs());
    let client = Arc::new(RedisConfig::from_url(&url).unwrap().connect().await.unwrap());
    let pools = cluster.key_in_each("pool").await;
    let mut claims = Vec::new();
    for pool in &pools {
        assign(&client, pool, &["a"]).await;
        let held = request(pool, Intent::Try);
        granted(&client, &held).await;
        claims.push(Claim::of(&held));
    }
    let mut lock = request(&pools[0], Intent::Try);
    (lock.key, lock.mode) = (Key::new(format!("tasklock:{}", pools[0])).unwrap(), Mode::Exclusive);
    assert_matches!(client.try_acquire(&lock).await, Ok(AcquireReply::Granted(_)));
    claims.push(Claim::of(&lock));
    let [hung, others @ ..] = &cluster.nodes()[..MASTERS] else { panic!("three") };
    cluster.reset_counts().await;
    hung.pause();
    let renewed = tokio::spawn({
        let client = client.clone();
        async move { client.renew(&claims).await }
    });
    for node in others {
        eventually("renewed", async || node.counts().await.get("evalsha") == Some(&1)).await;
    }
    assert!(!renewed.is_finished());
    hung.resume();
    let renewed = soon("all have answered", renewed).await.unwrap();
    assert!(renewed[1..MASTERS].iter().all(|renewed| matches!(renewed, Ok(RenewReply::Held { .. }))), "{renewed:?}");
}

/// Workers share two licences while their slot moves. No licence is granted twice, and none is lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn licences_are_shared_while_their_slot_moves() {
    let cluster = RedisCluster::start().await;
    let [name, ..] = cluster.key_in_each("licences").await;
    let slot = cluster.slot_of(&name).await;
    let lockers = [cluster.locker().await, cluster.locker().await, cluster.locker().await];
    let pools = lockers.each_ref().map(|lock| lock.pool(&name).ttl(LONG));
    pools[0].assign(["a", "b"]).await.unwrap();
    let has: Arc<Mutex<HashMap<String, Lease>>> = Arc::default();
    let (used, stop) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let mut workers = JoinSet::new();
    for pool in pools.iter().flat_map(|pool| std::iter::repeat_n(pool, 3)) {
        let (pool, has, used, stop) = (pool.clone(), has.clone(), used.clone(), stop.clone());
        workers.spawn(async move {
            let has = || has.lock().unwrap_or_else(PoisonError::into_inner);
            while !stop.load(Ordering::Relaxed) {
                let guard = match pool.acquire().await {
                    Ok(guard) => guard,
                    Err(error) => {
                        assert!(error.is_retryable() && !error.is_contended(), "{error}");
                        continue;
                    }
                };
                let before = has().insert(guard.member().to_owned(), guard.lease().clone());
                let two = guard.is_held() && before.is_some_and(|lease| lease.is_held());
                assert!(!two, "{} was granted twice", guard.member());
                tokio::time::sleep(Duration::from_millis(1)).await;
                has().remove(guard.member());
                // The release returns, even if the lease is lost.
                let _ = guard.release().await;
                used.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    for (from, to) in [(0, 1), (1, 2), (2, 0), (0, 2)] {
        let before = used.load(Ordering::Relaxed);
        eventually("the tasks continue", async || used.load(Ordering::Relaxed) >= before + 20).await;
        cluster.move_slot(slot, from, to).await;
    }
    let before = used.load(Ordering::Relaxed);
    eventually("the tasks continue", async || used.load(Ordering::Relaxed) >= before + 20).await;
    stop.store(true, Ordering::Relaxed);
    soon("all tasks end", workers.join_all()).await;
    shows(&pools[0], 0, 2, 0).await;
}

/// 20,000 members, in parts, at one node.
#[tokio::test]
async fn a_large_assignment_is_done_at_one_node() {
    let cluster = RedisCluster::start().await;
    let lock = cluster.locker().await;
    let [_, name, _] = cluster.key_in_each("pool").await;
    let pool = lock.pool(&name);
    let numbered = || (0..20_000).map(|number| format!("licence {number}"));
    cluster.reset_counts().await;
    pool.assign(numbered()).await.unwrap();
    let parts = 20_000_usize.div_ceil(256) as u64;
    assert_eq!(cluster.calls("zmscore").await, [0, parts, 0]);
    assert_eq!(cluster.calls("rename").await, [0, 1, 0]);
    assert_eq!(members(&pool).await, numbered().collect());
    let guard = pool.acquire().await.unwrap();
    assert!(numbered().any(|member| member == guard.member()));
    shows(&pool, 1, 19_999, 0).await;
}
