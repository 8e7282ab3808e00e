//! Pools on a real server: cancelled and killed waiters, large assignments, and keys that expire.

use std::{
    collections::HashSet,
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tasklock::{
    Locker, Renew, Ttl,
    backend::LeaseId,
    locks::Pool,
    redis::{self, Value, aio::MultiplexedConnection},
    testing::{Faulty, Op, until_quiet},
};
use tasklock_tests::{
    eventually,
    pools::drop_everywhere,
    processes::Worker,
    script::{Lock, POOL_SCRIPT, Peer},
    servers::RedisServer,
};

const MANY: usize = 20_000;

async fn pool(server: &RedisServer) -> (Locker, Pool) {
    let lock = Locker::new(server.client().await).unwrap();
    let pool = lock.pool("licences");
    (lock, pool)
}

async fn members(pool: &Pool) -> HashSet<String> {
    pool.members().await.unwrap().iter().map(|member| member.to_string()).collect()
}

fn numbered(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("licence {number}"))
}

async fn drop_everywhere_in_redis(on: Op) {
    let server = RedisServer::start();
    let make = async || {
        let (backend_here, faults) = Faulty::new(server.client().await);
        ((Locker::new(backend_here).unwrap(), faults), Locker::new(server.client().await).unwrap())
    };
    drop_everywhere(make, on).await;
    for (key, ttl) in server.keys().await {
        let stays = key.ends_with(":1:pool:members") || key == "{tasklock:}:1:fence";
        assert!(stays || ttl > 0, "{key} never ends");
        assert!(!key.contains(":lock:") && !key.contains(":hold:") && !key.contains("stage"), "{key} is left");
    }
    let nobody_listens = async || server.ask::<Vec<String>>(&["PUBSUB", "CHANNELS"]).await.is_empty();
    eventually("no client is subscribed to an inbox", nobody_listens).await;
}

#[tokio::test]
async fn failed_withdrawals_leave_nothing() {
    drop_everywhere_in_redis(Op::Release).await;
}

/// The member of a killed process is free after the ttl. A killed waiter does not delay the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_killed_processes_come_back() {
    let server = RedisServer::start();
    let (_lock, pool) = pool(&server).await;
    pool.assign(["a"]).await.unwrap();
    let short = format!("{}&ttl=2s", server.url());
    let mut holder = Worker::start(&short).await;
    let answer = holder.ask("member licences").await;
    let token: u64 = answer.strip_prefix("member ").unwrap().strip_suffix(" a").unwrap().parse().unwrap();
    let mut waiters = Vec::new();
    for waiting in 1..=3 {
        let mut waiter = Worker::start(&short).await;
        waiter.order("member licences").await;
        eventually("the waiter is in the wait queue", async || pool.health().await.unwrap().waiters == waiting).await;
        waiters.push(waiter);
    }
    let mut third = waiters.pop().unwrap();
    let mut second = waiters.pop().unwrap();
    waiters.pop().unwrap().kill().await;
    holder.kill().await;
    let answer = second.answer().await;
    let next: u64 = answer.strip_prefix("member ").unwrap().strip_suffix(" a").unwrap().parse().unwrap();
    assert!(next > token, "{next} after {token}");
    second.finish().await;
    assert!(third.answer().await.ends_with(" a"));
    third.finish().await;
    eventually("the lock is released", async || pool.health().await.unwrap().free == 1).await;
}

/// 20,000 members are assigned in parts, so the server answers other clients meanwhile. They see the old members until
/// the assignment is complete.
#[tokio::test]
async fn a_large_assignment_is_done_in_parts() {
    let server = RedisServer::start();
    let (_lock, pool) = pool(&server).await;
    pool.assign(["before"]).await.unwrap();
    server.reset_counts().await;
    let (done, pings, seen_before) = (Arc::new(AtomicBool::new(false)), AtomicU64::new(0), AtomicU64::new(0));
    let mut pinger = server.connection().await;
    let ping = async {
        while !done.load(Ordering::Relaxed) {
            let _: String = redis::cmd("PING").query_async(&mut pinger).await.unwrap();
            pings.fetch_add(1, Ordering::Relaxed);
        }
    };
    let look = async {
        while !done.load(Ordering::Relaxed) {
            match pool.len().await.unwrap() as usize {
                1 => _ = seen_before.fetch_add(1, Ordering::Relaxed),
                MANY => {}
                some => panic!("{some} members: neither the old nor the new number"),
            }
        }
    };
    let assign = async {
        pool.assign(numbered(MANY)).await.unwrap();
        done.store(true, Ordering::Relaxed);
    };
    tokio::join!(ping, look, assign);
    // The server answers other calls between the parts.
    let parts = MANY.div_ceil(256) as u64;
    let counts = server.counts().await;
    assert_eq!((counts["zmscore"], counts["zadd"], counts["rename"]), (parts, 2 * parts, 2), "{counts:?}");
    assert!(pings.load(Ordering::Relaxed) >= parts / 4, "{pings:?} answered");
    assert!(seen_before.load(Ordering::Relaxed) > 0);
    assert_eq!(members(&pool).await, numbered(MANY).collect());
}

/// All keys of a pool expire, except for members and leases without expiry. A cancelled assignment has no effect.
#[tokio::test]
async fn all_keys_except_members_expire() {
    let server = RedisServer::start();
    let (lock, pool) = pool(&server).await;
    pool.assign(["a", "b"]).await.unwrap();
    let guard = pool.clone().affinity("tenant 7").acquire().await.unwrap();
    let endless = pool.clone().ttl(Ttl::Never).acquire().await.unwrap();
    assert_eq!(server.ask::<i64>(&["PTTL", "{tasklock:licences}:1:pool:lock:b"]).await, -1);
    let waiting = tokio::spawn({
        let pool = pool.clone();
        async move { pool.acquire().await }
    });
    eventually("the waiter is in the wait queue", async || pool.health().await.unwrap().waiters == 1).await;
    let mut watcher = server.connection().await;
    // No pause between these requests, so they keep pace with the parts on any machine.
    let first_part_is_stored = async {
        let mut exists = redis::cmd("EXISTS");
        exists.arg("{tasklock:licences}:1:pool:stages");
        while !exists.query_async::<bool>(&mut watcher).await.unwrap() {}
    };
    tokio::select! {
        () = first_part_is_stored => {}
        outcome = pool.assign(numbered(MANY)) => panic!("the assignment ended before it was cancelled: {outcome:?}"),
    }
    // After this answer, the cancelled assignment has no call in progress.
    lock.ping().await.unwrap();
    let mut parts = HashSet::new();
    for (key, ttl) in server.keys().await {
        if key == "{tasklock:}:1:fence" {
            continue;
        }
        let part = key.strip_prefix("{tasklock:licences}:1:").unwrap_or_else(|| panic!("{key}: unexpected key"));
        let part = part.strip_prefix("pool:").unwrap().split(':').next().unwrap().to_owned();
        let never = part == "members" || key.ends_with("lock:b") || (part == "hold" && ttl == -1);
        assert_eq!(ttl == -1, never, "{key}: {ttl}");
        parts.insert(part);
    }
    let all = ["members", "lock", "hold", "had", "queue", "leases", "wants", "stages", "stage"];
    assert_eq!(parts, all.map(str::to_owned).into());
    assert_eq!(members(&pool).await, HashSet::from(["a", "b"].map(str::to_owned)));
    endless.release().await.unwrap();
    drop((guard, waiting.await.unwrap().unwrap()));
    until_quiet(&lock).await;
    pool.clear().await.unwrap();
    let left = server.keys().await;
    let ends = |key: &String| ["members", ":lock:", ":hold:"].iter().all(|part| !key.contains(part));
    assert!(left.keys().all(ends), "{left:?}");
}

/// A member that is acquired during an assignment is held afterwards, and a member that is released is free.
#[tokio::test]
async fn an_assignment_respects_concurrent_changes() {
    let server = RedisServer::start();
    let (lock, pool) = pool(&server).await;
    pool.assign(["a", "b", "c"]).await.unwrap();
    let before = pool.clone().ttl(Ttl::Never).acquire().await.unwrap();
    assert_eq!(before.member(), "a");
    let mut by_hand = ByHand::new(&server).await;
    assert_eq!(by_hand.step(&["stage", "x", "a", "b", "d"]).await, Value::Int(1));
    before.release().await.unwrap();
    let (b, c) = (pool.acquire().await.unwrap(), pool.acquire().await.unwrap());
    assert_eq!((b.member(), c.member()), ("b", "c"));
    let meanwhile = pool.clone().renew(Renew::Off).acquire().await.unwrap();
    assert_eq!(meanwhile.member(), "a");
    meanwhile.extend(Duration::from_secs(3600)).await.unwrap();
    assert_eq!(by_hand.step(&["swap", "x", "3"]).await, Value::Int(1));
    let health = pool.health().await.unwrap();
    assert_eq!((health.locked, health.free), (2, 1), "a and b are held, d is free, and c belongs to nothing");
    let d = pool.acquire().await.unwrap();
    assert_eq!(d.member(), "d");
    assert!(pool.acquire_if_free().await.unwrap().is_none());
    c.release().await.unwrap();
    assert!(pool.acquire_if_free().await.unwrap().is_none(), "`c` is no longer a member");
    meanwhile.release().await.unwrap();
    assert_eq!(pool.acquire().await.unwrap().member(), "a");
    drop((b, d));
    until_quiet(&lock).await;
}

/// An assignment that has lost a part has no effect. At most eight assignments can be in progress.
#[tokio::test]
async fn an_assignment_takes_effect_completely_or_not_at_all() {
    let server = RedisServer::start();
    let (_lock, pool) = pool(&server).await;
    pool.assign(["a"]).await.unwrap();
    let mut by_hand = ByHand::new(&server).await;
    assert_eq!(by_hand.step(&["stage", "x", "b"]).await, Value::Int(1));
    // As if the first part had expired.
    let _: Value = server.ask(&["DEL", "{tasklock:licences}:1:pool:stage:x"]).await;
    assert_eq!(by_hand.step(&["stage", "x", "c"]).await, Value::Int(1));
    assert_eq!(by_hand.step(&["swap", "x", "2"]).await, Value::Int(0));
    assert_eq!(members(&pool).await, HashSet::from(["a".to_owned()]));
    for number in 0..8 {
        assert_eq!(by_hand.step(&["stage", &number.to_string(), "b"]).await, Value::Int(1));
    }
    assert_eq!(by_hand.step(&["stage", "one too many", "b"]).await, Value::Int(0));
    let refused = pool.assign(["b"]).await.unwrap_err();
    assert!(refused.is_retryable(), "{refused}");
    assert_eq!(by_hand.step(&["swap", "7", "1"]).await, Value::Int(1));
    pool.assign(["c"]).await.unwrap();
    assert_eq!(members(&pool).await, HashSet::from(["c".to_owned()]));
}

/// The lock of a member decides whether the member is free, and not the time in the list of members.
#[tokio::test]
async fn the_lock_of_a_member_decides_whether_it_is_free() {
    let server = RedisServer::start();
    let (lock, pool) = pool(&server).await;
    pool.assign(["a", "b"]).await.unwrap();
    let guard = pool.acquire().await.unwrap();
    let members = "{tasklock:licences}:1:pool:members";
    let _: Value = server.ask(&["ZADD", members, "-1", guard.member()]).await;
    let other = pool.acquire().await.unwrap();
    assert_ne!(guard.member(), other.member());
    let _: Value = server.ask(&["ZADD", members, "-1", guard.member()]).await;
    assert!(pool.acquire_if_free().await.unwrap().is_none(), "a member was held twice");
    let score: f64 = server.ask(&["ZSCORE", members, guard.member()]).await;
    assert!(score > 0.0, "the time in the list of members was not corrected");
    drop((guard, other));
    until_quiet(&lock).await;
}

/// A notified waiter that hangs keeps its member for 1 s, and not for its ttl. Then the next waiter gets the member.
#[tokio::test]
async fn a_notified_waiter_that_hangs_is_skipped() {
    let server = RedisServer::start();
    let (_lock, pool) = pool(&server).await;
    pool.assign(["a"]).await.unwrap();
    let guard = pool.acquire().await.unwrap();
    // This client listens, but never acquires the member.
    let (client, hung) = (LeaseId::fresh(), LeaseId::fresh());
    let mut listener = redis::Client::open(server.plain_url()).unwrap().get_async_pubsub().await.unwrap();
    listener.subscribe(format!("tasklock:1:inbox:{client}")).await.unwrap();
    let mut by_hand = ByHand::new(&server).await;
    let hung = format!("{client}.{hung}");
    by_hand.step(&["wait", &hung, "3600000", "", "1 h a n"]).await;
    let waiting = tokio::spawn({
        let pool = pool.clone();
        async move { pool.acquire().await }
    });
    eventually("both wait", async || pool.health().await.unwrap().waiters == 2).await;
    guard.release().await.unwrap();
    let next = waiting.await.unwrap().unwrap();
    assert_eq!(next.member(), "a");
    assert_eq!(by_hand.step(&["renew", &hung, "3600000"]).await, Value::Array(vec![Value::Int(0)]), "two holders");
    assert!(next.is_held());
}

/// 50 tasks wait when 100 members are added: each task gets a member.
#[tokio::test]
async fn many_waiters_get_members_at_once() {
    let server = RedisServer::start();
    let mut waiting = tokio::task::JoinSet::new();
    let (_lock, admin) = pool(&server).await;
    let mut locks = Vec::new();
    // The server takes each locker for a process of its own.
    for _ in 0..50 {
        let (lock, pool) = pool(&server).await;
        locks.push(lock);
        waiting.spawn(async move { pool.acquire().await.unwrap() });
    }
    eventually("all wait", async || admin.health().await.unwrap().waiters == 50).await;
    admin.assign(numbered(100)).await.unwrap();
    let guards =
        tokio::time::timeout(Duration::from_secs(60), waiting.join_all()).await.expect("all tasks get a member");
    let members: HashSet<&str> = guards.iter().map(|guard| guard.member()).collect();
    assert_eq!(members.len(), 50);
    assert_eq!(admin.health().await.unwrap().free, 50);
}

/// One call cannot serve 200 waiters behind 300 dead ones. So each call does a part, and a waiter makes the next call.
/// All waiters get a member, in order.
#[tokio::test]
async fn a_long_wait_queue_is_served_in_parts() {
    let lock = Lock::new().await;
    let (mut by_hand, mut there, gone) = (ByHand::new(&lock.server).await, lock.listener().await, Peer::gone());
    for dead in 0..300 {
        by_hand.ask("wait", &format!("{}.{dead:032x}", &gone.member[..32])).await;
    }
    let waiters: Vec<String> = (0..200).map(|number| format!("{}.{number:032x}", &there.member[..32])).collect();
    for waiter in &waiters {
        by_hand.ask("wait", waiter).await;
    }
    let all: Vec<String> = numbered(250).collect();
    let words: Vec<&str> = ["extend"].into_iter().chain(all.iter().map(String::as_str)).collect();
    lock.server.reset_counts().await;
    by_hand.step(&words).await;
    let told_in_one_call = async || {
        let notified = lock.server.counts().await.get("publish").copied().unwrap_or(0);
        assert!(notified <= 64 + 128 + 16, "one call notified {notified} waiters");
        lock.server.reset_counts().await;
    };
    told_in_one_call().await;
    let (last, others) = waiters.split_last().unwrap();
    assert_eq!(there.next_message().await, format!("next {last} 0"), "the last waiter is notified to poll");
    let mut has = HashSet::new();
    loop {
        let answer = by_hand.ask("poll", last).await;
        told_in_one_call().await;
        match answer.as_slice() {
            [Value::Int(_), member] => break assert!(has.insert(format!("{member:?}"))),
            [_, _, _, _, Value::Int(soon)] => assert_eq!(*soon, 10),
            other => panic!("neither a member nor a time to poll: {other:?}"),
        }
    }
    for waiter in others {
        assert_eq!(there.next_message().await, format!("next {waiter} 0"));
    }
    for waiter in others {
        match by_hand.ask("poll", waiter).await.as_slice() {
            [Value::Int(_), member] => assert!(has.insert(format!("{member:?}")), "a member was granted twice"),
            other => panic!("no member: {other:?}"),
        }
    }
}

/// Without a notification, the waiter would get its error up to ten seconds later.
#[tokio::test]
async fn a_waiter_is_notified_that_its_member_was_taken_out() {
    let lock = Lock::new().await;
    let (mut by_hand, mut there, holder) = (ByHand::new(&lock.server).await, lock.listener().await, Peer::gone());
    let waiter = there.member.clone();
    for taken_out in [&[&["shrink", "a"][..]][..], &[&["stage", "x", "b"], &["swap", "x", "1"]]] {
        by_hand.step(&["extend", "a", "b"]).await;
        by_hand.step(&["try", &holder.member, "3600000", "\ta", "1 h a n"]).await;
        by_hand.step(&["wait", &waiter, "3600000", "\ta", "1 h a n"]).await;
        for step in taken_out {
            assert_eq!(by_hand.step(step).await, Value::Int(1));
        }
        assert_eq!(there.next_message().await, format!("next {waiter} 0"));
        assert_eq!(by_hand.step(&["poll", &waiter, "3600000", "\ta", "1 h a n"]).await, Value::Int(-2));
        for member in [&waiter, &holder.member] {
            by_hand.step(&["leave", member]).await;
        }
    }
}

#[tokio::test]
async fn the_documented_rights_are_enough() {
    let document = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/stores/redis.md");
    let text = fs::read_to_string(document).expect("docs/stores/redis.md");
    let line = text.lines().find(|line| line.starts_with("ACL SETUSER locks ")).expect("the line with the ACL rule");
    let server = RedisServer::start();
    assert_eq!(server.ask::<String>(&line.split(' ').collect::<Vec<_>>()).await, "OK");
    let lock = tasklock::connect(server.url().replace("//", "//locks:secret@")).await.unwrap();
    let pool = lock.pool("licences");
    pool.assign(["a", "b"]).await.unwrap();
    pool.extend(["c"]).await.unwrap();
    pool.shrink(["c"]).await.unwrap();
    let guard = pool.clone().affinity("tenant 7").acquire().await.unwrap();
    let endless = pool.clone().ttl(Ttl::Never).acquire().await.unwrap();
    guard.extend(Duration::from_secs(60)).await.unwrap();
    guard.extend(Ttl::Never).await.unwrap();
    assert!(pool.clone().wait(Duration::from_millis(50)).acquire().await.is_err());
    let waiting = pool.acquire();
    let release = async {
        eventually("the waiter is in the wait queue", async || pool.health().await.unwrap().waiters == 1).await;
        guard.release().await.unwrap();
    };
    let (waited, ()) = tokio::join!(waiting, release);
    drop((waited.unwrap(), endless));
    until_quiet(&lock).await;
    assert_eq!(members(&pool).await.len(), 2);
    assert!(pool.contains("a").await.unwrap());
    pool.clear().await.unwrap();
    assert_eq!(server.denials().await, [""; 0]);
}

/// Sends steps of the pool script for the pool of the test.
struct ByHand(MultiplexedConnection);

impl ByHand {
    async fn new(server: &RedisServer) -> Self {
        ByHand(server.connection().await)
    }

    /// Requests any free member for an hour.
    async fn ask(&mut self, what: &str, holder: &str) -> Vec<Value> {
        match self.step(&[what, holder, "3600000", "", "1 h a n"]).await {
            Value::Array(parts) => parts,
            other => panic!("{other:?}"),
        }
    }

    async fn step(&mut self, words: &[&str]) -> Value {
        let mut call = redis::cmd("EVAL");
        call.arg(POOL_SCRIPT).arg(1).arg("{tasklock:licences}:1:pool:members").arg(words);
        call.query_async(&mut self.0).await.unwrap()
    }
}

#[cfg(feature = "stress")]
mod long {
    use super::*;

    #[tokio::test]
    async fn dropped_waits_leave_nothing() {
        drop_everywhere_in_redis(Op::TryAcquire).await;
    }
}
