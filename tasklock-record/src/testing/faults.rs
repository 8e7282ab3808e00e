//! Locks on the store, with faults between the backend and the adapter.

use std::time::Duration;

use tasklock_core::{
    FencingToken, Ttl,
    backend::{AcquireReply, AsyncLock, Claim, Clock, Intent, LeaseId, Request},
    inspect::Owner,
    keys::Key,
    testing::Stopwatch,
};
use tokio::time::sleep;

use super::{
    interrupted::{Interrupted, State},
    writes::{read, written},
};
use crate::{backend::RecordLock, options::RecordOptions, record::Record, store::RecordStore};

const BACKOFF: Duration = Duration::from_millis(100);

pub(super) async fn a_lost_reply_costs_no_lock<S: RecordStore>(make: &impl AsyncFn() -> S, key: &str) {
    let lock = client(make).await;
    let attempt = request(key);
    written(lock.store().create(&Record::new(key)).await).expect("a new key");
    lock.store().set(State::LoseNextReply);
    assert!(lock.try_acquire(&attempt).await.is_err());
    let stored = client(make).await.inspect(&attempt.key).await.expect("an answer").holder.expect("the lost grant");
    assert_eq!(try_acquire_token(&lock, &attempt).await, stored.token, "the repeated attempt has missed its own lease");
    lock.release(&Claim::of(&attempt)).await.expect("a release");
}

pub(super) async fn a_withdrawal_defeats_a_late_attempt<S: RecordStore>(make: &impl AsyncFn() -> S, key: &str) {
    let lock = client(make).await;
    let attempt = request(key);
    written(lock.store().create(&Record::new(key)).await).expect("a new key");
    lock.store().set(State::DelayNextWrite);
    assert!(lock.try_acquire(&attempt).await.is_err());
    let mut withdrawal = Claim::of(&attempt);
    withdrawal.in_doubt = true;
    lock.release(&withdrawal).await.expect("a withdrawal");
    assert!(!lock.store().deliver().await, "an attempt has taken the lock after its withdrawal");
}

pub(super) async fn a_late_create_grants_nothing<S: RecordStore>(make: &impl AsyncFn() -> S, key: &str) {
    let lock = client(make).await;
    let attempt = request(key);
    lock.store().set(State::DelayNextWrite);
    assert!(lock.try_acquire(&attempt).await.is_err());
    assert!(lock.store().deliver().await, "a create of a new key has met a conflict");
    assert!(lock.inspect(&attempt.key).await.expect("an answer").is_free(), "a create has granted the lock");
}

/// Checks that a lease expires by the store's time. Each attempt comes from a new client, as in a cron job, so no
/// client has observed the holder.
pub(super) async fn a_new_client_replaces_a_dead_holder_at_first_sight<S: RecordStore>(
    make: &impl AsyncFn() -> S,
    key: &str,
) {
    let store = make().await;
    if store.read(key).await.expect("a read").time.or(store.time().await.expect("the time")).is_none() {
        return;
    }
    let ttl = Duration::from_millis(500);
    let mut dead = request(key);
    dead.ttl = Ttl::For(ttl);
    let next = request(key);
    let lock = client(make).await;
    let watch = Stopwatch::start();
    try_acquire_token(&lock, &dead).await.expect("a free key");
    while try_acquire_token(&client(make).await, &next).await.is_none() {
        sleep(BACKOFF).await;
    }
    assert!(watch.elapsed() >= ttl, "by the store's time, a lease has ended early, {watch}");
    lock.release(&Claim::of(&next)).await.expect("a release");
}

pub(super) async fn tokens_rise_after_a_deletion<S: RecordStore>(make: &impl AsyncFn() -> S, key: &str) {
    if !S::DELETES {
        return;
    }
    let lock = client(make).await;
    let first = request(key);
    let second = request(key);
    let before = try_acquire_token(&lock, &first).await;
    lock.release(&Claim::of(&first)).await.expect("a release");
    // The sweep waits for an hour. Here, the store's clock only has to show another second.
    sleep(Duration::from_millis(1100)).await;
    let store = &lock.store().store;
    assert!(store.delete(key, &read(store, key).await.expect("a record").version).await.expect("an answer"));
    let after = try_acquire_token(&client(make).await, &second).await;
    assert!(after > before, "the token {after:?} follows {before:?}");
    lock.release(&Claim::of(&second)).await.expect("a release");
}

async fn client<S: RecordStore>(make: &impl AsyncFn() -> S) -> RecordLock<Interrupted<S>> {
    RecordLock::new(Interrupted::new(make().await), RecordOptions::new().clock_margin(Duration::ZERO))
}

fn request(key: &str) -> Request {
    let key = Key::new(key).expect("a valid key");
    let ttl = Ttl::For(Duration::from_secs(60));
    Request::new(key, LeaseId::fresh(), ttl, Intent::Try, Owner::this_process(), Clock::current().now())
}

/// Returns `None` if the lock is held.
async fn try_acquire_token(lock: &impl AsyncLock, request: &Request) -> Option<FencingToken> {
    match lock.try_acquire(request).await.expect("an answer") {
        AcquireReply::Granted(grant) => grant.token,
        _ => None,
    }
}
