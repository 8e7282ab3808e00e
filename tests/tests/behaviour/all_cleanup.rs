//! A script exits after its `all` has failed, so the other keys must be free by then.

use std::{assert_matches, time::Duration};

use tasklock::{
    LockError, Locker, MemoryLock, ReleaseMode, RetryPolicy, Wait,
    testing::{Fault, Faulty, Op},
};
use tasklock_tests::{Polled, faulty, other};
use tokio::time::{Instant, sleep};

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;
const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

async fn held_keys(store: &MemoryLock) -> Vec<String> {
    let mut pages = other(store).list("");
    let mut keys = Vec::new();
    while let Some(page) = pages.next().await.unwrap() {
        keys.extend(page.into_iter().map(|(key, _)| key.name().to_owned()));
    }
    keys
}

#[tokio::test(start_paused = true)]
async fn the_other_keys_are_free_after_contention() {
    for wait in [Wait::For(MS(500)), Wait::Try] {
        let (lock, faults, store) = faulty();
        let _held = other(&store).acquire("e").await.unwrap();
        faults.always(Op::Release, Fault::DelayRequest(MS(20)));
        assert!(lock.all(KEYS).wait(wait).acquire().await.unwrap_err().is_contended());
        assert_eq!(held_keys(&store).await, ["e"], "{wait:?}");
    }
}

/// The last attempt gets the first key, and the wait ends while the call acquires the others.
#[tokio::test(start_paused = true)]
async fn only_the_key_in_flight_stays_after_a_last_attempt() {
    let store = MemoryLock::new();
    let held = other(&store).acquire("00").await.unwrap();
    let (backend, faults) = Faulty::new(Polled::new(store.clone()));
    faults.always(Op::TryAcquire, Fault::DelayReply(MS(30)));
    faults.always(Op::Release, Fault::DelayRequest(MS(30)));
    let lock = Locker::builder(backend).retry(RetryPolicy::fixed(S(5))).build().unwrap();
    let all = lock.all((0..20).map(|number| format!("{number:02}"))).wait(S(2));
    let release = async {
        sleep(S(1)).await;
        held.release().await.unwrap();
    };
    let (outcome, ()) = tokio::join!(all.acquire(), release);
    let Err(LockError::Timeout { key, .. }) = outcome else { panic!("{outcome:?}") };
    assert!(key.name() > "01", "{key}");
    assert!(held_keys(&store).await.iter().all(|held| held == key.name()), "{store:?}");
}

#[tokio::test(start_paused = true)]
async fn the_call_waits_at_most_two_seconds_for_the_releases() {
    for (release, is_outage, seconds) in
        [(ReleaseMode::Await, false, 4), (ReleaseMode::Await, true, 2), (ReleaseMode::Background, false, 2)]
    {
        let (lock, faults, store) = faulty();
        let _held = other(&store).acquire("e").await.unwrap();
        faults.always(Op::Release, Fault::Hang);
        if is_outage {
            faults.always(Op::Renew, Fault::Refuse);
        }
        let start = Instant::now();
        let outcome = lock.all(KEYS).ttl(S(3)).release_mode(release).wait(S(2)).acquire().await;
        assert_matches!(outcome, Err(LockError::Timeout { waited, .. }) if waited.as_secs() == 2);
        assert_eq!(start.elapsed().as_secs(), seconds, "{release:?}, outage: {is_outage}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_call_does_not_wait_while_other_calls_fail() {
    let (lock, faults, store) = faulty();
    let _held = other(&store).acquire("e").await.unwrap();
    let all = lock.all(KEYS).wait(S(2));
    let outage = async {
        sleep(S(1)).await;
        faults.always(Op::Release, Fault::Refuse);
        faults.always(Op::TryAcquire, Fault::Refuse);
        lock.acquire_if_free("other").await.unwrap_err();
    };
    let start = Instant::now();
    let (outcome, ()) = tokio::join!(all.acquire(), outage);
    assert!(outcome.is_err() && start.elapsed().as_secs() == 2, "{outcome:?} after {:?}", start.elapsed());
}

#[test]
fn the_caller_needs_no_runtime() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (lock, faults, store) = runtime.block_on(async { faulty() });
    let _held = runtime.block_on(async { other(&store).acquire("e").await }).unwrap();
    faults.always(Op::Release, Fault::DelayRequest(MS(20)));
    assert!(futures_executor::block_on(lock.all(KEYS).acquire_if_free()).unwrap().is_none());
}
