//! Waiting where the store neither notifies waiters nor keeps them in order: `dynamodb:`, `file:` and the quorum.

use std::time::Duration;

use tasklock::{
    LockError, Locker, MemoryLock, Renew, Ttl,
    testing::{Fault, Faults, Faulty, Op, poll_times, until_quiet},
};
use tasklock_tests::{Polled, other};
use tokio::{
    task::{JoinHandle, JoinSet, yield_now},
    time::{Instant, sleep, timeout},
};

fn polled(store: &MemoryLock) -> (Locker, Faults) {
    let (backend, faults) = Faulty::new(Polled::new(store.clone()));
    (Locker::new(backend).unwrap(), faults)
}

/// Acquires and releases the lock "job" in a task of its own.
fn waiter(lock: &Locker) -> JoinHandle<Result<(), LockError>> {
    let lock = lock.clone();
    tokio::spawn(async move { lock.acquire("job").await.map(drop) })
}

#[tokio::test(start_paused = true)]
async fn local_waiters_wait_for_the_release_of_their_process() {
    let (lock, faults) = polled(&MemoryLock::new());
    let guard = lock.acquire("job").await.unwrap();
    let mut waiters = JoinSet::new();
    let key = lock.key("job");
    for waiter in [key.clone(), key.clone().ttl(Duration::from_secs(9)), key.clone(), lock.rw("job").reader()] {
        waiters.spawn(async move { waiter.acquire().await.unwrap().release().await.unwrap() });
        yield_now().await;
    }
    sleep(Duration::from_secs(9)).await;
    assert_eq!(faults.count(Op::TryAcquire), 1);
    let released = Instant::now();
    guard.release().await.unwrap();
    waiters.join_all().await;
    assert_eq!(released.elapsed(), Duration::ZERO);
    assert_eq!((faults.count(Op::TryAcquire), faults.count(Op::Release)), (5, 5));
}

#[tokio::test(start_paused = true)]
async fn readers_of_one_process_share_the_lock() {
    let (lock, _) = polled(&MemoryLock::new());
    let reader = lock.rw("job").reader();
    let _first = reader.acquire().await.unwrap();
    let _second = timeout(Duration::from_secs(1), reader.acquire()).await.unwrap().unwrap();
    assert!(lock.acquire_if_free("job").await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_waiter_leaves_its_position_to_the_next() {
    let (lock, faults) = polled(&MemoryLock::new());
    let guard = lock.acquire("job").await.unwrap();
    let (first, second) = (waiter(&lock), waiter(&lock));
    sleep(Duration::from_secs(1)).await;
    assert!(lock.acquire_if_free("job").await.unwrap().is_none());
    first.abort();
    assert!(first.await.unwrap_err().is_cancelled());
    assert!(faults.count(Op::TryAcquire) <= 2);
    drop(guard);
    timeout(Duration::from_millis(1), second).await.unwrap().unwrap().unwrap();
    until_quiet(&lock).await;
    assert_eq!(lock.stats().queued_keys, 0);
}

#[tokio::test(start_paused = true)]
async fn a_hung_waiter_delays_the_next_for_seconds() {
    let (lock, _) = polled(&MemoryLock::new());
    let guard = lock.acquire("job").await.unwrap();
    let mut hung = std::pin::pin!(lock.acquire("job"));
    assert!(poll_times(hung.as_mut(), 1).await.is_none());
    let next = waiter(&lock);
    sleep(Duration::from_secs(5)).await;
    guard.release().await.unwrap();
    timeout(Duration::from_secs(3), next).await.unwrap().unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_lost_lease_wakes_the_next_waiter() {
    let store = MemoryLock::new();
    let (lock, _) = polled(&store);
    let _revoked = lock.key("job").renew(Renew::Every(Duration::from_secs(1))).acquire().await.unwrap();
    let next = waiter(&lock);
    yield_now().await;
    assert!(other(&store).break_lock("job").await.unwrap());
    timeout(Duration::from_secs(2), next).await.unwrap().unwrap().unwrap();
}

/// The holder of a permanent lease without renewal never notices that it was revoked.
#[tokio::test(start_paused = true)]
async fn local_waiters_poll_ten_seconds_after_the_grant() {
    let store = MemoryLock::new();
    let (lock, _) = polled(&store);
    let _revoked = lock.key("job").ttl(Ttl::Never).renew(Renew::Off).acquire().await.unwrap();
    let next = waiter(&lock);
    yield_now().await;
    assert!(other(&store).break_lock("job").await.unwrap());
    timeout(Duration::from_secs(12), next).await.unwrap().unwrap().unwrap();
}

/// Files release a lock without a background task.
#[tokio::test(start_paused = true)]
async fn a_release_that_is_answered_at_once_wakes_the_next_waiter() {
    let lock = Locker::new(Polled::new(MemoryLock::new())).unwrap();
    let guard = lock.acquire("job").await.unwrap();
    let next = waiter(&lock);
    yield_now().await;
    drop(guard);
    timeout(Duration::from_millis(1), next).await.unwrap().unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_deferred_release_wakes_the_next_waiter() {
    let (lock, _) = polled(&MemoryLock::new());
    let started = Instant::now();
    drop(lock.key("job").min_hold(Duration::from_secs(3)).acquire().await.unwrap());
    let _next = lock.acquire("job").await.unwrap();
    assert_eq!(started.elapsed().as_millis() / 10, 300);
}

#[tokio::test(start_paused = true)]
async fn a_failed_release_does_not_keep_the_next_waiter_from_trying() {
    for (fault, answered) in [(Fault::Refuse, Duration::ZERO), (Fault::Hang, Duration::from_secs(5))] {
        let (lock, faults) = polled(&MemoryLock::new());
        let guard = lock.acquire("job").await.unwrap();
        let next = waiter(&lock);
        yield_now().await;
        faults.always(Op::Release, fault);
        drop(guard);
        sleep(answered + Duration::from_millis(5)).await;
        assert_eq!(faults.count(Op::TryAcquire), 2);
        faults.clear();
        timeout(Duration::from_secs(2), next).await.unwrap().unwrap().unwrap();
    }
}

/// A lock that several processes use is free for short moments only.
#[tokio::test(start_paused = true)]
async fn a_lock_that_changes_hands_is_polled_more_often() {
    let store = MemoryLock::new();
    let mut holders = JoinSet::new();
    for lock in [other(&store), other(&store)] {
        holders.spawn(async move {
            loop {
                let _guard = lock.acquire("job").await.unwrap();
                sleep(Duration::from_millis(100)).await;
            }
        });
    }
    yield_now().await;
    let (lock, faults) = polled(&store);
    let _waiter = waiter(&lock);
    sleep(Duration::from_secs(60)).await;
    // A waiter that backs off to the longest pause polls about 70 times.
    assert!(faults.count(Op::TryAcquire) > 100, "{}", faults.count(Op::TryAcquire));
}

#[tokio::test(start_paused = true)]
async fn the_pauses_begin_anew_when_the_holder_changes() {
    let store = MemoryLock::new();
    let (first, (lock, faults)) = (other(&store).acquire("job").await.unwrap(), polled(&store));
    let next = other(&store);
    let (second, _waiter) = (tokio::spawn(async move { next.acquire("job").await }), waiter(&lock));
    sleep(Duration::from_secs(20)).await;
    let before = faults.count(Op::TryAcquire);
    drop(first);
    sleep(Duration::from_secs(3)).await;
    // The next poll comes within 1.5 s. The pauses after it are about 50, 75, 115, 170 and 255 ms.
    assert!(second.is_finished() && faults.count(Op::TryAcquire) - before >= 6);
}

#[cfg(feature = "stress")]
mod long {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use super::*;

    /// Four processes of eight tasks each take the lock again and again, for four minutes: at a store that answers after 3 ms, and
    /// at one that answers at once, as files do.
    #[tokio::test(start_paused = true)]
    async fn processes_take_turns_for_three_requests_a_grant() {
        for delay in [3, 0] {
            take_turns(Duration::from_millis(delay)).await;
        }
    }

    async fn take_turns(delay: Duration) {
        let store = MemoryLock::new();
        let mut tasks = JoinSet::new();
        let processes = [(); 4].map(|()| {
            let (lock, faults) = polled(&store);
            for op in [Op::TryAcquire, Op::Release] {
                faults.always(op, Fault::DelayReply(delay));
            }
            let grants = Arc::new(AtomicUsize::new(0));
            for _ in 0..8 {
                let (lock, grants) = (lock.clone(), grants.clone());
                tasks.spawn(async move {
                    loop {
                        let guard = lock.acquire("job").await.unwrap();
                        grants.fetch_add(1, Ordering::Relaxed);
                        sleep(Duration::from_millis(10)).await;
                        guard.release().await.unwrap();
                    }
                });
            }
            (grants, faults)
        });
        sleep(Duration::from_secs(240)).await;
        let grants = processes.each_ref().map(|(grants, _)| grants.load(Ordering::Relaxed));
        let (fewest, most) = (grants.iter().min().unwrap(), grants.iter().max().unwrap());
        // A wait sends nothing to a store that does not notify waiters.
        let sent = |faults: &Faults| faults.count(Op::TryAcquire) + faults.count(Op::Release);
        let requests: usize = processes.iter().map(|(_, faults)| sent(faults)).sum();
        let per_grant = requests as f64 / grants.iter().sum::<usize>() as f64;
        assert!(per_grant <= 3.0, "{per_grant}");
        assert!(fewest * 3 >= *most, "{grants:?}");
    }
}
