//! Administration: availability, inspection, and breaking a lock that another process holds.

use std::{assert_matches, future::pending, time::Duration};

use tasklock::{
    LockError, Locker, LossReason, MemoryLock, Renew, Ttl,
    backend::{AcquireReply, Busy},
    inspect::Availability,
    testing::{Fault, Op},
};
use tasklock_tests::{Script, faulty, is_lost, other};
use tokio::time::Instant;

const S: fn(u64) -> Duration = Duration::from_secs;

#[tokio::test(start_paused = true)]
async fn availability_reports_when_a_lock_becomes_free() {
    let store = MemoryLock::new();
    let (here, there) = (other(&store), other(&store));
    assert_eq!(there.availability("job", S(9)).await.unwrap(), Availability::Free);
    let guard = here.key("job").ttl(S(10)).acquire().await.unwrap();
    let status = there.availability("job", S(9)).await.unwrap();
    assert_matches!(&status, Availability::ExpiresLater(by) if by.token == Some(guard.fencing_token()));
    assert_matches!(there.availability("job", S(10)).await.unwrap(), Availability::ExpiresInTime(_));
    drop(guard);
    let _endless = here.key("job").ttl(Ttl::Never).acquire().await.unwrap();
    assert_matches!(there.availability("job", Duration::MAX).await.unwrap(), Availability::NoKnownExpiry(_));
    // Readers share the lock. It becomes free when the last of their leases expires.
    let _short = here.rw("doc").reader().ttl(S(5)).acquire().await.unwrap();
    let _long = here.rw("doc").reader().ttl(S(50)).acquire().await.unwrap();
    assert_matches!(there.availability("doc", S(20)).await.unwrap(), Availability::ExpiresLater(_));
    assert_matches!(there.availability("doc", S(50)).await.unwrap(), Availability::ExpiresInTime(_));
    assert_matches!(there.availability("", S(1)).await, Err(LockError::InvalidKey(_)));
}

#[tokio::test(start_paused = true)]
async fn many_keys_are_inspected_at_once() {
    let (lock, faults, store) = faulty();
    let there = other(&store);
    let keys: Vec<String> = (0..200).map(|n| format!("job:{n}")).collect();
    let mut held = Vec::new();
    for key in keys.iter().step_by(3) {
        held.push(there.acquire(key).await.unwrap());
    }
    faults.always(Op::Inspect, Fault::DelayReply(S(1)));
    let started = Instant::now();
    let states = lock.inspect_all(&keys).await.unwrap();
    // Up to 64 calls run at the same time, so 200 calls of 1 s each take 4 s.
    assert_eq!(started.elapsed().as_secs(), 4);
    for (number, (key, state)) in states.iter().enumerate() {
        assert_eq!((key.name(), state.is_free()), (keys[number].as_str(), number % 3 != 0), "{number}");
    }
    faults.always(Op::Inspect, Fault::Refuse);
    assert_matches!(lock.inspect_all(&keys).await, Err(LockError::Backend(_)));
    assert_matches!(lock.inspect_all(Vec::<&str>::new()).await, Err(LockError::InvalidOption(_)));
}

/// A lock is stale if its lease has not been renewed for the given time. The age of the lock does not matter.
#[tokio::test(start_paused = true)]
async fn only_locks_without_renewals_are_stale() {
    let store = MemoryLock::new();
    let (here, there) = (other(&store), other(&store));
    let live = here.acquire("job").await.unwrap();
    let silent = here.key("other").ttl(S(600)).renew(Renew::Off).acquire().await.unwrap();
    tokio::time::sleep(S(120)).await;
    assert!(!there.break_if_stale("job", S(30)).await.unwrap(), "an old lease that is renewed is not stale");
    assert!(!there.break_if_stale("other", S(121)).await.unwrap(), "the last renewal is not that long ago");
    assert!(there.break_if_stale("other", S(120)).await.unwrap());
    let next = there.acquire("other").await.unwrap();
    assert!(next.fencing_token() > silent.fencing_token());
    assert!(!here.break_if_stale("other", S(1)).await.unwrap(), "the next lease is not stale");
    assert!(!here.break_if_stale("nobody", S(0)).await.unwrap());
    assert!(live.is_held() && next.is_held());
}

/// A permanent lock does not expire. `break_if_stale` frees it when its holder no longer renews it.
#[tokio::test(start_paused = true)]
async fn a_permanent_lock_of_a_dead_holder_can_be_broken() {
    let (lock, faults, store) = faulty();
    let there = other(&store);
    let hung = lock.key("job").ttl(Ttl::Never).acquire().await.unwrap();
    tokio::time::sleep(S(100)).await;
    assert!(!there.break_if_stale("job", S(60)).await.unwrap(), "the lease is renewed every 30 s");
    faults.always(Op::Renew, Fault::Refuse);
    tokio::time::sleep(S(100)).await;
    assert!(there.break_if_stale("job", S(60)).await.unwrap());
    let next = there.acquire("job").await.unwrap();
    faults.clear();
    assert_eq!(hung.lost().await, LossReason::Revoked);
    drop(hung);
    assert!(next.is_held());
}

#[tokio::test(start_paused = true)]
async fn only_stale_leases_of_a_shared_lock_are_broken() {
    let store = MemoryLock::new();
    let (here, there) = (other(&store), other(&store));
    let slots = here.semaphore("slots", 2);
    let silent = slots.clone().ttl(S(600)).renew(Renew::Off).acquire().await.unwrap();
    let live = slots.acquire().await.unwrap();
    tokio::time::sleep(S(60)).await;
    assert!(there.break_if_stale("slots", S(30)).await.unwrap());
    let state = there.inspect("slots").await.unwrap();
    let left: Vec<_> = state.holders().map(|holder| holder.token.unwrap()).collect();
    assert_eq!(left, [live.fencing_token()]);
    assert_eq!(silent.release().await.unwrap(), tasklock::locks::ReleaseOutcome::AlreadyLost);
}

#[tokio::test]
async fn a_store_without_revocation_reports_unsupported() {
    let lock = Locker::new(Script::new(|_| AcquireReply::Busy(Busy::default()))).unwrap();
    for broken in [lock.break_if_stale("job", S(1)).await, lock.break_lock("job").await] {
        assert_matches!(broken, Err(LockError::Unsupported { backend: "script", .. }));
    }
}

/// No renewal is due for hours. The holder must be notified of the break.
#[tokio::test(start_paused = true)]
async fn a_broken_lock_cancels_its_body_at_once() {
    let store = MemoryLock::new();
    let (here, there) = (other(&store), other(&store));
    let (entered, inside) = tokio::sync::oneshot::channel();
    let body = tokio::spawn(async move {
        let key = here.key("job").ttl(S(36_000));
        key.synchronized(async {
            entered.send(()).unwrap();
            pending::<()>().await;
        })
        .await
    });
    inside.await.unwrap();
    let broken = Instant::now();
    assert!(there.break_lock("job").await.unwrap());
    let _next = there.acquire("job").await.unwrap();
    assert!(is_lost(&body.await.unwrap(), LossReason::Revoked));
    assert!(
        broken.elapsed() < Duration::from_millis(5),
        "the former holder kept the lock for {:?} after the next grant",
        broken.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn all_holders_of_a_broken_lock_are_notified() {
    let store = MemoryLock::new();
    let (here, there) = (other(&store), other(&store));
    let mut guards = Vec::new();
    for locker in [&here, &there] {
        for _ in 0..50 {
            guards.push(locker.rw("doc").reader().ttl(S(36_000)).acquire().await.unwrap());
            guards.push(locker.semaphore("slots", 100).ttl(S(36_000)).acquire().await.unwrap());
        }
    }
    let broken = Instant::now();
    assert!(there.break_lock("doc").await.unwrap() && there.break_lock("slots").await.unwrap());
    for guard in &guards {
        assert_eq!(guard.lost().await, LossReason::Revoked);
    }
    assert!(broken.elapsed() < Duration::from_millis(5), "{:?}", broken.elapsed());
}
