//! Hand-off of a lock between the tasks of a process, with a real server that counts the calls.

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
    Fairness, Locker, LossReason, RedisConfig, Renew, Ttl,
    backend::{AcquireReply, AsyncLock, Claim, Clock, Intent, LeaseId, ReleaseReply, RenewReply, Request},
    inspect::{Owner, Stats},
    keys::Key,
    locks::ReleaseOutcome,
    testing::{poll_times, until_quiet},
};
use tasklock_tests::{
    eventually,
    load::crowd,
    servers::RedisServer,
    soon,
    wait_queue::{acquire_through_queue, got, spawn_waiter},
};
use tokio::task::{JoinSet, yield_now};

async fn locker(server: &RedisServer, fairness: Fairness) -> Locker {
    let backend = RedisConfig::from_url(&server.url()).unwrap().connect().await.unwrap();
    Locker::builder(backend).fairness(fairness).build().unwrap()
}

async fn left_nothing(lock: &Locker) {
    until_quiet(lock).await;
    eventually("no lease or waiter is left", async || {
        let state = lock.inspect("job").await.unwrap();
        state.is_free() && state.waiters == Some(0) && lock.stats() == Stats::default()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_tasks_make_few_server_calls() {
    let server = RedisServer::start();
    let lock = locker(&server, Fairness::Bounded).await;
    let (mut tasks, fence) = (JoinSet::new(), Arc::default());
    server.reset_counts().await;
    crowd(&mut tasks, &lock, &fence, 64, 100);
    tasks.join_all().await;
    until_quiet(&lock).await;
    // One call for each block of reserved tokens, and on a busy machine one every 10 ms.
    let calls = server.counts().await["evalsha"];
    assert!(calls < 6_400 / 2, "{calls} calls for 6400 acquisitions");
    left_nothing(&lock).await;
}

/// An operator breaks the lock during hand-offs. The holder learns of it at the next renewal. Until then, its token is
/// lower than the token of the next holder.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_learns_of_a_break_at_its_next_renewal() {
    let server = RedisServer::start();
    let (lock, there) = (locker(&server, Fairness::Bounded).await, locker(&server, Fairness::Bounded).await);
    let (last, done, mut tasks) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)), JoinSet::new());
    for _ in 0..8 {
        let (lock, last, done) = (lock.clone(), last.clone(), done.clone());
        tasks.spawn(async move {
            while !done.load(Ordering::Relaxed) {
                let guard = lock.acquire("job").await.unwrap();
                last.fetch_max(guard.fencing_token().get(), Ordering::Relaxed);
                yield_now().await;
            }
        });
    }
    for _ in 0..10 {
        let before = last.load(Ordering::Relaxed);
        eventually("the tasks hand off the lock", async || last.load(Ordering::Relaxed) > before + 100).await;
        there.break_lock("job").await.unwrap();
        let next_guard = there.acquire("job").await.unwrap();
        eventually("the other client is in the wait queue", async || {
            there.inspect("job").await.unwrap().waiters > Some(0)
        })
        .await;
        let seen = last.load(Ordering::Relaxed);
        assert!(seen < next_guard.fencing_token().get(), "a former holder had a higher token than the next one");
        assert_eq!(
            (last.load(Ordering::Relaxed), lock.stats().held),
            (seen, 0),
            "a task held the lock beside the next holder"
        );
        assert_eq!(next_guard.release().await.unwrap(), ReleaseOutcome::Released);
    }
    done.store(true, Ordering::Relaxed);
    tasks.join_all().await;
    left_nothing(&lock).await;
}

/// The holder's renewal is off, so the process calls the server before it hands the lock to the next task.
#[tokio::test]
async fn a_broken_lock_is_not_reported_as_released() {
    let server = RedisServer::start();
    let (lock, there) = (locker(&server, Fairness::Bounded).await, locker(&server, Fairness::Bounded).await);
    let gate = lock.acquire("job").await.unwrap();
    let held = spawn_waiter(&lock, lock.key("job").renew(Renew::Off)).await;
    drop(gate);
    let (held, next) = (got(held).await, spawn_waiter(&lock, lock.key("job")).await);
    there.break_lock("job").await.unwrap();
    let next_guard = there.acquire_if_free("job").await.unwrap();
    assert_eq!(held.release().await.unwrap(), ReleaseOutcome::AlreadyLost);
    if let Some(next_guard) = next_guard {
        assert!(!next.is_finished(), "two holders");
        next_guard.release().await.unwrap();
    }
    drop(got(next).await);
    left_nothing(&lock).await;
}

#[tokio::test]
async fn each_holder_has_its_own_maximum_hold() {
    const MAX: Duration = Duration::from_millis(500);
    let server = RedisServer::start();
    let lock = locker(&server, Fairness::Bounded).await;
    let held = acquire_through_queue(&lock).await;
    let next = spawn_waiter(&lock, lock.key("job").max_hold(MAX)).await;
    let third = spawn_waiter(&lock, lock.key("job")).await;
    assert_eq!(held.release().await.unwrap(), ReleaseOutcome::Released);
    let next = got(next).await;
    assert!(next.remaining() <= MAX);
    assert_eq!(next.lost().await, LossReason::MaxHold);
    assert!(!third.is_finished(), "the body may not have noticed the loss");
    let token = next.fencing_token();
    drop(next);
    let third = got(third).await;
    assert!(third.fencing_token() > token && third.is_held());
    drop(third);
    left_nothing(&lock).await;
}

/// Callers cancel at any moment: in the wait queue, during a hand-off, and during a call to the server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_callers_do_not_block_hand_offs() {
    let server = RedisServer::start();
    let lockers = [locker(&server, Fairness::Bounded).await, locker(&server, Fairness::Bounded).await];
    let (mut tasks, fence) = (JoinSet::new(), Arc::default());
    for lock in &lockers {
        crowd(&mut tasks, lock, &fence, 4, 200);
        for patience in 1..=12 {
            let lock = lock.clone();
            tasks.spawn(async move {
                for _ in 0..50 {
                    let mut asking = pin!(lock.acquire("job"));
                    let _ = poll_times(asking.as_mut(), patience).await;
                    yield_now().await;
                }
            });
        }
    }
    soon("a task never got the lock", tasks.join_all()).await;
    for lock in &lockers {
        left_nothing(lock).await;
    }
}

/// Reserved tokens are above all earlier tokens and below all later ones. The answer has the number of waiters.
#[tokio::test]
async fn a_renewal_reserves_tokens() {
    let server = RedisServer::start();
    let store = RedisConfig::from_url(&server.url()).unwrap().connect().await.unwrap();
    let request = |intent| {
        let (owner, now) = (Owner::named("test"), Clock::current().now());
        Request::new(Key::new("job").unwrap(), LeaseId::fresh(), Ttl::For(Duration::from_secs(30)), intent, owner, now)
    };
    let (held, waits, later) = (request(Intent::Try), request(Intent::Wait), request(Intent::Try));
    let Ok(AcquireReply::Granted(grant)) = store.try_acquire(&held).await else { panic!("the lock must be free") };
    let mut claim = Claim::of(&held);
    claim.token = grant.token;
    let mut last = grant.token.unwrap();
    for (waiting, count) in [(0, 1), (0, 8192), (1, 7)] {
        if waiting == 1 {
            assert_matches!(store.try_acquire(&waits).await, Ok(AcquireReply::Busy(_)));
        }
        claim.reserve = std::num::NonZeroU32::new(count);
        let renewed = store.renew(std::slice::from_ref(&claim)).await;
        let [Ok(RenewReply::Held { token, waiters, reserved: Some(tokens), .. })] = renewed[..] else {
            panic!("{renewed:?}")
        };
        assert_eq!((token, waiters, tokens.count.get()), (grant.token, Some(waiting), count));
        assert!(tokens.first > last, "{} after {last}", tokens.first);
        last = tasklock::FencingToken::new(tokens.first.get() + u64::from(count) - 1);
    }
    claim.reserve = None;
    let renewed = store.renew(std::slice::from_ref(&claim)).await;
    assert_matches!(renewed[..], [Ok(RenewReply::Held { reserved: None, .. })]);
    assert_matches!(store.release(&Claim::of(&waits)).await, Ok(ReleaseReply::NotHeld));
    assert_matches!(store.release(&claim).await, Ok(ReleaseReply::Released));
    claim.reserve = std::num::NonZeroU32::new(1);
    assert_matches!(store.renew(&[claim]).await[..], [Ok(RenewReply::NotHeld)]);
    let Ok(AcquireReply::Granted(grant)) = store.try_acquire(&later).await else { panic!("the lock must be free") };
    assert!(grant.token.unwrap() > last);
    assert_matches!(store.release(&Claim::of(&later)).await, Ok(ReleaseReply::Released));
}
