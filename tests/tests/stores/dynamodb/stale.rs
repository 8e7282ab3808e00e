//! Take-over from holders that no longer renew. Each client measures the lease on its own clock.

use std::{assert_matches, time::Duration};

use serde_json::json;
use tasklock::{
    Locker, LossReason, Renew, Ttl,
    backend::{
        AcquireReply, AsyncLock, Claim, Clock, Intent, LeaseId, ReleaseReply, RenewReply, Request, Revoke, wall_micros,
    },
    dynamodb::DynamoLock,
};
use tasklock_tests::{
    servers::dynamodb::{Emulator, request},
    soon,
};
use tokio::time::advance;

const LEASE: Duration = Duration::from_secs(10);
const MOMENT: Duration = Duration::from_millis(1);

async fn granted(store: &DynamoLock, request: &Request) -> u64 {
    match store.try_acquire(request).await {
        Ok(AcquireReply::Granted(grant)) => grant.token.expect("a token").get(),
        other => panic!("not granted: {other:?}"),
    }
}

async fn busy_for(store: &DynamoLock, request: &Request) -> Option<Duration> {
    match store.try_acquire(request).await {
        Ok(AcquireReply::Busy(busy)) => busy.retry_in,
        other => panic!("not busy: {other:?}"),
    }
}

/// The attempts of one client share what they have seen of the holder. So a client that never waits can take over, too.
#[tokio::test(start_paused = true)]
async fn a_try_takes_an_expired_lock() {
    let emulator = Emulator::start().await;
    let (dead, store) = (emulator.direct(), emulator.direct());
    let first = granted(&dead, &request("job", LEASE)).await;
    // A client that sees the holder for the first time waits for a whole lease, no matter how long ago the holder died.
    advance(LEASE * 5).await;
    assert_eq!(busy_for(&store, &request("job", LEASE)).await, Some(LEASE));
    advance(LEASE - MOMENT).await;
    assert_eq!(busy_for(&store, &request("job", LEASE)).await, Some(MOMENT));
    advance(MOMENT).await;
    assert!(granted(&store, &request("job", LEASE)).await > first);
    assert_eq!(store.watched(), 0);
}

/// The take-over also works through `Locker::acquire_if_free`.
#[tokio::test(start_paused = true)]
async fn a_locker_that_only_tries_takes_an_expired_lock() {
    let emulator = Emulator::start().await;
    granted(&emulator.direct(), &request("tasklock:job", LEASE)).await;
    let lock = Locker::new(emulator.direct()).unwrap();
    assert!(lock.acquire_if_free("job").await.unwrap().is_none());
    advance(LEASE).await;
    assert!(lock.acquire_if_free("job").await.unwrap().is_some());
}

/// The holder's ttl counts, not the waiter's.
#[tokio::test(start_paused = true)]
async fn the_ttl_of_the_holder_counts() {
    let emulator = Emulator::start().await;
    let store = emulator.direct();
    granted(&emulator.direct(), &request("job", LEASE)).await;
    let short = request("job", Duration::from_millis(100));
    assert_eq!(busy_for(&store, &short).await, Some(LEASE));
    advance(Duration::from_secs(1)).await;
    assert_eq!(busy_for(&store, &short).await, Some(LEASE - Duration::from_secs(1)));
    // If the holder extends its lease, its new ttl counts from the next answer on.
    let long = request("long", LEASE);
    let holder = emulator.direct();
    granted(&holder, &long).await;
    busy_for(&store, &request("long", LEASE)).await;
    let claim = {
        let mut claim = Claim::of(&long);
        claim.ttl = Ttl::For(LEASE * 6);
        claim
    };
    assert_matches!(holder.renew(&[claim]).await[..], [Ok(RenewReply::Held { .. })]);
    assert_eq!(busy_for(&store, &request("long", LEASE)).await, Some(LEASE * 6));
}

/// A renewal between two attempts is enough to keep the lock.
#[tokio::test(start_paused = true)]
async fn a_holder_that_renews_is_never_taken_over() {
    let emulator = Emulator::start().await;
    let (holder, store) = (emulator.direct(), emulator.direct());
    let held = request("job", LEASE);
    granted(&holder, &held).await;
    for _ in 0..20 {
        busy_for(&store, &request("job", LEASE)).await;
        advance(LEASE / 2).await;
        assert_matches!(holder.renew(&[Claim::of(&held)]).await[..], [Ok(RenewReply::Held { .. })]);
        advance(LEASE / 2 + MOMENT).await;
    }
    assert_eq!(holder.release(&Claim::of(&held)).await.unwrap(), ReleaseReply::Released);
}

/// The heartbeat `hb` continues after a release and a new acquisition. So what a client has seen of one holder never
/// matches the next holder.
#[tokio::test(start_paused = true)]
async fn a_heartbeat_is_never_repeated() {
    let emulator = Emulator::start().await;
    let (holder, watcher) = (emulator.direct(), emulator.direct());
    let beat = || emulator.item("job").unwrap()["hb"].clone();
    let mut beats = Vec::new();
    for _ in 0..3 {
        let held = request("job", LEASE);
        granted(&holder, &held).await;
        beats.push(beat());
        busy_for(&watcher, &request("job", LEASE)).await;
        holder.renew(&[Claim::of(&held)]).await;
        beats.push(beat());
        holder.release(&Claim::of(&held)).await.unwrap();
        beats.push(beat());
    }
    let numbers = ["1", "2", "2", "3", "4", "4", "5", "6", "6"].map(|n| dynoxide::AttributeValue::N(n.to_owned()));
    assert_eq!(beats, numbers);
    // The watcher last saw an earlier holder, so it must wait for a whole lease.
    let held = request("job", LEASE);
    granted(&holder, &held).await;
    advance(LEASE * 3).await;
    assert_eq!(
        busy_for(&watcher, &request("job", LEASE)).await,
        Some(LEASE),
        "an old observation of another holder caused a take-over"
    );
}

/// After an item is deleted, its heartbeat starts again. The lease ID shows that the holder is a new one.
#[tokio::test(start_paused = true)]
async fn a_repeated_heartbeat_of_another_holder_is_recognized() {
    let emulator = Emulator::start().await;
    let watcher = emulator.direct();
    granted(&emulator.direct(), &request("job", LEASE)).await;
    assert_eq!(busy_for(&watcher, &request("job", LEASE)).await, Some(LEASE));
    let beat = emulator.item("job").unwrap()["hb"].clone();
    emulator.delete("job");
    granted(&emulator.direct(), &request("job", LEASE)).await;
    assert_eq!(emulator.item("job").unwrap()["hb"], beat);
    advance(LEASE).await;
    assert_eq!(
        busy_for(&watcher, &request("job", LEASE)).await,
        Some(LEASE),
        "an observation of another holder caused a take-over"
    );
}

/// Eight clients find the same dead holder. Only one of them gets the lock.
#[tokio::test(start_paused = true)]
async fn one_of_many_clients_takes_over() {
    let emulator = Emulator::start().await;
    granted(&emulator.direct(), &request("job", LEASE)).await;
    let watchers: Vec<_> = (0..8).map(|_| emulator.direct()).collect();
    for watcher in &watchers {
        busy_for(watcher, &request("job", LEASE)).await;
    }
    advance(LEASE).await;
    let mut grants = 0;
    for watcher in &watchers {
        grants +=
            usize::from(matches!(watcher.try_acquire(&request("job", LEASE)).await, Ok(AcquireReply::Granted(_))));
    }
    assert_eq!(grants, 1);
}

/// A client abandons a lease, and later takes the lock over from itself. What it has seen of the old lease must not
/// count for the new one.
#[tokio::test(start_paused = true)]
async fn a_client_can_take_over_from_itself() {
    let emulator = Emulator::start().await;
    let store = emulator.direct();
    let lost = request("job", LEASE);
    let first = granted(&store, &lost).await;
    let next = request("job", LEASE);
    assert_eq!(busy_for(&store, &next).await, Some(LEASE));
    advance(LEASE).await;
    let second = granted(&store, &next).await;
    assert_eq!(second, first + 1);
    // The old lease is lost. The next request must wait for a whole lease of the new holder.
    assert_matches!(store.renew(&[Claim::of(&lost)]).await[..], [Ok(RenewReply::NotHeld)]);
    assert_eq!(busy_for(&store, &lost).await, Some(LEASE));
    advance(LEASE - MOMENT).await;
    assert_eq!(busy_for(&store, &request("job", LEASE)).await, Some(MOMENT));
}

/// A late attempt with the holder's lease ID gets a grant that is dated from the first attempt. So core knows that the
/// lease has expired.
#[tokio::test(start_paused = true)]
async fn a_late_grant_counts_from_the_first_attempt() {
    let emulator = Emulator::start().await;
    let store = emulator.direct();
    let mut late = request("job", LEASE);
    granted(&store, &late).await;
    advance(LEASE * 2).await;
    late.intent = Intent::Poll { attempt: 1 };
    let Ok(AcquireReply::Granted(grant)) = store.try_acquire(&late).await else {
        panic!("the holder must get its grant again")
    };
    let tasklock::backend::Validity::Until(until) = grant.validity else { panic!("an end") };
    assert!(until < Clock::current().now(), "an expired lease was reported as valid");
}

/// A lock with `Ttl::Never` is never taken over. An operator can revoke it, but only with the right lease ID.
#[tokio::test(start_paused = true)]
async fn a_lock_without_expiry_is_never_taken_over() {
    let emulator = Emulator::start().await;
    let (holder, store) = (emulator.direct(), emulator.direct());
    let before = request("job", LEASE);
    granted(&holder, &before).await;
    holder.release(&Claim::of(&before)).await.unwrap();
    assert!(emulator.item("job").unwrap().contains_key("purge_at"));
    let mut held = request("job", LEASE);
    held.ttl = Ttl::Never;
    let first = granted(&holder, &held).await;
    let purge_at_of = |key: &str| match emulator.item(key).unwrap().get("purge_at") {
        Some(dynoxide::AttributeValue::N(seconds)) => seconds.parse().unwrap(),
        Some(other) => panic!("{other:?}"),
        None => u64::MAX,
    };
    let purge_at = || purge_at_of("job");
    let in_a_century = wall_micros() / 1_000_000 + 100 * 365 * 86_400;
    assert!(purge_at() > in_a_century, "the table would delete the item of a held lock");
    assert_eq!(busy_for(&store, &request("job", LEASE)).await, None);
    // A waiter withdraws an attempt with an unknown outcome. The lock must stay as it is.
    let mut gone = Claim::of(&request("job", LEASE));
    gone.in_doubt = true;
    assert_eq!(store.release(&gone).await.unwrap(), ReleaseReply::NotHeld);
    assert!(purge_at() > in_a_century, "the table would delete the item of a held lock after a withdrawal");
    advance(Duration::from_secs(1_000_000)).await;
    assert_eq!(busy_for(&store, &request("job", LEASE)).await, None);
    let key = &held.key;
    assert!(!store.revoke(key, Some(LeaseId::fresh())).await.unwrap());
    assert!(store.revoke(key, Some(held.lease_id)).await.unwrap());
    assert!(purge_at() < in_a_century, "the table would never delete the item of a broken lock");
    assert!(granted(&store, &request("job", LEASE)).await > first);
    assert!(purge_at() < in_a_century);
    let mut other = request("other", LEASE);
    other.ttl = Ttl::Never;
    granted(&holder, &other).await;
    holder.release(&Claim::of(&other)).await.unwrap();
    assert!(purge_at_of("other") < in_a_century, "the table would never delete the item of a released lock");
}

/// The holder's wall clock is two hours ahead or behind. Tokens still rise, and the lock is not taken over early.
#[tokio::test(start_paused = true)]
async fn wrong_wall_clocks_cause_no_early_take_over() {
    let emulator = Emulator::start().await;
    let store = emulator.direct();
    for (name, hours) in [("ahead", 2_i64), ("behind", -2)] {
        let then = (wall_micros() / 1_000_000).checked_add_signed(hours * 3600).unwrap();
        let minted = then * 1_000_000;
        emulator.put(&json!({
            "pk": {"S": name}, "fmt": {"N": "1"}, "own": {"S": LeaseId::fresh().to_string()}, "hb": {"N": "7"},
            "ld": {"N": "10000"}, "tok": {"N": minted.to_string()}, "purge_at": {"N": (then + 30 * 86_400).to_string()},
            "holder": {"M": {"name": {"S": "elsewhere"}, "since": {"N": then.to_string()}}},
        }));
        let Ok(AcquireReply::Busy(busy)) = store.try_acquire(&request(name, LEASE)).await else {
            panic!("the lock must be held")
        };
        assert_eq!(busy.retry_in, Some(LEASE));
        assert_eq!(busy.holder.unwrap().owner.name(), "elsewhere");
        advance(LEASE).await;
        assert_eq!(granted(&store, &request(name, LEASE)).await, minted + 1);
    }
    assert_eq!(emulator.database().sweep_ttl().unwrap(), 0, "the table deleted items that are in use");
}

/// Ten clients wait for the lock of a dead holder. All of them get it, one after the other.
#[tokio::test(start_paused = true)]
async fn all_waiters_get_the_lock_of_a_dead_holder() {
    let emulator = Emulator::start().await;
    let dead = Locker::builder(emulator.direct()).ttl(LEASE).renew(Renew::Off).build().unwrap();
    let guard = dead.acquire("job").await.unwrap();
    let token = guard.fencing_token();
    std::mem::forget(guard);
    let mut waiters = tokio::task::JoinSet::new();
    for _ in 0..10 {
        let lock = Locker::new(emulator.direct()).unwrap();
        waiters.spawn(async move {
            let guard = soon("the next step", lock.acquire("job")).await.unwrap();
            let token = guard.fencing_token();
            guard.release().await.unwrap();
            token
        });
    }
    let mut tokens = vec![token];
    while let Some(token) = waiters.join_next().await {
        tokens.push(token.unwrap());
    }
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    assert_eq!(tokens.len(), 11);
}

/// The old holder learns from its next renewal that its lease was revoked.
#[tokio::test(start_paused = true)]
async fn the_old_holder_learns_of_a_take_over() {
    let emulator = Emulator::start().await;
    let here = Locker::builder(emulator.direct()).ttl(LEASE).build().unwrap();
    let guard = here.acquire("job").await.unwrap();
    let there = Locker::new(emulator.direct()).unwrap();
    assert!(there.break_lock("job").await.unwrap());
    let next = there.acquire("job").await.unwrap();
    assert_eq!(soon("the next step", guard.lost()).await, LossReason::Revoked);
    assert!(next.is_held() && next.fencing_token() > guard.fencing_token());
}
