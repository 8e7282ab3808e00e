//! Waiters at a Redis server: their order, their polls, and the load that they cause.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tasklock::{
    Fairness, Locker, Ttl,
    backend::{AcquireReply, AsyncLock, Claim, Intent, ReleaseReply, Request, WaitReply},
    connect,
    testing::until_quiet,
};
use tasklock_tests::{eventually, servers::RedisServer};
use tokio::task::JoinSet;

use super::calls::{request, work};

/// The backend keeps no state of waiters that have given up, or of released locks.
#[tokio::test]
async fn finished_waiters_and_released_locks_are_forgotten() {
    let server = RedisServer::start();
    let (here, there) = (server.client().await, server.client().await);
    let held = request("job", Intent::Try);
    assert_matches!(here.try_acquire(&held).await, Ok(AcquireReply::Granted(_)));
    let waiters: Vec<Request> = (0..10).map(|_| request("job", Intent::Wait)).collect();
    for waiter in &waiters {
        assert_matches!(there.try_acquire(waiter).await, Ok(AcquireReply::Busy(_)));
    }
    assert!(format!("{there:?}").contains("waiters: 10"), "{there:?}");
    let (last, others) = waiters.split_last().unwrap();
    for waiter in others {
        assert_matches!(there.release(&Claim::of(waiter)).await, Ok(ReleaseReply::NotHeld));
    }
    assert!(format!("{there:?}").contains("waiters: 1,"), "{there:?}");
    here.release(&Claim::of(&held)).await.unwrap();
    assert_matches!(there.wait(last).await, Ok(WaitReply::Granted(_)));
    assert_matches!(there.release(&Claim::of(last)).await, Ok(ReleaseReply::Released));
    assert!(format!("{there:?}").contains("waiters: 0"), "{there:?}");
    assert!(format!("{here:?}").contains("waiters: 0"), "{here:?}");
}

/// A waiting process polls about every ten seconds, and makes no other calls.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lockers_wait_without_polling() {
    const LOCKERS: u64 = 16;
    let server = RedisServer::start();
    let holder = connect(server.url()).await.unwrap();
    let held = holder.key("job").ttl(Duration::from_secs(600)).acquire().await.unwrap();
    let mut waits = JoinSet::new();
    for _ in 0..LOCKERS {
        let lock = connect(server.url()).await.unwrap();
        waits.spawn(async move { lock.acquire("job").await.unwrap().release().await });
    }
    eventually("all wait", async || holder.inspect("job").await.unwrap().waiters == Some(LOCKERS)).await;
    let count = async |what: &str| server.counts().await.get(what).copied().unwrap_or(0);
    // The first poll comes after 1 s.
    eventually("each locker has polled", async || count("evalsha").await >= 2 * LOCKERS).await;
    server.reset_counts().await;
    eventually("each locker has polled again", async || count("evalsha").await >= LOCKERS).await;
    // Polls are rarer than the pings that check the connections, however long this took.
    let (polls, beats) = (count("evalsha").await, count("ping").await);
    assert!(polls <= beats, "{polls} polls, but only {beats} heartbeats of two connections each");
    held.release().await.unwrap();
    while let Some(done) = waits.join_next().await {
        done.unwrap().unwrap();
    }
}

/// A process has one waiter at the server, but up to 64 readers. With strict order, all its tasks wait at the server.
#[tokio::test]
async fn readers_of_one_process_wait_at_the_server_together() {
    let server = RedisServer::start();
    let (lock, there) = (connect(server.url()).await.unwrap(), connect(server.url()).await.unwrap());
    let strict = tasklock::connector(&server.url()).await.unwrap().fairness(Fairness::Strict).build().unwrap();
    let kinds = |lock: &Locker| [lock.key("job"), lock.rw("job").reader(), lock.semaphore("job", 70)];
    let (bounded, with_strict_order) =
        (kinds(&lock).into_iter().zip([1, 64, 1]), kinds(&strict).into_iter().zip([70; 3]));
    for (key, at_the_server) in bounded.chain(with_strict_order) {
        let held = there.acquire("job").await.unwrap();
        let mut tasks = JoinSet::new();
        for _ in 0..70 {
            let key = key.clone();
            tasks.spawn(async move { key.acquire().await.unwrap() });
        }
        eventually("the expected number of tasks wait at the server", async || {
            there.inspect("job").await.unwrap().waiters == Some(at_the_server)
        })
        .await;
        held.release().await.unwrap();
        while let Some(guard) = tasks.join_next().await {
            drop(guard.unwrap());
        }
        until_quiet(&lock).await;
        until_quiet(&strict).await;
        assert!(there.inspect("job").await.unwrap().is_free());
    }
}

/// Permits go to the tasks of a process in the order in which they came.
#[tokio::test]
async fn permits_keep_their_order() {
    let server = RedisServer::start();
    let (lock, there) = (connect(server.url()).await.unwrap(), connect(server.url()).await.unwrap());
    let held = there.acquire("job").await.unwrap();
    let (served, mut order) = tokio::sync::mpsc::unbounded_channel();
    let mut tasks = JoinSet::new();
    for n in 1..=100 {
        let (key, served) = (lock.semaphore("job", 3), served.clone());
        tasks.spawn(key.synchronized(async move { served.send(n).unwrap() }));
        eventually("the task is in the wait queue", async || lock.inspect("job").await.unwrap().waiters == Some(n))
            .await;
    }
    held.release().await.unwrap();
    tasks.join_all().await.into_iter().for_each(Result::unwrap);
    for n in 1..=100 {
        assert_eq!(order.try_recv(), Ok(n));
    }
}

/// With strict order, the waiters of all processes get the lock in the order of their requests.
#[tokio::test]
async fn strict_order_holds_among_processes() {
    let server = RedisServer::start();
    let strict = async || tasklock::connector(&server.url()).await.unwrap().fairness(Fairness::Strict).build().unwrap();
    let (here, there) = (strict().await, strict().await);
    for permits in [None, Some(2)] {
        let held = there.acquire("job").await.unwrap();
        let mut tasks = Vec::new();
        for n in 1..=30 {
            // Every tenth waiter is in the other process.
            let locker = if n % 10 == 0 { &there } else { &here };
            let key = permits.map_or(locker.key("job"), |permits| locker.semaphore("job", permits));
            tasks.push(tokio::spawn(async move { key.acquire().await.unwrap().fencing_token() }));
            eventually("the task is in the wait queue", async || {
                there.inspect("job").await.unwrap().waiters == Some(n)
            })
            .await;
        }
        held.release().await.unwrap();
        let mut tokens = Vec::new();
        for task in tasks {
            tokens.push(task.await.unwrap());
        }
        assert!(tokens.is_sorted(), "{permits:?}: {tokens:?}");
        until_quiet(&here).await;
        until_quiet(&there).await;
    }
}

/// Waiters cause no load while they wait. Passing the lock to the next waiter takes one call and one notification.
async fn waiters_cause_no_load(waiting: usize) {
    let server = RedisServer::start();
    let (holder, waiter) = (server.client().await, Arc::new(server.client().await));
    let held = request("job", Intent::Try);
    assert_matches!(holder.try_acquire(&held).await, Ok(AcquireReply::Granted(_)));
    let mut requests = Vec::new();
    for rank in 0..waiting {
        let request = request("job", Intent::Wait);
        let Ok(AcquireReply::Busy(busy)) = waiter.try_acquire(&request).await else { panic!("the lock must be held") };
        assert_eq!(busy.position, u32::try_from(rank).ok());
        // The waiter polls after 1 s, and then only to keep its position.
        assert_eq!(busy.retry_in, Some(Duration::from_secs(1)));
        let mut again = request.clone();
        again.intent = Intent::Poll { attempt: 1 };
        let Ok(AcquireReply::Busy(busy)) = waiter.try_acquire(&again).await else { panic!("the lock must be held") };
        assert_eq!(busy.retry_in, Some(Duration::from_secs(10)));
        requests.push(request);
    }
    let mut waits = JoinSet::new();
    for request in requests {
        let waiter = waiter.clone();
        waits.spawn(async move {
            let Ok(WaitReply::Granted(grant)) = waiter.wait(&request).await else {
                panic!("the notification must grant the lock")
            };
            assert!(grant.provisional);
            (request, grant.token)
        });
    }
    tokio::task::yield_now().await;
    server.reset_counts().await;
    // Only the calls for this other lock are counted.
    let other = request("other", Intent::Try);
    for _ in 0..20 {
        assert_matches!(holder.try_acquire(&other).await, Ok(AcquireReply::Granted(_)));
        assert_matches!(holder.release(&Claim::of(&other)).await, Ok(ReleaseReply::Released));
    }
    let calls = work(&server).await;
    assert_eq!((calls["evalsha"], calls.get("publish")), (40, None), "waiting caused calls");
    // The waiters get the lock one after the other.
    let (mut last, mut owner) = (None, held);
    for left in (0..waiting).rev().take(40) {
        server.reset_counts().await;
        let client = if last.is_none() { &holder } else { &*waiter };
        assert_matches!(client.release(&Claim::of(&owner)).await, Ok(ReleaseReply::Released));
        let (request, token) = waits.join_next().await.unwrap().unwrap();
        let calls = work(&server).await;
        // All waiters belong to one client, so only one of them is notified.
        assert_eq!(
            (calls["evalsha"], calls["publish"]),
            (1, 1),
            "a grant to the next waiter, with {left} waiters left"
        );
        assert!(token > last);
        (last, owner) = (token, request);
    }
}

#[tokio::test]
async fn one_waiter_causes_no_load() {
    waiters_cause_no_load(1).await;
}

#[tokio::test]
async fn sixty_four_waiters_cause_no_load() {
    waiters_cause_no_load(64).await;
}

#[tokio::test]
async fn a_thousand_waiters_cause_no_load() {
    waiters_cause_no_load(1_000).await;
}

/// When the holder's lease is about to expire, the first waiter polls, and each further one 1 s later.
#[tokio::test]
async fn waiters_poll_one_after_the_other() {
    let server = RedisServer::start();
    let client = server.client().await;
    let mut held = request("job", Intent::Try);
    held.ttl = Ttl::For(Duration::from_secs(2));
    assert_matches!(client.try_acquire(&held).await, Ok(AcquireReply::Granted(_)));
    let mut hints = Vec::new();
    for _ in 0..12 {
        let Ok(AcquireReply::Busy(busy)) = client.try_acquire(&request("job", Intent::Poll { attempt: 1 })).await
        else {
            panic!("the lock must be held")
        };
        hints.push(busy.retry_in.unwrap());
    }
    assert!(hints[0] <= Duration::from_secs(2));
    for (rank, hint) in (0..).zip(&hints) {
        let least = Duration::from_secs(rank).min(Duration::from_secs(10));
        assert!(*hint >= least && *hint <= least + Duration::from_secs(2), "{rank}: {hint:?}");
    }
}

/// The release and the confirmation are the only calls between two holders.
#[tokio::test]
async fn a_hand_over_takes_two_calls() {
    let server = RedisServer::start();
    let (here, there) = (connect(server.url()).await.unwrap(), connect(server.url()).await.unwrap());
    for _ in 0..1_000 {
        let (held, waiter) = (here.acquire("job").await.unwrap(), there.key("job"));
        let began = std::time::Instant::now();
        let waiter = tokio::spawn(async move { waiter.acquire().await.unwrap() });
        eventually("the waiter is in the wait queue", async || here.inspect("job").await.unwrap().waiters == Some(1))
            .await;
        server.reset_counts().await;
        held.release().await.unwrap();
        let guard = waiter.await.unwrap();
        // On a slow machine the waiter has polled meanwhile, and the test needs another round.
        if began.elapsed() < Duration::from_millis(500) {
            assert_eq!(work(&server).await["evalsha"], 2);
            return;
        }
        guard.release().await.unwrap();
    }
    panic!("the lock was never released fast enough");
}

#[tokio::test]
async fn tasks_of_one_process_are_one_waiter() {
    let server = RedisServer::start();
    let (here, there) = (connect(server.url()).await.unwrap(), connect(server.url()).await.unwrap());
    let held = there.acquire("job").await.unwrap();
    let done = Arc::new(AtomicU64::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..1_000 {
        let (lock, done) = (here.clone(), done.clone());
        tasks.spawn(async move {
            lock.acquire("job").await.unwrap().release().await.unwrap();
            done.fetch_add(1, Ordering::Relaxed);
        });
    }
    eventually("one waiter is at the server", async || there.inspect("job").await.unwrap().waiters == Some(1)).await;
    held.release().await.unwrap();
    while let Some(task) = tasks.join_next().await {
        task.unwrap();
    }
    assert_eq!(done.load(Ordering::Relaxed), 1_000);
    assert!(there.inspect("job").await.unwrap().is_free());
}

/// A waiter whose connection was closed polls as soon as it is connected again. So it keeps its position, although the
/// server keeps that for only 5 s.
#[tokio::test]
async fn a_disconnected_waiter_keeps_its_position() {
    let server = RedisServer::start();
    let holder = connect(server.url()).await.unwrap();
    let held = holder.acquire("job").await.unwrap();
    let mut waiting = Vec::new();
    for ahead in 0..2 {
        let lock = connect(server.url()).await.unwrap();
        waiting.push(tokio::spawn(async move { lock.acquire("job").await.unwrap().release().await.unwrap() }));
        let waits = async || holder.inspect("job").await.unwrap().waiters == Some(ahead + 1);
        eventually("the waiter is in the wait queue", waits).await;
    }
    let (queue, leases) = ("{tasklock:job}:1:queue", "{tasklock:job}:1:leases");
    let queued = async || server.ask::<Vec<String>>(&["ZRANGE", queue, "0", "-1"]).await;
    let before = queued().await;
    let (seconds, _): (u64, u64) = server.ask(&["TIME"]).await;
    let unheard = (seconds * 1000 + 5_000).to_string();
    for member in &before {
        let _: u64 = server.ask(&["ZADD", leases, "XX", &unheard, member]).await;
    }
    let _: u64 = server.ask(&["CLIENT", "KILL", "TYPE", "pubsub"]).await;
    eventually("both waiters have polled", async || {
        // Each attempt removes expired waiters. The connection of this client may have been closed, too.
        match holder.acquire_if_free("job").await {
            Ok(guard) => assert!(guard.is_none()),
            Err(error) => assert!(error.is_retryable(), "{error}"),
        }
        assert_eq!(queued().await, before, "a waiter lost its position");
        let mut longer = 0;
        for member in &before {
            let lease: f64 = server.ask(&["ZSCORE", leases, member]).await;
            longer += usize::from(lease > unheard.parse::<f64>().unwrap() + 10_000.0);
        }
        longer == before.len()
    })
    .await;
    held.release().await.unwrap();
    for waiter in waiting {
        waiter.await.unwrap();
    }
}
