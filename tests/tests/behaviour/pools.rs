//! Pools in memory, also with faults and paused time.

use std::{assert_matches, collections::HashSet, time::Duration};

use tasklock::{
    Fairness, LockError, Locker, LossReason, MemoryLock, Ttl,
    backend::{AcquireReply, Applied, Busy},
    errors::InvalidKey,
    inspect::Availability,
    keys::Key,
    locks::Pool,
    testing::{self, Fault, Faulty, Op, until_quiet},
};
use tasklock_tests::{Script, faulty, is_lost, other, pools::drop_everywhere};

fn memory() -> (Locker, MemoryLock) {
    let store = MemoryLock::new();
    (other(&store), store)
}

#[tokio::test]
async fn the_first_call_reports_that_there_are_no_pools() {
    let lock = Locker::new(Script::new(|_| AcquireReply::Busy(Busy::default()))).unwrap();
    let refused = lock.pool("licences").acquire().await.unwrap_err();
    assert!(matches!(refused, LockError::Unsupported { .. }) && refused.to_string().contains("pools"), "{refused}");
}

#[tokio::test]
async fn names_are_checked_before_anything_is_changed() {
    let (lock, store) = memory();
    let pool = lock.pool("licences");
    assert_matches!(lock.pool("").acquire().await, Err(LockError::InvalidKey(InvalidKey::Empty)));
    let long = "x".repeat(513);
    for bad in ["", "a\nb", &long] {
        assert_matches!(pool.assign(["a", bad]).await, Err(LockError::InvalidKey(_)), "{bad:?}");
        assert_matches!(pool.extend([bad]).await, Err(LockError::InvalidKey(_)));
        assert_matches!(pool.contains(bad).await, Err(LockError::InvalidKey(_)));
        assert_matches!(pool.clone().affinity(bad).acquire().await, Err(LockError::InvalidKey(_)));
        assert_matches!(pool.member(bad).acquire().await, Err(LockError::InvalidKey(_)));
    }
    assert!(store.is_empty());
    let wrong = pool.clone().ttl(Duration::ZERO).acquire().await;
    assert_matches!(wrong, Err(LockError::InvalidOption(_)));
}

#[tokio::test(start_paused = true)]
async fn a_timeout_names_the_holder_whose_lease_expires_first() {
    let (lock, store) = memory();
    let pool = lock.pool("licences");
    pool.assign(["a"]).await.unwrap();
    let first = Locker::builder(store.clone()).owner_name("the first").build().unwrap();
    let guard = first.pool("licences").acquire().await.unwrap();
    let waited = pool.clone().wait(Duration::from_secs(2)).acquire().await.unwrap_err();
    assert_matches!(waited, LockError::Timeout { .. });
    assert!(waited.to_string().contains("the first") && waited.to_string().contains("licences"), "{waited}");
    assert!(pool.acquire_if_free().await.unwrap().is_none());
    // The error names the holder whose lease expires first, not the first holder.
    pool.extend(["b"]).await.unwrap();
    let second = Locker::builder(store.clone()).owner_name("the second").build().unwrap();
    let short = second.pool("licences").ttl(Duration::from_secs(20)).acquire().await.unwrap();
    let waited = pool.clone().wait(Duration::from_millis(10)).acquire().await.unwrap_err();
    assert!(waited.to_string().contains("the second"), "{waited}");
    short.release().await.unwrap();
    pool.shrink(["b"]).await.unwrap();
    let state = pool.inspect("a").await.unwrap().expect("a member");
    assert_matches!(state.availability(Duration::from_secs(60)), Availability::ExpiresInTime(_));
    drop(guard);
    assert_eq!(pool.acquire().await.unwrap().member(), "a");
}

/// The errors of a member's lock name the member's holder, the pool, and a name that is no member.
#[tokio::test(start_paused = true)]
async fn errors_about_one_member() {
    let (lock, store) = memory();
    let pool = lock.pool("licences");
    pool.assign(["a", "b"]).await.unwrap();
    for (member, owner, ttl) in [("a", "the first", 10), ("b", "the second", 30)] {
        let holder = Locker::builder(store.clone()).owner_name(owner).build().unwrap();
        let member = holder.pool("licences").member(member).ttl(Duration::from_secs(ttl));
        std::mem::forget(member.acquire().await.unwrap());
    }
    let waited = pool.member("b").wait(Duration::from_secs(2)).acquire().await.unwrap_err().to_string();
    assert!(waited.contains("the second") && waited.contains("licences"), "{waited}");
    let unknown = pool.member("c").acquire().await.unwrap_err();
    assert_eq!(unknown.to_string(), "the pool \"licences\" has no member \"c\": `Pool::extend` adds one");
}

#[tokio::test(start_paused = true)]
async fn a_body_cannot_wait_for_the_member_it_holds() {
    let (lock, store) = memory();
    let pool = lock.pool("licences");
    pool.assign(["a", "b"]).await.unwrap();
    let body = async {
        drop(pool.member("b").acquire().await.unwrap());
        pool.member("a").acquire().await.map(drop)
    };
    let inner = pool.member("a").synchronized(body).await.unwrap();
    assert_matches!(inner, Err(LockError::WouldDeadlock { .. }));
    pool.clear().await.unwrap();
    assert!(store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn waiters_are_served_in_order() {
    let store = MemoryLock::new();
    // Every task is in the store's queue, which counts them.
    let strict = || Locker::builder(store.clone()).fairness(Fairness::Strict).build().unwrap();
    let (lock, second) = (strict(), strict());
    let pools = [lock.pool("licences"), second.pool("licences")];
    pools[0].assign(["a", "b"]).await.unwrap();
    let (one, two) = (pools[0].acquire().await.unwrap(), pools[1].acquire().await.unwrap());
    let (order, mut ordered) = tokio::sync::mpsc::unbounded_channel();
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..20_u64 {
        let (pool, order) = (pools[number as usize % 2].clone(), order.clone());
        tasks.spawn(async move {
            let guard = pool.acquire().await.unwrap();
            order.send(number).unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
            drop(guard);
        });
        while pools[0].health().await.unwrap().waiters <= number {
            tokio::task::yield_now().await;
        }
    }
    drop(order);
    drop(one);
    // All waiters share one member. The other member stays locked.
    for number in 0..20 {
        assert_eq!(ordered.recv().await, Some(number));
    }
    drop(two);
    tasks.join_all().await;
    pools[0].clear().await.unwrap();
    assert!(store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_member_is_renewed_and_lost_like_a_lock() {
    let (lock, faults, _) = faulty();
    let pool = lock.pool("licences");
    pool.assign(["a", "b"]).await.unwrap();
    // The lease is renewed beyond its ttl, until renewals fail.
    let guard = pool.clone().ttl(Duration::from_secs(3)).acquire().await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(guard.is_held());
    faults.always(Op::Renew, Fault::Refuse);
    assert_eq!(guard.lost().await, LossReason::Unreachable);
    faults.clear();
    let body = pool.synchronized_with(|lease| async move {
        assert!(tasklock::current().is_some_and(|current| current.member() == lease.member()));
        std::future::pending::<()>().await;
    });
    let key = Key::new("licences").unwrap().for_pool();
    let loss = async {
        while testing::lose(&lock, &key, LossReason::Expired) == 0 {
            tokio::task::yield_now().await;
        }
    };
    let (outcome, ()) = tokio::join!(body, loss);
    assert!(is_lost(&outcome, LossReason::Expired), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn a_member_without_expiry_is_held_until_its_release() {
    let (lock, store) = memory();
    let pool = lock.pool("licences");
    pool.assign(["a"]).await.unwrap();
    let guard = pool.clone().ttl(Ttl::Never).acquire().await.unwrap();
    tokio::time::advance(Duration::from_secs(100_000)).await;
    tokio::time::sleep(Duration::from_secs(120)).await;
    let state = pool.inspect("a").await.unwrap().expect("a member");
    assert_matches!(state.availability(Duration::MAX), Availability::NoKnownExpiry(_), "{state:?}");
    assert!(other(&store).pool("licences").acquire_if_free().await.unwrap().is_none());
    guard.release().await.unwrap();
    assert!(pool.acquire_if_free().await.unwrap().is_some());
}

async fn members(pool: &Pool) -> HashSet<String> {
    pool.members().await.unwrap().iter().map(|member| member.to_string()).collect()
}

fn set<const N: usize>(names: [&str; N]) -> HashSet<String> {
    HashSet::from(names.map(str::to_owned))
}

#[tokio::test(start_paused = true)]
async fn failed_changes_are_repeated() {
    for fault in [Fault::Refuse, Fault::Duplicate, Fault::DelayReply(Duration::from_secs(1))] {
        let (lock, faults, store) = faulty();
        let (pool, seen) = (lock.pool("licences"), other(&store).pool("licences"));
        faults.next(Op::ChangePool, fault);
        pool.assign(["a", "b", "c"]).await.unwrap();
        faults.next(Op::ChangePool, fault);
        pool.shrink(["b"]).await.unwrap();
        faults.next(Op::ChangePool, fault);
        pool.extend(["d"]).await.unwrap();
        assert_eq!(members(&seen).await, set(["a", "c", "d"]), "{fault:?}");
    }
    let (lock, faults, _) = faulty();
    faults.always(Op::ChangePool, Fault::Refuse);
    let failed = lock.pool("licences").assign(["a"]).await.unwrap_err();
    assert_matches!(&failed, LockError::Backend(error) if error.applied() == Applied::No);
    assert!(failed.is_retryable());
}

/// A change with an unknown outcome returns an error and is not repeated. A repeated change could arrive late, and undo
/// later changes.
#[tokio::test(start_paused = true)]
async fn a_change_in_doubt_is_reported() {
    let late = Duration::from_secs(5);
    for fault in [Fault::LoseReply, Fault::Straggle(late), Fault::Hang] {
        let (lock, faults, store) = faulty();
        let (pool, seen) = (lock.pool("licences"), other(&store).pool("licences"));
        pool.assign(["a", "b"]).await.unwrap();
        faults.next(Op::ChangePool, fault);
        let unknown = pool.extend(["c"]).await.unwrap_err();
        assert_matches!(&unknown, LockError::Backend(error) if error.applied() == Applied::Unknown);
        let made_once = match fault {
            Fault::LoseReply => set(["a", "b", "c"]),
            _ => set(["a", "b"]),
        };
        assert_eq!(members(&seen).await, made_once, "not repeated: {fault:?}");
        if fault == Fault::Straggle(late) {
            tokio::time::sleep(late * 2).await;
            assert_eq!(members(&seen).await, set(["a", "b", "c"]), "the change in doubt takes effect later");
        }
        // The first call does not reach the store, so it is repeated. The outcome of the second call is unknown.
        faults.next(Op::ChangePool, Fault::Refuse);
        faults.next(Op::ChangePool, fault);
        let unknown = pool.shrink(["a"]).await.unwrap_err();
        assert_matches!(&unknown, LockError::Backend(error) if error.applied() == Applied::Unknown);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pool_can_have_twenty_thousand_members() {
    let (lock, store) = memory();
    let pool = lock.pool("licences");
    let all = || (0..20_000).map(|number| number.to_string());
    pool.assign(all()).await.unwrap();
    let mut guards = Vec::new();
    for _ in 0..2_000 {
        guards.push(pool.acquire().await.unwrap());
    }
    let members: HashSet<&str> = guards.iter().map(|guard| guard.member()).collect();
    assert_eq!(members.len(), 2_000, "a member twice");
    pool.assign(all().skip(1_000)).await.unwrap();
    let health = pool.health().await.unwrap();
    assert_eq!((health.locked, health.free), (1_000, 18_000));
    drop(guards);
    until_quiet(&lock).await;
    assert_eq!(pool.health().await.unwrap().free, 19_000);
    pool.clear().await.unwrap();
    assert!(store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn dropped_waits_leave_nothing() {
    for on in [Op::TryAcquire, Op::Release] {
        let make = async || {
            let store = MemoryLock::new();
            let (backend, faults) = Faulty::new(store.clone());
            ((Locker::new(backend).unwrap(), faults), other(&store))
        };
        drop_everywhere(make, on).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_waits_and_leases() {
    let (lock, store) = memory();
    let pool = lock.pool("licences");
    pool.assign(["a"]).await.unwrap();
    let guard = pool.acquire().await.unwrap();
    let waiting = tokio::spawn({
        let pool = pool.clone();
        async move { pool.acquire().await }
    });
    while pool.health().await.unwrap().waiters == 0 {
        tokio::task::yield_now().await;
    }
    let shutdown = lock.shutdown();
    let dropped = async {
        assert_eq!(guard.lost().await, LossReason::ShutDown);
        drop(guard);
    };
    let (drained, ()) = tokio::join!(shutdown, dropped);
    assert_eq!((drained.lost, drained.left), (1, 0));
    assert_matches!(waiting.await.unwrap(), Err(LockError::ShutDown));
    assert_matches!(pool.acquire().await, Err(LockError::ShutDown));
    let seen = other(&store).pool("licences").health().await.unwrap();
    assert_eq!((seen.locked, seen.free, seen.waiters), (0, 1, 0));
}

/// The key of a pool cannot be used for a lock. A lock with the name of the pool is independent of it.
#[tokio::test(start_paused = true)]
async fn the_key_of_a_pool_is_no_lock_key() {
    let (lock, store) = memory();
    let pool = lock.pool("licences");
    pool.assign(["a"]).await.unwrap();
    let guard = pool.acquire().await.unwrap();
    let key = guard.key();
    let refused = |outcome: Result<(), LockError>, what: &str| {
        assert_matches!(&outcome, Err(LockError::InvalidKey(InvalidKey::Pool { .. })), "{what}: {outcome:?}");
        assert!(outcome.unwrap_err().to_string().contains("licences"), "{what}");
    };
    refused(lock.acquire(key).await.map(drop), "acquire");
    refused(lock.acquire_if_free(key).await.map(drop), "try_acquire");
    refused(lock.rw(key).reader().acquire().await.map(drop), "rw");
    refused(lock.all([key]).acquire().await.map(drop), "all");
    refused(lock.any([key]).acquire().await.map(drop), "any");
    refused(lock.value(key).get().await.map(drop), "value");
    refused(lock.reentrant(key, "me").acquire().await.map(drop), "reentrant");
    refused(lock.semaphore(key, 2).acquire().await.map(drop), "semaphore");
    refused(lock.inspect(key).await.map(drop), "inspect");
    refused(lock.inspect_all([key]).await.map(drop), "inspect_all");
    refused(lock.break_lock(key).await.map(drop), "break_lock");
    refused(lock.break_if_stale(key, Duration::ZERO).await.map(drop), "break_if_stale");
    assert!(guard.is_held() && lock.pool(key).acquire_if_free().await.unwrap().is_none(), "the same pool");
    assert!(lock.acquire_if_free("licences").await.unwrap().is_some(), "the lock of its name is free");
    drop(guard);
    pool.clear().await.unwrap();
    assert!(store.is_empty());
}

/// Only locks have values. A pool member does not share the value of the lock with the pool's name.
#[tokio::test]
async fn a_member_has_no_value() {
    let (lock, _) = memory();
    let pool = lock.pool("licences");
    pool.assign(["a"]).await.unwrap();
    let guard = pool.acquire().await.unwrap();
    let refused = guard.set_value("x", Duration::from_secs(30)).await;
    assert_matches!(refused, Err(LockError::Unsupported { .. }));
    assert!(guard.is_held(), "a refused call must not end the lease");
    assert_eq!(lock.value("licences").get().await.unwrap(), None);
}
