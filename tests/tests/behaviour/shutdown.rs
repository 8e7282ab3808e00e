//! `Locker::shutdown`: which tasks it notifies, what it waits for, and for how long.

use std::{assert_matches, future::pending, pin::pin, time::Duration};

use tasklock::{
    LockError, Locker, LossReason, MemoryLock, Ttl,
    inspect::Stats,
    locks::ReleaseOutcome,
    testing::{Fault, Faulty, Op, poll_times, until_quiet},
};
use tasklock_tests::{
    Polled, faulty, faulty_with, is_lost,
    local::{files, is_free},
    logged, other,
    servers::Folder,
};
use tokio::{
    runtime::Runtime,
    task::yield_now,
    time::{Instant, sleep, timeout},
};

const S: fn(u64) -> Duration = Duration::from_secs;

#[tokio::test(start_paused = true)]
async fn holders_and_waiters_are_notified_and_releases_awaited() {
    let (lock, faults, store) = faulty();
    let held = lock.acquire("held").await.unwrap();
    let waiting = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire("held").await }
    });
    let body = tokio::spawn({
        let lock = lock.clone();
        async move { lock.synchronized("body", pending::<()>()).await }
    });
    while lock.stats().held < 2 || lock.inspect("held").await.unwrap().waiters == Some(0) {
        tokio::task::yield_now().await;
    }
    // The release fails twice, and is repeated.
    faults.next(Op::Release, Fault::Refuse);
    faults.next(Op::Release, Fault::Refuse);
    let guarded = tokio::spawn(async move {
        let reason = held.lost().await;
        drop(held);
        reason
    });
    let drained = lock.shutdown().await;
    assert_eq!((drained.lost, drained.left, drained.unconfirmed), (2, 0, 0));
    assert!(store.is_empty(), "{store:?}");
    assert_eq!(guarded.await.unwrap(), LossReason::ShutDown);
    assert_matches!(waiting.await.unwrap(), Err(LockError::ShutDown));
    assert!(is_lost(&body.await.unwrap(), LossReason::ShutDown));
    assert_matches!(lock.acquire("job").await, Err(LockError::ShutDown));
    assert_eq!(lock.shutdown().await.lost, 0, "a second shutdown must find nothing");
}

/// The holder may not have noticed the loss, so `shutdown` must not release the lock.
#[tokio::test(start_paused = true)]
async fn a_guard_that_is_not_dropped_is_left_to_expire() {
    let (lock, _, store) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    let drained = timeout(Duration::from_secs(20), lock.shutdown()).await.expect("bounded");
    assert_eq!((drained.lost, drained.left), (1, 1));
    assert!(!guard.is_held() && !other(&store).inspect("job").await.unwrap().is_free());
    drop(guard);
    tokio::task::yield_now().await;
    assert!(store.is_empty());
}

/// `shutdown` waits for the release before it closes the backend.
#[tokio::test(start_paused = true)]
async fn a_release_that_its_caller_awaits_is_awaited() {
    let (lock, faults, _) = faulty();
    faults.next(Op::Release, Fault::DelayReply(Duration::from_secs(1)));
    let release = tokio::spawn(lock.acquire("job").await.unwrap().release());
    while faults.count(Op::Release) == 0 {
        yield_now().await;
    }
    lock.shutdown().await;
    yield_now().await;
    assert!(release.is_finished());
    assert_eq!(release.await.unwrap().unwrap(), ReleaseOutcome::Released);
}

/// The caller has begun a release, but neither polls nor drops it.
#[tokio::test(start_paused = true)]
async fn a_release_that_is_not_polled_is_not_awaited() {
    let (lock, faults, _) = faulty();
    faults.next(Op::Release, Fault::DelayReply(Duration::from_secs(1)));
    let mut release = pin!(lock.acquire("job").await.unwrap().release());
    assert!(poll_times(release.as_mut(), 1).await.is_none());
    timeout(S(10), lock.shutdown()).await.expect("bounded");
}

/// `shutdown` ends after 10 s, however long the leases are, and even if calls hang.
#[tokio::test(start_paused = true)]
async fn an_outage_does_not_outlast_the_time_limit() {
    for ttl in [Ttl::For(S(24 * 3600)), Ttl::Never] {
        for fault in [Fault::Refuse, Fault::LoseReply, Fault::Hang] {
            let (log, _gathering) = logged();
            let (lock, faults, _) = faulty_with(|b| b.ttl(ttl));
            let guards = [lock.acquire("a").await.unwrap(), lock.acquire("b").await.unwrap()];
            faults.always(Op::TryAcquire, fault);
            faults.always(Op::Release, fault);
            let waiting = poll_times(pin!(lock.acquire("c")), 3).await;
            assert!(waiting.is_none());
            drop(guards);
            let started = Instant::now();
            let drained = lock.shutdown().await;
            assert!(started.elapsed() <= S(10), "{ttl:?}, {fault:?}: {:?}", started.elapsed());
            assert!(drained.unconfirmed >= 2, "{drained:?}");
            assert_eq!(log.count("shutdown reached its time limit"), 1);
            until_quiet(&lock).await;
            let calls = faults.count(Op::Release);
            tokio::time::sleep(S(60)).await;
            assert_eq!(
                (lock.stats(), faults.count(Op::Release)),
                (Stats::default(), calls),
                "no release continues after the shutdown"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_time_limit_can_be_set() {
    let (lock, faults, _) = faulty_with(|b| b.shutdown_timeout(S(2)));
    let guard = lock.acquire("job").await.unwrap();
    faults.always(Op::Release, Fault::Refuse);
    let started = Instant::now();
    let drained = lock.shutdown().await;
    assert!(started.elapsed() <= S(2), "{:?}", started.elapsed());
    assert_eq!((drained.lost, drained.left), (1, 1));
    drop(guard);
    assert!(Locker::builder(MemoryLock::new()).shutdown_timeout(Duration::MAX).build().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_refused_try_leaves_nothing_to_await() {
    let (lock, faults, _) = faulty();
    faults.always(Op::TryAcquire, Fault::Refuse);
    faults.always(Op::Release, Fault::Refuse);
    lock.acquire_if_free("job").await.unwrap_err();
    let started = Instant::now();
    assert_eq!(lock.shutdown().await.unconfirmed, 0);
    assert_eq!(started.elapsed(), Duration::ZERO);
}

/// `shutdown` renews the lease for the rest of the minimum hold. After that, the process may end.
#[tokio::test(start_paused = true)]
async fn the_store_keeps_a_minimum_hold() {
    for ttl in [Ttl::For(S(2)), Ttl::For(S(24 * 3600)), Ttl::Never] {
        let (lock, faults, store) = faulty();
        let started = Instant::now();
        drop(lock.key("job").ttl(ttl).min_hold(S(3600)).acquire().await.unwrap());
        faults.next(Op::Renew, Fault::Refuse);
        let drained = lock.shutdown().await;
        assert!(started.elapsed() < S(1), "{:?}", started.elapsed());
        assert_eq!((drained.lost, drained.cut_short, drained.unconfirmed), (0, 0, 0));
        assert_eq!(lock.stats(), Stats::default());
        drop(lock);
        drop(other(&store).acquire("job").await.unwrap());
        assert!(started.elapsed() >= S(3600) && started.elapsed() < S(3601), "{ttl:?}: {:?}", started.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_minimum_hold_during_an_outage_is_left_unconfirmed() {
    let (lock, faults, store) = faulty();
    drop(lock.key("job").min_hold(S(3600)).acquire().await.unwrap());
    faults.always(Op::Renew, Fault::Refuse);
    assert_eq!(timeout(S(10), lock.shutdown()).await.expect("bounded").unconfirmed, 1);
    until_quiet(&lock).await;
    assert_eq!(faults.count(Op::Release), 0);
    assert!(
        !other(&store).inspect("job").await.unwrap().is_free(),
        "the lock was released before the minimum hold was over"
    );
}

/// The lease ends with its process, so `shutdown` waits for the minimum hold, for at most 8 s.
#[tokio::test(start_paused = true)]
async fn a_minimum_hold_that_ends_with_the_process_is_shortened() {
    for (minimum, lasts, cut) in [(S(3), S(3), 0), (S(3600), S(8), 1)] {
        let store = MemoryLock::new();
        let lock = Locker::new(Polled::new(store.clone())).unwrap();
        let started = Instant::now();
        drop(lock.key("job").min_hold(minimum).acquire().await.unwrap());
        assert_eq!(lock.shutdown().await.cut_short, cut);
        assert_eq!(started.elapsed(), lasts);
        assert!(store.is_empty());
    }
}

/// The locker shuts down during a call for several keys.
#[test]
fn a_shutdown_awaits_or_counts_a_call_for_several_keys() {
    let runtime = Runtime::new().unwrap();
    let mut left = Vec::new();
    for round in 0..20 {
        let outcome = runtime.block_on(async {
            let folder = Folder::new();
            let (backend, faults) = Faulty::new(files(folder.path()));
            let lock = Locker::new(backend).unwrap();
            faults.next(Op::TryAcquireAll, Fault::DelayReply(S(5)));
            let all = lock.all(["a", "b"]);
            let acquiring = tokio::spawn(async move { all.acquire().await.map(drop) });
            while faults.reached().is_empty() {
                sleep(Duration::from_millis(1)).await;
            }
            let down = lock.clone();
            let (drained, free) = tokio::spawn(async move {
                let drained = down.shutdown().await;
                (drained, is_free(folder.path()))
            })
            .await
            .unwrap();
            let _ = acquiring.await.unwrap();
            (drained.unconfirmed, free)
        });
        if outcome == (0, false) {
            left.push(round);
        }
    }
    assert!(left.is_empty(), "{} of 20 shutdowns did not report a lock that was left: {left:?}", left.len());
}

/// Short bodies on one thread, a shutdown on another. The documentation promises the reason `ShutDown`.
#[test]
fn a_shutdown_is_no_revocation() {
    let runtime = Runtime::new().unwrap();
    let mut wrong = Vec::new();
    for round in 0..200 {
        runtime.block_on(async {
            let lock = other(&MemoryLock::new());
            let bodies: Vec<_> = ["a", "b", "c", "d"]
                .map(|key| {
                    let lock = lock.clone();
                    tokio::spawn(async move {
                        loop {
                            if let Err(error) = lock.synchronized(key, async {}).await {
                                return error;
                            }
                        }
                    })
                })
                .into();
            sleep(Duration::from_millis(1)).await;
            lock.shutdown().await;
            for body in bodies {
                match body.await.unwrap() {
                    LockError::ShutDown => {}
                    LockError::Lost { reason: LossReason::ShutDown, .. } => {}
                    error => wrong.push((round, error.to_string())),
                }
            }
        });
    }
    assert!(wrong.is_empty(), "{} times: {:?}", wrong.len(), wrong[0]);
}

/// The store grants both keys in one call, after the shutdown has ended all leases.
#[tokio::test(start_paused = true)]
async fn several_keys_are_not_granted_after_a_shutdown() {
    let folder = Folder::new();
    let [lock, next] = [(); 2].map(|()| Locker::new(files(folder.path())).unwrap());
    let both = lock.all(["a", "b"]);
    let (guards, _) = tokio::join!(both.acquire(), lock.shutdown());
    assert_matches!(guards, Err(LockError::ShutDown));
    assert!(next.all(["a", "b"]).acquire_if_free().await.unwrap().is_some());
}
