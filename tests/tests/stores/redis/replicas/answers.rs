//! Which answers wait for the replicas, and which do not.

use std::{assert_matches, num::NonZeroU32, slice};

use futures_util::future::{FutureExt as _, LocalBoxFuture, join_all};
use tasklock::{
    RedisConfig, RedisLock, Ttl, When,
    backend::{
        AcquireAll as _, AcquireReply, AsyncLock, Claim, Intent, Mode, PoolChange, PoolStore, ReleaseReply, RenewReply,
        Request, Revoke as _, StepResult, ValueChange, ValueStore,
    },
    redis::Value,
};
use tasklock_tests::servers::{PATIENT, RedisPair, RedisServer, Server};

use super::{assert_unknown, url};
use crate::cluster::slots::request;

const MODES: [Mode; 4] = [Mode::Exclusive, Mode::Shared, Mode::Permit { of: NonZeroU32::MIN }, Mode::Member];

pub(super) async fn client(url: String) -> RedisLock {
    RedisConfig::from_url(&url).unwrap().connect().await.unwrap()
}

pub(super) async fn renew(store: &RedisLock, claim: &Claim) -> StepResult<RenewReply> {
    store.renew(slice::from_ref(claim)).await.remove(0)
}

fn wanted(key: &str, mode: Mode) -> Request {
    let mut request = request(key, Intent::Try);
    request.mode = mode;
    request
}

fn permanent(request: &Request) -> Claim {
    let mut claim = Claim::of(request);
    claim.ttl = Ttl::Never;
    claim
}

async fn fill_pool(store: &RedisLock, request: &Request) -> StepResult<()> {
    PoolStore::change(store, &request.key, &PoolChange::Extend(["only".into()].into())).await
}

/// The lease does not expire, so a repetition of its request finds nothing to change.
async fn hold(store: &RedisLock, key: &str, mode: Mode) -> Request {
    let request = wanted(key, mode);
    if mode == Mode::Member {
        fill_pool(store, &request).await.unwrap();
    }
    assert_matches!(store.try_acquire(&request).await.unwrap(), AcquireReply::Granted(_));
    renew(store, &permanent(&request)).await.unwrap();
    request
}

async fn hold_each_mode(store: &RedisLock) -> Vec<Request> {
    join_all(MODES.map(async |mode| hold(store, &format!("{mode:?}"), mode).await)).await
}

/// The calls that need confirmation, although they change nothing, or need no memory.
fn idle_calls<'a>(store: &'a RedisLock, held: &'a [Request]) -> Vec<LocalBoxFuture<'a, StepResult<()>>> {
    let mut calls = Vec::new();
    for request in held {
        let change =
            async |when, to| ValueStore::change(store, &request.key, &ValueChange::new(when, to)).await.map(drop);
        let stranger = wanted("other", Mode::Exclusive).lease_id;
        calls.extend([
            async { store.try_acquire(request).await.map(drop) }.boxed_local(),
            async { renew(store, &permanent(request)).await.map(drop) }.boxed_local(),
            async { store.value(&request.key).await.map(drop) }.boxed_local(),
            async move { change(When::AtLeast(1), Some(("2".to_owned(), Ttl::Never))).await }.boxed_local(),
            async move { change(When::Always, None).await }.boxed_local(),
            async move { store.revoke(&request.key, Some(stranger)).await.map(drop) }.boxed_local(),
        ]);
    }
    calls.push(async { store.try_acquire_all(&held[..1]).await.map(drop) }.boxed_local());
    for change in [PoolChange::Shrink(["absent".into()].into()), PoolChange::Assign([].into())] {
        calls.push(async move { PoolStore::change(store, &held[0].key, &change).await }.boxed_local());
    }
    calls
}

#[tokio::test]
async fn each_confirmed_call_writes_and_leaves_nothing_even_on_a_full_server() {
    let RedisPair { master, replica: _replica } = RedisPair::start().await;
    let store = client(url(&master, PATIENT)).await;
    let held = hold_each_mode(&store).await;
    let keys = async || master.keys().await.into_iter().map(|(key, ttl)| (key, ttl < 0)).collect::<Vec<_>>();
    let before = keys().await;
    let _: Value = master.ask(&["CONFIG", "SET", "maxmemory", "1"]).await;
    for (number, call) in idle_calls(&store, &held).into_iter().enumerate() {
        let writes = master.figure("rdb_changes_since_last_save").await;
        call.await.unwrap();
        assert!(master.figure("rdb_changes_since_last_save").await > writes, "call {number}");
    }
    assert_eq!(keys().await, before);

    let new = ValueChange::new(When::Always, Some(("new".to_owned(), Ttl::Never)));
    let error = ValueStore::change(&store, &held[0].key, &new).await.unwrap_err();
    assert!(error.to_string().contains("OOM"), "{error}");
}

#[tokio::test]
async fn without_the_replica_only_harmless_answers_pass() {
    let RedisPair { master, replica } = RedisPair::start().await;
    let store = client(url(&master, PATIENT)).await;
    let held = hold_each_mode(&store).await;
    let released = hold(&store, "released", Mode::Exclusive).await;
    replica.pause();
    let _: Value = master.ask(&["SCRIPT", "FLUSH"]).await;
    master.reset_counts().await;

    let mut reserving = permanent(&held[0]);
    reserving.reserve = NonZeroU32::new(8);
    let mut calls = idle_calls(&store, &held);
    calls.extend([
        async { store.try_acquire(&wanted("free", Mode::Exclusive)).await.map(drop) }.boxed_local(),
        renew(&store, &reserving).map(|reply| reply.map(drop)).boxed_local(),
        store.update(&reserving, "value", Ttl::Never).map(|reply| reply.map(drop)).boxed_local(),
        fill_pool(&store, &held[3]).boxed_local(),
    ]);
    let harmless = held.iter().map(async |holder| {
        let mut stranger = wanted("other", if holder.mode == Mode::Member { Mode::Member } else { Mode::Exclusive });
        stranger.key = holder.key.clone();
        let claims = [permanent(holder), permanent(&stranger)];
        let (renewed, attempt, state) =
            tokio::join!(store.renew(&claims), store.try_acquire(&stranger), AsyncLock::inspect(&store, &holder.key));
        assert_matches!(renewed[..], [Err(_), Ok(RenewReply::NotHeld)]);
        assert!(matches!(attempt, Ok(AcquireReply::Busy(_))) && state.is_ok(), "{attempt:?} {state:?}");
    });
    // All at once, so that the steps share calls.
    let released = Claim::of(&released);
    let (outcomes, _, release) = tokio::join!(join_all(calls), join_all(harmless), store.release(&released));
    assert_eq!(release.unwrap(), ReleaseReply::Released);
    assert!(master.counts().await["wait"] < outcomes.len() as u64 / 2, "calls must share a WAIT");
    for outcome in outcomes {
        assert_unknown(&outcome.unwrap_err(), "only 0 of 1 replicas");
    }
}

/// From Redis 7.2 on, `WAIT` succeeds at once on a connection that has written nothing.
#[tokio::test]
async fn a_new_connection_reads_no_value_that_the_replica_lacks() {
    let RedisPair { master, replica } = RedisPair::start().await;
    replica.pause();
    let key = wanted("mark", Mode::Exclusive).key;
    let mark = ValueChange::new(When::Always, Some(("begun".to_owned(), Ttl::Never)));
    assert!(ValueStore::change(&master.client().await, &key, &mark).await.unwrap());
    let store = client(url(&master, PATIENT)).await;
    assert_unknown(&store.value(&key).await.unwrap_err(), "only 0 of 1 replicas");
    replica.resume();
    assert_eq!(store.value(&key).await.unwrap().unwrap(), "begun");
}

#[tokio::test]
async fn without_the_setting_no_call_waits_and_no_read_writes() {
    let server = RedisServer::start();
    let store = client(format!("{}?replicas=0&{PATIENT}", server.plain_url())).await;
    store.value(&wanted("job", Mode::Exclusive).key).await.unwrap();
    assert_eq!(server.figure("rdb_changes_since_last_save").await, 0);
    hold_each_mode(&store).await;
    assert!(!server.counts().await.contains_key("wait"));
}

#[cfg(feature = "stress")]
mod long {
    use tasklock_tests::{eventually, servers::RedisCluster, shared::suites::run_all};

    use super::*;

    async fn cluster() -> (RedisCluster, String) {
        let cluster = <RedisCluster as Server>::start().await;
        let url = format!("{}?replicas=1&{PATIENT}", cluster.plain_url());
        let store = client(url.clone()).await;
        for key in cluster.key_in_each("probe").await {
            eventually("the replica confirms", async || store.value(&wanted(&key, Mode::Exclusive).key).await.is_ok())
                .await;
        }
        (cluster, url)
    }

    #[tokio::test]
    async fn the_suite_passes_in_a_cluster() {
        let (cluster, url) = cluster().await;
        run_all(async || client(url.clone()).await).await;
        cluster.assert_clean().await;
    }

    #[tokio::test]
    async fn wait_follows_a_renewal_to_the_node_that_has_run_it() {
        let (cluster, url) = cluster().await;
        let store = client(url).await;
        let [.., first_replica, second_replica, _] = cluster.nodes() else { panic!("six nodes") };
        for mode in [Mode::Exclusive, Mode::Shared] {
            let [key, ..] = cluster.key_in_each(&format!("{mode:?}")).await;
            let slot = cluster.slot_of(&key).await;
            let claim = permanent(&hold(&store, &key, mode).await);
            let depends_on = async |replica: &RedisServer| {
                replica.pause();
                assert_unknown(&renew(&store, &claim).await.unwrap_err(), "only 0 of 1 replicas");
                replica.resume();
                assert_matches!(renew(&store, &claim).await.unwrap(), RenewReply::Held { .. });
            };
            cluster.begin_move(slot, 0, 1).await;
            depends_on(first_replica).await;
            // The first node now answers ASK, and the second one NOSCRIPT.
            cluster.move_keys(slot, 0, 1).await;
            depends_on(second_replica).await;
            // The first node now answers MOVED.
            cluster.end_move(slot, 0, 1).await;
            depends_on(second_replica).await;
        }
    }
}
