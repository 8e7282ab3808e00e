//! Nodes of a quorum that are killed, paused or lose their data. With a majority left, locks keep working. Without a
//! majority, errors report an outage and not contention. Fencing tokens always rise.

use std::{
    assert_matches,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tasklock::{
    Fence, FencingToken, Guard, LockError, Locker, LossReason, QuorumLock, Renew, Ttl,
    backend::{AcquireReply, AsyncLock, Claim, Clock, Intent, LeaseId, ReleaseReply, Request},
    connect,
    inspect::Owner,
    keys::Key,
    locks::ReleaseOutcome,
    redis,
    testing::{poll_times, until_quiet},
};
use tasklock_tests::{connected, eventually, script::QUORUM_SCRIPT, servers::RedisQuorum, soon, wait_queue::got};
use tokio::task::JoinHandle;

pub(super) const LONG: Duration = Duration::from_secs(7200);

pub(super) const ALL: [usize; 5] = [0, 1, 2, 3, 4];

pub(super) async fn locker(quorum: &RedisQuorum) -> Locker {
    connected(|| connect(quorum.url())).await
}

pub(super) fn waiting(lock: &Locker) -> JoinHandle<Result<Guard, LockError>> {
    let lock = lock.clone();
    tokio::spawn(async move { lock.acquire("job").await })
}

pub(super) fn request(ttl: Duration) -> Request {
    let (owner, now) = (Owner::named("test"), Clock::current().now());
    let key = Key::new("tasklock:job").unwrap();
    Request::new(key, LeaseId::fresh(), Ttl::For(ttl), Intent::Try, owner, now)
}

/// Repeats the attempt as core does if nodes answer late. They then cause an error, or look like a split vote with a short pause.
pub(super) async fn granted(lock: &QuorumLock, request: &Request) -> FencingToken {
    let attempts = async {
        loop {
            match lock.try_acquire(request).await {
                Ok(AcquireReply::Granted(grant)) => return grant.token.unwrap(),
                Ok(AcquireReply::Busy(busy)) if busy.retry_in.is_some_and(|pause| pause.as_secs() == 0) => {}
                Err(error) if error.is_retryable() => {}
                other => panic!("not granted: {other:?}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    soon("the lock is granted", attempts).await
}

fn is_outage(error: &LockError) -> bool {
    error.is_retryable() && !error.is_contended()
}

/// The highest number of votes for the same lease.
pub(super) async fn most(quorum: &RedisQuorum, nodes: &[usize]) -> usize {
    let votes = quorum.votes(nodes, "tasklock:job").await;
    votes
        .iter()
        .filter(|vote| !vote.is_empty())
        .map(|vote| votes.iter().filter(|v| *v == vote).count())
        .max()
        .unwrap_or(0)
}

/// Sends a step of an unknown client to a node, which must accept it.
pub(super) async fn vote_of_unknown_client(quorum: &RedisQuorum, node: usize, what: &str, ballot: u64) {
    assert_eq!(step_of_unknown_client(quorum, node, what, ballot).await, redis::Value::Int(1), "{what}");
}

async fn step_of_unknown_client(quorum: &RedisQuorum, node: usize, what: &str, ballot: u64) -> redis::Value {
    let mut call = redis::cmd("EVAL");
    call.arg(QUORUM_SCRIPT).arg(1).arg("{tasklock:job}:1:vote").arg(60_000).arg(0);
    call.arg(what)
        .arg("0000000000000000000000000000beef")
        .arg(ballot)
        .arg(60_000)
        .arg("1 host app stranger")
        .arg("")
        .arg(0);
    call.query_async(&mut quorum.nodes[node].connection().await).await.unwrap()
}

/// A full server refuses new data, but it still accepts renewals and releases.
#[tokio::test]
async fn full_nodes_accept_renewals_and_releases() {
    // As if nobody had used the quorum for an hour, so that each node has to write a new lower limit for ballots.
    full_nodes("max_ttl=60s", |mark| format!("{} 0", mark.rsplit_once(' ').unwrap().0)).await;
    // As if each node had restarted, so that it has to write its new ID.
    full_nodes("max_ttl=60s&durable=true", |mark| format!("0{}", &mark[1..])).await;
}

/// `change` replaces the boot mark of each node before the nodes are full.
async fn full_nodes(settings: &str, change: fn(&str) -> String) {
    let quorum = RedisQuorum::start(settings).await;
    let (here, there) = (locker(&quorum).await, locker(&quorum).await);
    let held = here.acquire("job").await.unwrap();
    for node in &quorum.nodes {
        let mark: String = node.ask(&["GET", "tasklock:1:boot"]).await;
        let _: redis::Value = node.ask(&["SET", "tasklock:1:boot", &change(&mark)]).await;
    }
    let limit = async |bytes: &str| {
        for node in &quorum.nodes {
            let _: redis::Value = node.ask(&["CONFIG", "SET", "maxmemory", bytes]).await;
        }
    };
    limit("1").await;
    held.extend(Duration::from_secs(50)).await.unwrap();
    assert_eq!(held.release().await.unwrap(), ReleaseOutcome::Released);
    until_quiet(&here).await;
    assert_eq!(most(&quorum, &ALL).await, 0, "some votes were not released");
    // A release that is repeated because its reply was lost.
    for what in ["leave", "drop"] {
        assert_eq!(step_of_unknown_client(&quorum, 0, what, 7).await, redis::Value::Int(0), "{what}");
    }
    limit("0").await;
    there.acquire("job").await.unwrap().release().await.unwrap();
}

/// The nodes are killed and not paused, so their connections close.
#[tokio::test]
async fn a_quorum_works_with_a_minority_down() {
    let quorum = RedisQuorum::start("").await;
    let (here, there) = (locker(&quorum).await, locker(&quorum).await);
    let held = here.key("job").ttl(Duration::from_secs(3)).acquire().await.unwrap();
    quorum.nodes[0].kill();
    quorum.nodes[3].kill();
    // The other nodes renew the lease for longer than its ttl.
    while held.held() < Duration::from_secs(5) {
        assert!(there.acquire_if_free("job").await.unwrap().is_none());
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(held.is_held());
    let waiter = waiting(&there);
    let token = held.fencing_token();
    assert_eq!(held.release().await.unwrap(), ReleaseOutcome::Released);
    let next = got(waiter).await;
    assert!(next.fencing_token() > token);
    // A new client can connect.
    let third = locker(&quorum).await;
    third.ping().await.unwrap();
    assert_eq!(third.inspect("job").await.unwrap().holder.unwrap().token, Some(next.fencing_token()));
}

#[tokio::test]
async fn a_majority_down_is_an_outage() {
    let quorum = RedisQuorum::start("max_ttl=2s&ttl=2s").await;
    let (here, there) = (locker(&quorum).await, locker(&quorum).await);
    let held = here.acquire("job").await.unwrap();
    for node in &quorum.nodes[..3] {
        node.kill();
    }
    // The other two nodes have votes for the holder. Without a majority, this is still no contention.
    let error = soon("a try ends", there.acquire_if_free("job")).await.unwrap_err();
    assert!(is_outage(&error), "{error}");
    let error = soon("a wait ends", there.key("other").wait(Duration::from_millis(300)).acquire()).await.unwrap_err();
    assert!(is_outage(&error), "{error}");
    assert!(there.ping().await.is_err() && there.inspect("job").await.is_err());
    assert_eq!(soon("the holder is notified of the loss", held.lost()).await, LossReason::Unreachable);
    let late = soon("no connection", quorum.config().connect()).await.unwrap_err();
    assert!(is_outage(&late), "{late}");
    let token = held.fencing_token();
    let waiter = waiting(&there);
    for node in &quorum.nodes[..3] {
        node.restart();
    }
    // The restarted nodes may have lost votes, so they wait before they vote again.
    assert!(got(waiter).await.fencing_token() > token);
    drop(held);
    soon("the locker has no calls left", until_quiet(&here)).await;
}

/// `timeout` and ttl are so long that the test fails if a call waits for a paused node.
#[tokio::test]
async fn calls_do_not_wait_for_slow_nodes() {
    let quorum = RedisQuorum::start("max_ttl=24h&ttl=2h&timeout=60s").await;
    let (here, there) = (locker(&quorum).await, locker(&quorum).await);
    for slow in [1, 2] {
        let paused = &quorum.nodes[..slow];
        paused.iter().for_each(|node| node.pause());
        let held = soon("granted", here.acquire("job")).await.unwrap();
        assert!(soon("refused", there.acquire_if_free("job")).await.unwrap().is_none());
        assert!(!soon("seen", there.inspect("job")).await.unwrap().is_free());
        soon("renewed", held.extend(LONG)).await.unwrap();
        let waiter = waiting(&there);
        assert_eq!(soon("released", held.release()).await.unwrap(), ReleaseOutcome::Released);
        drop(got(waiter).await);
        soon("the locker has no calls left", until_quiet(&there)).await;
        paused.iter().for_each(|node| node.resume());
        // The votes of requests that the paused nodes received late are withdrawn.
        eventually("no vote is left", async || most(&quorum, &ALL).await == 0).await;
    }
}

/// All nodes lose their data. The next client gets the lock after the first lease has expired, with a higher token.
#[tokio::test]
async fn tokens_rise_even_if_all_nodes_lose_their_data() {
    let quorum = RedisQuorum::start("max_ttl=2s&ttl=2s").await;
    let lock = locker(&quorum).await;
    let held = lock.key("job").renew(Renew::Off).acquire().await.unwrap();
    for node in &quorum.nodes {
        node.kill();
        node.restart_empty();
    }
    let other = locker(&quorum).await;
    let next = got(waiting(&other)).await;
    assert!(!held.is_held(), "two holders");
    assert!(next.fencing_token() > held.fencing_token());
}

/// A release notifies the waiter, also with two of five nodes down.
#[tokio::test]
async fn a_release_notifies_a_waiter() {
    let quorum = RedisQuorum::start("").await;
    let (here, there) = (quorum.client().await, quorum.client().await);
    for down in [false, true] {
        if down {
            quorum.nodes[0].kill();
            quorum.nodes[4].kill();
        }
        let (held, mut waits) = (request(Duration::from_secs(50)), request(Duration::from_secs(50)));
        waits.intent = Intent::Wait;
        granted(&here, &held).await;
        assert_matches!(there.try_acquire(&waits).await, Ok(AcquireReply::Busy(_)));
        let mut wait = pin!(there.wait(&waits));
        assert!(poll_times(wait.as_mut(), 1).await.is_none(), "the waiter was notified while the lock was held");
        assert_matches!(here.release(&Claim::of(&held)).await, Ok(ReleaseReply::Released));
        soon("the waiter is notified", wait).await.unwrap();
        let mut again = waits.clone();
        again.intent = Intent::Poll { attempt: 1 };
        granted(&there, &again).await;
        assert_matches!(there.release(&Claim::of(&waits)).await, Ok(ReleaseReply::Released));
    }
}

/// Four tasks of one client acquire the lock in a loop. Another client still gets it in turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_client_does_not_starve_another() {
    let quorum = RedisQuorum::start("").await;
    let (hot, other) = (locker(&quorum).await, locker(&quorum).await);
    let (taken, done) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let (hot, taken, done) = (hot.clone(), taken.clone(), done.clone());
        tasks.spawn(async move {
            while !done.load(Ordering::SeqCst) {
                hot.acquire("job").await.unwrap().release().await.unwrap();
                taken.fetch_add(1, Ordering::SeqCst);
            }
        });
    }
    eventually("the tasks of one client use the lock", async || taken.load(Ordering::SeqCst) > 20).await;
    let mut passed_over = 0;
    for _ in 0..100 {
        let before = taken.load(Ordering::SeqCst);
        soon("the other client gets the lock", other.acquire("job")).await.unwrap().release().await.unwrap();
        passed_over += u32::from(taken.load(Ordering::SeqCst) > before + 2);
    }
    // Without turns, this happens every third time.
    assert!(passed_over < 15, "{passed_over} of 100 times, more than two acquisitions came first");
    done.store(true, Ordering::SeqCst);
    while let Some(task) = soon("all tasks end", tasks.join_next()).await {
        task.unwrap();
    }
}

/// Each node is killed and loses its data in turn. The lock has one holder at a time, and tokens rise.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_holder_at_a_time_through_restarts() {
    let quorum = Arc::new(RedisQuorum::start("max_ttl=2s&ttl=2s").await);
    let (fence, inside) = (Arc::new(Fence::new()), Arc::new(AtomicU64::new(0)));
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let (lock, fence, inside) = (locker(&quorum).await, fence.clone(), inside.clone());
        tasks.spawn(async move {
            for _ in 0..40 {
                let guard = lock.key("job").acquire().await.unwrap();
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two tasks held the lock at once");
                fence.admit(guard.fencing_token()).unwrap();
                tokio::time::sleep(Duration::from_millis(2)).await;
                inside.fetch_sub(1, Ordering::SeqCst);
                drop(guard);
            }
        });
    }
    for node in [0, 1, 2, 3, 4] {
        let (seen, quorum) = (fence.seen(), quorum.clone());
        eventually("the tasks continue", async || fence.seen().get() > seen.get() || tasks.is_empty()).await;
        tokio::task::spawn_blocking(move || {
            quorum.nodes[node].kill();
            quorum.nodes[node].restart_empty();
        })
        .await
        .unwrap();
    }
    while let Some(task) = soon("all tasks end", tasks.join_next()).await {
        task.unwrap();
    }
}

#[cfg(feature = "stress")]
mod load {
    use tasklock_tests::servers::Proxy;
    use tokio::{runtime::Handle, task::JoinSet};

    use super::*;

    /// The number of pending requests to a slow node is limited. Nobody waits for its replies, so they could pile up.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn pending_requests_to_a_slow_node_are_limited() {
        let quorum = RedisQuorum::start("").await;
        let proxy = Proxy::delaying(quorum.nodes[4].port(), Duration::from_millis(333)).await;
        let slow = proxy.port();
        let lock = connect(quorum.url().replace(&quorum.nodes[4].port().to_string(), &slow.to_string())).await.unwrap();
        let mut crew = JoinSet::new();
        for task in 0..32 {
            let lock = lock.clone();
            crew.spawn(async move {
                // A fixed rate, so that a fast machine does not have more requests in flight.
                let mut pace = tokio::time::interval(Duration::from_millis(30));
                for turn in 0..200 {
                    pace.tick().await;
                    lock.acquire(format!("{task} {turn}")).await.unwrap().release().await.unwrap();
                }
            });
        }
        while let Some(done) = crew.join_next().await {
            done.unwrap();
        }
        let tasks = Handle::current().metrics().num_alive_tasks();
        assert!(tasks < 4_000, "{tasks} tasks are running after 6400 locks were acquired and released");
    }
}
