//! The option `take_over`: a call that would give up observes a holder that seems dead, and replaces it.

use std::time::Duration;

use serde_json::json;
use tasklock::{
    LockError, Locker, Wait,
    backend::{AsyncLock, Claim, Request, wall_micros},
    locks::Once,
};
use tasklock_tests::servers::dynamodb::{Emulator, request};
use tokio::time::{Instant, sleep};

const LEASE: Duration = Duration::from_secs(100);

/// Acquires a lock, and never renews it.
async fn hold(emulator: &Emulator, key: &str) -> Request {
    let request = request(key, LEASE);
    emulator.direct().try_acquire(&request).await.unwrap();
    request
}

/// Dates the last write of the holder an hour back.
fn age(emulator: &Emulator, key: &str) {
    let mut item = serde_json::to_value(emulator.item(key).unwrap()).unwrap();
    item["purge_at"] = json!({"N": (wall_micros() / 1_000_000 + 30 * 24 * 3600 - 3600).to_string()});
    emulator.put(&item);
}

async fn die_holding(emulator: &Emulator, key: &str) {
    hold(emulator, key).await;
    age(emulator, key);
}

fn new_process(emulator: &Emulator) -> Locker {
    Locker::builder(emulator.direct()).prefix("").wait(Wait::Try).take_over(true).build().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_dead_holder_is_observed_for_its_whole_ttl() {
    let emulator = Emulator::start().await;
    for wait in [Duration::ZERO, LEASE / 10] {
        die_holding(&emulator, "job").await;
        let start = Instant::now();
        let guard = new_process(&emulator).key("job").wait(wait).acquire().await.unwrap();
        assert!((LEASE..LEASE + LEASE / 20).contains(&start.elapsed()), "{:?}", start.elapsed());
        guard.release().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn other_tries_stay_immediate() {
    let emulator = Emulator::start().await;
    hold(&emulator, "alive").await;
    die_holding(&emulator, "dead").await;
    let (lock, start) = (new_process(&emulator), Instant::now());
    assert!(lock.acquire_if_free("alive").await.unwrap().is_none());
    let error = lock.key("dead").take_over(false).acquire().await.unwrap_err();
    assert!(error.to_string().contains("seems dead: replaced after a wait of 100.0s"), "{error}");
    assert!(start.elapsed() < Duration::from_secs(1));
}

/// The clock of this holder is an hour behind, so it always seems dead.
#[tokio::test(start_paused = true)]
async fn a_renewal_ends_the_observation() {
    let emulator = Emulator::start().await;
    let claim = Claim::of(&hold(&emulator, "job").await);
    age(&emulator, "job");
    for wait in [Duration::ZERO, Duration::from_secs(2)] {
        let renew = async {
            sleep(Duration::from_millis(10_500)).await;
            emulator.direct().renew(std::slice::from_ref(&claim)).await.remove(0).unwrap();
            age(&emulator, "job");
        };
        let (job, start) = (new_process(&emulator).key("job").wait(wait), Instant::now());
        let error = tokio::join!(job.acquire(), renew).0.unwrap_err();
        assert!(error.is_contended() && matches!(error, LockError::Held { .. }) == wait.is_zero(), "{error}");
        assert!((10..13).contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_two_observers_gets_the_lock() {
    let emulator = Emulator::start().await;
    die_holding(&emulator, "job").await;
    let (one, other) = (new_process(&emulator), new_process(&emulator));
    let (first, second) = tokio::join!(one.acquire_if_free("job"), other.acquire_if_free("job"));
    assert_ne!(first.unwrap().is_some(), second.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn jobs_and_several_keys_take_over_too() {
    let emulator = Emulator::start().await;
    for key in ["job", "a", "b", "c", "d"] {
        die_holding(&emulator, key).await;
    }
    let ran = new_process(&emulator).once("job", Duration::from_secs(86_400)).no_wait().run(async {}).await;
    assert_eq!(ran.unwrap(), Once::Ran(()));
    assert_eq!(new_process(&emulator).all(["a", "b"]).acquire().await.unwrap().len(), 2);
    let start = Instant::now();
    let free = new_process(&emulator).any(["c", "free"]).acquire().await.unwrap();
    assert!(free.key().name() == "free" && start.elapsed() < LEASE, "a free key comes first");
    new_process(&emulator).any(["c", "d"]).acquire().await.unwrap().release().await.unwrap();
}
