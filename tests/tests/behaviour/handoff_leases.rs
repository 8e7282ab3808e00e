//! What a lease is like after a hand-off: its ttl, its renewals and its holds. Some leases are not handed off.

use std::{pin::pin, time::Duration};

use tasklock::{
    LossReason, Renew, Ttl,
    locks::ReleaseOutcome,
    testing::{Fault, Op, poll_times},
};
use tasklock_tests::{
    faulty, faulty_with, other,
    wait_queue::{acquire_through_queue, got, left_nothing, spawn_waiter},
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

/// The maximum hold starts anew with each hand-off. A lease that is lost at its end is not handed off.
#[tokio::test(start_paused = true)]
async fn each_holder_has_its_own_maximum_hold() {
    const MAX: Duration = Duration::from_secs(2);
    let (lock, _, store) = faulty_with(|b| b.max_hold(MAX));
    let held = acquire_through_queue(&lock).await;
    let next = spawn_waiter(&lock, lock.key("job")).await;
    sleep(MAX - Duration::from_millis(100)).await;
    drop(held);
    let next = got(next).await;
    sleep(MAX - Duration::from_millis(100)).await;
    assert!(next.is_held() && next.remaining() <= Duration::from_millis(100));
    let third = spawn_waiter(&lock, lock.key("job")).await;
    assert_eq!(next.lost().await, LossReason::MaxHold);
    sleep(Duration::from_millis(100)).await;
    assert!(!third.is_finished());
    drop(next);
    drop(timeout(Duration::from_secs(3), third).await.unwrap().unwrap().unwrap());
    left_nothing(&lock, &store).await;
}

#[tokio::test(start_paused = true)]
async fn a_hand_off_waits_for_the_minimum_hold() {
    const MIN: Duration = Duration::from_secs(2);
    let (lock, _, store) = faulty_with(|b| b.min_hold(MIN));
    let mut last = None;
    let (first, mut tasks) = (tokio::time::Instant::now(), JoinSet::new());
    for _ in 0..4 {
        let lock = lock.clone();
        tasks.spawn(async move {
            drop(lock.acquire("job").await.unwrap());
            first.elapsed()
        });
    }
    let mut times = tasks.join_all().await;
    times.sort();
    for at in times {
        if let Some(last) = last.replace(at) {
            assert!(at - last >= MIN, "{at:?} after {last:?}");
        }
    }
    sleep(MIN).await;
    left_nothing(&lock, &store).await;
}

/// A lease is not handed off to a waiter with another ttl or mode. That waiter needs its own request to the store.
#[tokio::test(start_paused = true)]
async fn another_ttl_or_mode_needs_a_store_call() {
    let (lock, faults, store) = faulty();
    let wishes = [
        lock.key("job").ttl(Duration::from_secs(300)),
        lock.key("job").ttl(Ttl::Never),
        lock.rw("job").reader(),
        lock.semaphore("job", 3),
    ];
    for wish in wishes {
        let held = acquire_through_queue(&lock).await;
        let attempts = faults.count(Op::TryAcquire);
        let next = spawn_waiter(&lock, wish).await;
        let alike = spawn_waiter(&lock, lock.key("job")).await;
        assert!(faults.count(Op::TryAcquire) > attempts, "the waiter made no call to the store");
        drop(held);
        // Both get the lock, in any order.
        let both =
            async { tokio::join!(async { drop(got(next).await) }, async { drop(alike.await.unwrap().unwrap()) }) };
        timeout(Duration::from_secs(3), both).await.expect("the tasks must not hang");
        left_nothing(&lock, &store).await;
    }
}

/// Without renewal, the hand-off itself renews the lease, so that the next holder has the full ttl.
#[tokio::test(start_paused = true)]
async fn a_hand_off_without_renewal_starts_a_full_ttl() {
    const TTL: Duration = Duration::from_secs(3);
    let (lock, faults, _) = faulty_with(|b| b.ttl(TTL).renew(Renew::Off));
    let mut held = acquire_through_queue(&lock).await;
    for _ in 0..5 {
        let next = spawn_waiter(&lock, lock.key("job")).await;
        sleep(TTL / 2).await;
        let renewals = faults.count(Op::Renew);
        drop(held);
        held = got(next).await;
        assert_eq!(faults.count(Op::Renew), renewals + 1);
        assert!(held.remaining() > TTL - Duration::from_millis(100), "{:?}", held.remaining());
    }
}

#[tokio::test(start_paused = true)]
async fn an_extension_does_not_apply_to_the_next_holder() {
    let (lock, _, store) = faulty();
    let held = acquire_through_queue(&lock).await;
    held.extend(Duration::from_secs(600)).await.unwrap();
    let next = spawn_waiter(&lock, lock.key("job")).await;
    drop(held);
    let next = got(next).await;
    assert!(next.remaining() < Duration::from_secs(31));
    let seen = other(&store).inspect("job").await.unwrap().holder.unwrap();
    assert!(seen.remaining.unwrap() <= Duration::from_secs(31), "{seen}");
}

/// The extension to a shorter ttl is in doubt. It may still shorten the lease, so the next waiter must not rely on it.
#[tokio::test(start_paused = true)]
async fn a_lease_that_may_be_shortened_is_not_handed_off() {
    for fault in [Fault::LoseReply, Fault::Straggle(Duration::from_secs(2)), Fault::DelayReply(Duration::from_secs(2))]
    {
        let (lock, faults, store) = faulty();
        let held = acquire_through_queue(&lock).await;
        let next = spawn_waiter(&lock, lock.key("job")).await;
        faults.next(Op::Renew, fault);
        assert!(poll_times(pin!(held.extend(Duration::from_millis(500))), 3).await.is_none_or(|done| done.is_err()));
        drop(held);
        let next = got(next).await;
        sleep(Duration::from_secs(5)).await;
        assert!(
            next.is_held() && other(&store).acquire_if_free("job").await.unwrap().is_none(),
            "two holders: {fault:?}"
        );
    }
}

/// The lease expires before its release, which returns `AlreadyLost`. The next waiter gets a new lease.
#[tokio::test(start_paused = true)]
async fn an_expired_lease_is_not_handed_off() {
    const TTL: Duration = Duration::from_secs(2);
    let (lock, _, store) = faulty_with(|b| b.ttl(TTL).renew(Renew::Off));
    let held = acquire_through_queue(&lock).await;
    let next = spawn_waiter(&lock, lock.key("job")).await;
    sleep(TTL * 2).await;
    assert_eq!(held.release().await.unwrap(), ReleaseOutcome::AlreadyLost);
    drop(got(next).await);
    left_nothing(&lock, &store).await;
}

#[tokio::test(start_paused = true)]
async fn a_permanent_lock_is_handed_off() {
    let (lock, faults, store) = faulty_with(|b| b.ttl(Ttl::Never));
    let held = acquire_through_queue(&lock).await;
    let attempts = faults.count(Op::TryAcquire);
    let next = spawn_waiter(&lock, lock.key("job")).await;
    drop(held);
    let next = got(next).await;
    assert_eq!(faults.count(Op::TryAcquire), attempts);
    assert_eq!(next.remaining(), Duration::MAX);
    tokio::time::advance(Duration::from_secs(24 * 3600)).await;
    sleep(Duration::from_secs(120)).await;
    assert!(next.is_held());
    drop(next);
    left_nothing(&lock, &store).await;
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_renewed_after_its_hand_off() {
    let (lock, _, store) = faulty();
    let held = acquire_through_queue(&lock).await;
    let next = spawn_waiter(&lock, lock.key("job")).await;
    sleep(Duration::from_secs(100)).await;
    drop(held);
    let next = got(next).await;
    sleep(Duration::from_secs(100)).await;
    assert!(next.is_held() && !other(&store).inspect("job").await.unwrap().is_free());
}
