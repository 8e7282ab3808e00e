//! The number of requests to the table. DynamoDB bills each request.

use std::{
    assert_matches,
    time::{Duration, UNIX_EPOCH},
};

use tasklock::{
    LockError, Locker, Renew, RetryPolicy, Ttl, When,
    backend::{AsyncLock, Claim, Intent},
    locks::Once,
    testing::until_quiet,
};
use tasklock_tests::{
    Seen, eventually,
    servers::dynamodb::{Emulator, Kind, request},
    soon,
};
use tokio::task::JoinSet;

#[tokio::test]
async fn a_cycle_is_two_writes_and_no_read() {
    let emulator = Emulator::start().await;
    let lock = Locker::new(emulator.store()).unwrap();
    for key in ["new", "used", "used"] {
        emulator.proxy().reset_counts();
        lock.acquire(key).await.unwrap().release().await.unwrap();
        assert_eq!(emulator.proxy().seen(), [Kind::Acquire, Kind::Release]);
    }
    emulator.proxy().reset_counts();
    drop(lock.acquire_if_free("used").await.unwrap().unwrap());
    until_quiet(&lock).await;
    assert_eq!(emulator.proxy().seen(), [Kind::Acquire, Kind::Release]);
}

/// The first attempt is a write, because the lock may be free. Each poll is a read.
#[tokio::test]
async fn a_poll_is_one_read() {
    let emulator = Emulator::start().await;
    let (store, holder) = (emulator.store(), request("job", Duration::from_secs(30)));
    store.try_acquire(&holder).await.unwrap();
    emulator.proxy().reset_counts();
    let mut waiter = request("job", Duration::from_secs(30));
    waiter.intent = Intent::Wait;
    store.try_acquire(&waiter).await.unwrap();
    for attempt in 1..=10 {
        waiter.intent = Intent::Poll { attempt };
        store.try_acquire(&waiter).await.unwrap();
    }
    let reads = [Kind::Read; 10];
    assert_eq!(emulator.proxy().seen(), [&[Kind::Acquire][..], &reads].concat());
    // After the release, one read finds the lock free, and one write acquires it.
    store.release(&Claim::of(&holder)).await.unwrap();
    emulator.proxy().reset_counts();
    store.try_acquire(&waiter).await.unwrap();
    assert_eq!(emulator.proxy().seen(), [Kind::Read, Kind::Acquire]);
}

/// An attempt that the store has answered with "busy" needs no release.
#[tokio::test]
async fn giving_up_takes_no_request() {
    let emulator = Emulator::start().await;
    let (here, there) = (Locker::new(emulator.store()).unwrap(), Locker::new(emulator.store()).unwrap());
    let _guard = here.acquire("job").await.unwrap();
    emulator.proxy().reset_counts();
    assert!(there.acquire_if_free("job").await.unwrap().is_none());
    until_quiet(&there).await;
    assert_eq!(emulator.proxy().seen(), [Kind::Acquire]);
    // The only attempt is answered long before the timeout. An attempt in progress would need a withdrawal.
    let seldom = RetryPolicy::fixed(Duration::from_secs(60));
    let error = there.key("job").retry(seldom).wait(Duration::from_secs(2)).acquire().await.unwrap_err();
    assert_matches!(error, LockError::Timeout { .. });
    until_quiet(&there).await;
    assert_eq!(emulator.proxy().count(Kind::Release) + emulator.proxy().count(Kind::Withdraw), 0);
    assert_eq!(emulator.proxy().count(Kind::Acquire), 2, "{:?}", emulator.proxy().seen());
}

#[tokio::test]
async fn a_renewal_is_one_write() {
    let emulator = Emulator::start().await;
    let seen = Seen::default();
    let builder = Locker::builder(emulator.store()).add_observer(seen.clone());
    let lock = builder.renew(Renew::Every(Duration::from_millis(100))).build().unwrap();
    let guards = [lock.acquire("a").await.unwrap(), lock.acquire("b").await.unwrap()];
    eventually("the request", async || seen.count("renewed") >= 20).await;
    drop(guards);
    until_quiet(&lock).await;
    // Each lock may have had a renewal in progress when its guard was dropped. The observer does not see that one.
    let (sent, renewals) = (emulator.proxy().count(Kind::Renew), seen.count("renewed"));
    assert!((renewals..=renewals + 2).contains(&sent), "{sent} writes for {renewals} renewals");
    assert_eq!(emulator.proxy().count(Kind::Read), 0);
}

/// A second write is needed if the lock had another withdrawal in the same 15 minutes. One more write is needed if the
/// withdrawn lease ID holds the lock.
#[tokio::test]
async fn a_withdrawal_is_one_write_to_three() {
    let emulator = Emulator::start().await;
    let store = emulator.store();
    let [holder, first, second] = [(); 3].map(|()| request("job", Duration::from_secs(30)));
    store.try_acquire(&holder).await.unwrap();
    let withdraw = async |request| {
        let mut claim = Claim::of(request);
        claim.in_doubt = true;
        emulator.proxy().reset_counts();
        store.release(&claim).await.unwrap();
        emulator.proxy().seen()
    };
    assert_eq!(withdraw(&first).await, [Kind::Withdraw]);
    // One write is enough if a new period of 15 minutes has just begun.
    let next = withdraw(&second).await;
    assert!(next == [Kind::Withdraw; 2] || next == [Kind::Withdraw], "{next:?}");
    let held = withdraw(&holder).await;
    assert!(held.ends_with(&[Kind::Withdraw, Kind::Release]) && held.len() <= 3, "{held:?}");
}

#[tokio::test]
async fn a_lock_without_expiry_takes_as_many_requests() {
    let emulator = Emulator::start().await;
    let lock = Locker::new(emulator.store()).unwrap();
    let guard = lock.key("job").ttl(Ttl::Never).acquire().await.unwrap();
    guard.extend(Ttl::Never).await.unwrap();
    guard.release().await.unwrap();
    assert_eq!(emulator.proxy().seen(), [Kind::Acquire, Kind::Renew, Kind::Release]);
}

#[tokio::test]
async fn tasks_of_one_process_cost_two_requests_a_grant() {
    const TASKS: usize = 8;
    const TIMES: usize = 25;
    let emulator = Emulator::start().await;
    let lock = Locker::new(emulator.store()).unwrap();
    let mut tasks = JoinSet::new();
    for _ in 0..TASKS {
        let lock = lock.clone();
        tasks.spawn(async move {
            for _ in 0..TIMES {
                let guard = lock.acquire("job").await.unwrap();
                tokio::time::sleep(Duration::from_millis(1)).await;
                guard.release().await.unwrap();
            }
        });
    }
    soon("the next step", tasks.join_all()).await;
    assert_eq!(emulator.proxy().seen().len(), 2 * TASKS * TIMES);
}

#[tokio::test]
async fn a_job_is_six_writes_and_nine_reads() {
    let emulator = Emulator::start().await;
    for hour in [1, 2] {
        let lock = Locker::builder(emulator.store()).ttl(Duration::from_secs(600)).build().unwrap();
        emulator.proxy().reset_counts();
        let ran = lock.once("report", UNIX_EPOCH + Duration::from_secs(3600 * hour)).run(async {}).await;
        assert_eq!(ran.unwrap(), Once::Ran(()));
        until_quiet(&lock).await;
    }
    let seen = emulator.proxy().seen();
    assert_eq!((seen.len(), emulator.proxy().count(Kind::Read)), (15, 9), "{seen:?}");
}

#[tokio::test]
async fn a_swap_is_one_read_and_one_write() {
    let emulator = Emulator::start().await;
    let [here, there] = [(); 2].map(|()| Locker::new(emulator.store()).unwrap().value("job"));
    let replace = async |old: &str| here.set_if(When::Equal(old.into()), "own", Ttl::Never).await.unwrap();
    assert!(here.set_if(When::Absent, "own", Ttl::Never).await.unwrap());
    emulator.proxy().reset_counts();
    assert!(replace("own").await);
    assert_eq!(emulator.proxy().seen(), [Kind::Read, Kind::Value]);
    for (stored, expected) in [("own", "own"), ("other", "other"), ("other", "own")] {
        there.set(stored, Ttl::Never).await.unwrap();
        assert_eq!(replace(expected).await, stored == expected);
    }
}
