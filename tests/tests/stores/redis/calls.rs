//! How many calls, commands and allocations a lock needs, and how steps share calls.

use std::{assert_matches, collections::BTreeMap, pin::pin, time::Duration};

use tasklock::{
    Locker, Ttl,
    backend::{AcquireReply, AsyncLock, Claim, Clock, Intent, LeaseId, RenewReply, Request},
    connect,
    inspect::Owner,
    keys::Key,
    testing::{poll_times, until_quiet},
};
use tasklock_tests::{child::in_own_process, servers::RedisServer};
use tokio::{runtime::Builder, task::JoinSet};

use crate::MEMORY;

/// Of up to 64 concurrent steps, eight have calls of their own, and the others share four.
const CALLS: u64 = 12;

pub(super) fn request(key: &str, intent: Intent) -> Request {
    let (owner, now) = (Owner::named("test"), Clock::current().now());
    Request::new(Key::new(key).unwrap(), LeaseId::fresh(), Ttl::For(Duration::from_secs(30)), intent, owner, now)
}

/// The commands that the server has carried out, except those for connections and for counting.
pub(super) async fn work(server: &RedisServer) -> BTreeMap<String, u64> {
    let mut counts = server.counts().await;
    for name in ["info", "hello", "ping", "client|setinfo", "config|resetstat", "subscribe"] {
        counts.remove(name);
    }
    counts
}

fn counts(counts: &[(&str, u64)]) -> BTreeMap<String, u64> {
    counts.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect()
}

/// The header of `lock.lua` lists these commands.
#[tokio::test]
async fn an_uncontended_lock_takes_two_calls() {
    let server = RedisServer::start();
    let lock = connect(server.url()).await.unwrap();
    lock.acquire("job").await.unwrap().release().await.unwrap();
    server.reset_counts().await;
    lock.acquire("job").await.unwrap().release().await.unwrap();
    let expected = [("evalsha", 2), ("time", 1), ("exists", 2), ("set", 2), ("get", 1), ("del", 1)];
    assert_eq!(work(&server).await, counts(&expected));
}

/// `benches/README.md` states these numbers. A change that raises one needs a reason.
#[test]
fn an_uncontended_lock_makes_few_allocations() {
    const LOCKS: usize = 500;
    let allocations = async |address: &str| {
        let lock = connect(address).await.unwrap();
        lock.synchronized("job", async {}).await.unwrap();
        let region = stats_alloc::Region::new(MEMORY);
        for _ in 0..LOCKS {
            // As the macro calls it. `synchronized` also boxes its body.
            lock.synchronized_with("job", |_| async {}).await.unwrap();
        }
        // The division drops the few allocations of timers and heartbeats.
        (region.change().allocations + region.change().reallocations) / LOCKS
    };
    let count = async || {
        let server = RedisServer::start();
        let counts = [allocations("memory:").await, allocations(&server.url()).await];
        // With the feature `metrics`, a debug build makes the labels of metrics even without a recorder.
        assert_matches!(counts, [5, 25] | [15, 36], "allocations on memory and on Redis: {counts:?}");
    };
    in_own_process(|_| {}, || Builder::new_current_thread().enable_all().build().unwrap().block_on(count()));
}

/// A reader alone, and a reader next to another one.
#[tokio::test]
async fn a_reader_takes_two_calls() {
    let server = RedisServer::start();
    let lock = connect(server.url()).await.unwrap();
    let reader = lock.rw("job").reader();
    reader.acquire().await.unwrap().release().await.unwrap();
    server.reset_counts().await;
    let one = reader.acquire().await.unwrap();
    let taking = [
        ("evalsha", 1),
        ("time", 1),
        ("exists", 1),
        ("get", 1),
        ("set", 2),
        ("unlink", 1),
        ("zadd", 1),
        ("hset", 1),
        ("pexpire", 2),
    ];
    assert_eq!(work(&server).await, counts(&taking));
    server.reset_counts().await;
    let two = reader.acquire().await.unwrap();
    assert!(!work(&server).await.contains_key("pexpire"), "the keys already last long enough for the second reader");
    server.reset_counts().await;
    two.release().await.unwrap();
    let leaving = [("evalsha", 1), ("time", 1), ("exists", 1), ("get", 1), ("zcount", 1), ("zscore", 1), ("hget", 1)];
    let mut expected = counts(&leaving);
    expected.extend(counts(&[("zrem", 1), ("hdel", 1)]));
    assert_eq!(work(&server).await, expected);
    server.reset_counts().await;
    one.release().await.unwrap();
    let mut expected = counts(&leaving);
    expected.extend(counts(&[("unlink", 1)]));
    assert_eq!(work(&server).await, expected, "the last release must delete all keys");
}

/// Several locks are acquired, inspected and released with few calls.
#[tokio::test]
async fn several_locks_share_a_call() {
    let server = RedisServer::start();
    let lock = connect(server.url()).await.unwrap();
    let names: Vec<_> = (0..64).map(|n| format!("job {n}")).collect();
    let all = lock.all(names.clone());
    all.acquire().await.unwrap().release().await.unwrap();
    server.reset_counts().await;
    let guards = all.acquire().await.unwrap();
    assert_eq!(work(&server).await["evalsha"], 1, "to acquire all locks");
    server.reset_counts().await;
    assert_eq!(lock.inspect_all(names).await.unwrap().iter().filter(|(_, state)| !state.is_free()).count(), 64);
    assert!(work(&server).await["evalsha"] <= CALLS, "to inspect all locks");
    server.reset_counts().await;
    guards.release().await.unwrap();
    assert!(work(&server).await["evalsha"] <= CALLS, "to release all locks");
}

/// Clients compete for a lock. Each acquisition takes about three calls: a request that waits, a confirmation, and a
/// release.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_contended_lock_takes_three_calls() {
    const CLIENTS: u64 = 8;
    const TURNS: u64 = 25;
    let server = RedisServer::start();
    let mut lockers = Vec::new();
    for _ in 0..CLIENTS {
        lockers.push(connect(server.url()).await.unwrap());
    }
    lockers[0].acquire("warm").await.unwrap().release().await.unwrap();
    server.reset_counts().await;
    let mut tasks = JoinSet::new();
    for lock in &lockers {
        let lock = lock.clone();
        tasks.spawn(async move {
            for _ in 0..TURNS {
                lock.acquire("job").await.unwrap().release().await.unwrap();
            }
        });
    }
    while let Some(task) = tasks.join_next().await {
        task.unwrap();
    }
    let calls = work(&server).await;
    let all = calls["evalsha"] + calls.get("eval").unwrap_or(&0);
    assert!(all <= CLIENTS * TURNS * 7 / 2, "{all} calls for {} acquisitions", CLIENTS * TURNS);
}

#[tokio::test]
async fn many_renewals_share_few_calls() {
    let server = RedisServer::start();
    let client = server.client().await;
    let mut claims = Vec::new();
    for i in 0..300 {
        let request = request(&format!("job {i}"), Intent::Try);
        assert_matches!(client.try_acquire(&request).await, Ok(AcquireReply::Granted(_)));
        claims.push(Claim::of(&request));
    }
    let unknown = Claim::of(&request("job 7", Intent::Try));
    claims.insert(100, unknown);
    server.reset_counts().await;
    let renewed = client.renew(&claims).await;
    assert_eq!(renewed.len(), 301);
    for (i, outcome) in renewed.iter().enumerate() {
        let not_held = matches!(outcome, Ok(RenewReply::NotHeld));
        assert_eq!(not_held, i == 100, "{i}: {outcome:?}");
    }
    assert_eq!(work(&server).await["evalsha"], 5);
}

/// Each acquisition has its own answer.
#[tokio::test]
async fn concurrent_requests_share_calls() {
    let server = RedisServer::start();
    let lock = connect(server.url()).await.unwrap();
    lock.acquire("warm").await.unwrap().release().await.unwrap();
    server.reset_counts().await;
    let mut tasks = JoinSet::new();
    for i in 0..64 {
        let lock = lock.clone();
        tasks.spawn(async move { lock.acquire(format!("job {i}")).await.unwrap() });
    }
    let mut guards = Vec::new();
    while let Some(guard) = tasks.join_next().await {
        guards.push(guard.unwrap());
    }
    let calls = work(&server).await["evalsha"];
    assert!(calls <= CALLS, "{calls} calls");
    let keys: std::collections::BTreeSet<_> = guards.iter().map(|guard| guard.key().name().to_owned()).collect();
    assert_eq!(keys.len(), 64);
    assert!(guards.iter().all(|guard| guard.is_held()));
    server.reset_counts().await;
    drop(guards);
    until_quiet(&lock).await;
    let calls = work(&server).await["evalsha"];
    assert!(calls <= CALLS, "{calls} calls to release all locks");
    assert!(server.keys().await.keys().all(|key| key.ends_with(":fence")));
}

/// A cancelled call does not affect the calls that were sent with it.
#[tokio::test]
async fn a_cancelled_call_does_not_affect_other_calls() {
    let server = RedisServer::start();
    let lock: Locker = connect(server.url()).await.unwrap();
    for polls in 1..6 {
        let mut tasks = JoinSet::new();
        for i in 0..8 {
            let lock = lock.clone();
            tasks.spawn(async move { drop(lock.acquire(format!("job {i}")).await.unwrap()) });
        }
        let _ = poll_times(pin!(lock.acquire("gone")), polls).await;
        while let Some(task) = tasks.join_next().await {
            task.unwrap();
        }
    }
    until_quiet(&lock).await;
    assert!(lock.inspect("gone").await.unwrap().is_free());
}

/// Calls that were started but are not polled do not block other calls.
#[tokio::test]
async fn calls_that_are_not_polled_do_not_block_other_calls() {
    let server = RedisServer::start();
    let lock: Locker = connect(server.url()).await.unwrap();
    let soon = Duration::from_secs(30);
    {
        let (mut a, mut b) = (pin!(lock.acquire("a")), pin!(lock.acquire("b")));
        for _ in 0..2 {
            assert!(poll_times(a.as_mut(), 1).await.is_none() || poll_times(b.as_mut(), 1).await.is_none());
        }
        let third = tokio::time::timeout(soon, lock.acquire("c")).await.expect("a free lock");
        third.unwrap().release().await.unwrap();
    }
    {
        // More than the callers that may send their own step.
        let mut forgotten: Vec<_> = (0..20).map(|n| Box::pin(lock.acquire(format!("forgotten {n}")))).collect();
        for call in &mut forgotten {
            assert!(poll_times(call.as_mut(), 1).await.is_none());
        }
        drop(tokio::time::timeout(soon, lock.acquire("next")).await.expect("a free lock").unwrap());
    }
    let guard = lock.acquire("d").await.unwrap();
    let mut question = pin!(lock.inspect("e"));
    let _ = poll_times(question.as_mut(), 1).await;
    tokio::time::timeout(soon, guard.release()).await.expect("an answer").unwrap();
    assert!(question.await.unwrap().is_free());
}
