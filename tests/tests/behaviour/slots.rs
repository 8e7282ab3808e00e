//! A new key takes over the slot of an unused key. Nothing of the old key may affect the new one.

use std::time::Duration;

use tasklock::{Fairness, Guard, Locker, LossReason, inspect::Stats, locks::ReleaseOutcome, testing::until_quiet};
use tasklock_tests::{faulty_with, is_lost, other, poll_once};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Enough keys to take over the unused slots of every shard.
async fn new_keys(lock: &Locker) -> Vec<Guard> {
    let mut guards = Vec::new();
    for n in 0..1000 {
        guards.push(lock.acquire(format!("new:{n}")).await.unwrap());
    }
    guards
}

async fn stay_held(lock: &Locker, guards: Vec<Guard>) {
    sleep(40 * SECOND).await; // longer than the ttl, and than each timer of the old key
    for guard in guards {
        assert!(guard.is_held(), "{guard:?}");
        assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::Released);
    }
    until_quiet(lock).await;
    assert_eq!(lock.stats(), Stats::default());
}

#[tokio::test(start_paused = true)]
async fn a_lost_guard_affects_no_other_key() {
    for fairness in [Fairness::Bounded, Fairness::Strict] {
        let (lock, _faults, store) = faulty_with(|builder| builder.fairness(fairness));
        let old = lock.key("old").max_hold(SECOND).acquire().await.unwrap();
        sleep(5 * SECOND).await;
        assert!(store.is_empty());
        let guards = new_keys(&lock).await;
        assert!(is_lost(&old.extend(SECOND).await, LossReason::MaxHold));
        assert_eq!(old.release().await.unwrap(), ReleaseOutcome::AlreadyLost);
        stay_held(&lock, guards).await;
    }
}

/// Unlike a guard, a waiter that has timed out does not keep its slot.
#[tokio::test(start_paused = true)]
async fn a_waiter_that_is_dropped_late_affects_no_other_key() {
    for fairness in [Fairness::Bounded, Fairness::Strict] {
        let (lock, _faults, store) = faulty_with(|builder| builder.fairness(fairness));
        let _held = other(&store).acquire("old").await.unwrap();
        let key = lock.key("old").wait(2 * SECOND);
        let mut old = Box::pin(key.acquire());
        poll_once(old.as_mut());
        sleep(5 * SECOND).await;
        assert_eq!(lock.stats(), Stats::default());
        let guards = new_keys(&lock).await;
        drop(old);
        assert!(lock.acquire_if_free("old").await.unwrap().is_none());
        stay_held(&lock, guards).await;
    }
}
