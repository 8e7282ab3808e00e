//! Edge cases of deadlines, extensions and time limits.

use std::{assert_matches, time::Duration};

use tasklock::{
    LockError, Locker, LossReason, MemoryLock, OnLost, Renew, RetryPolicy, Ttl, Wait,
    testing::{self, Fault, Op, until_quiet},
};
use tasklock_tests::{Polled, Script, Seen, faulty, faulty_with, logged, other};
use tokio::time::timeout;

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;

/// The extension to a shorter ttl reaches the store, but its reply is lost. Then all renewals fail.
#[tokio::test(start_paused = true)]
async fn a_lost_reply_to_a_shorter_extension_causes_no_second_holder() {
    let (lock, faults, store) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    faults.next(Op::Renew, Fault::LoseReply);
    faults.always(Op::Renew, Fault::Refuse);
    assert!(guard.extend(S(3)).await.is_err());
    let next = other(&store).acquire("job").await.unwrap();
    assert!(!(guard.is_held() && next.is_held()), "two holders: the first lease has {:?} left", guard.remaining());
}

/// The holder must not rely on the lock for ever after an extension with a lost reply.
#[tokio::test(start_paused = true)]
async fn a_lost_reply_to_an_extension_of_a_permanent_lock_causes_no_second_holder() {
    let (lock, faults, store) = faulty();
    let guard = lock.key("job").ttl(Ttl::Never).acquire().await.unwrap();
    faults.next(Op::Renew, Fault::LoseReply);
    faults.always(Op::Renew, Fault::Refuse);
    assert!(guard.extend(S(30)).await.is_err());
    let next = other(&store).acquire("job").await.unwrap();
    assert!(!(guard.is_held() && next.is_held()), "two holders: the first lease has {:?} left", guard.remaining());
}

/// The first attempt arrives late, after the second one was granted and renewed. It may shorten the lease.
#[tokio::test(start_paused = true)]
async fn a_late_first_attempt_causes_no_second_holder() {
    let (lock, faults, store) = faulty();
    faults.next(Op::TryAcquire, Fault::Straggle(S(15)));
    let guard = lock.acquire("job").await.unwrap();
    tokio::time::sleep(S(16)).await; // renewed at 10 s until 40 s; the late attempt arrives at 15 s
    faults.always(Op::Renew, Fault::Refuse);
    let next = other(&store).acquire("job").await.unwrap();
    assert!(!(guard.is_held() && next.is_held()), "two holders: the first lease has {:?} left", guard.remaining());
}

/// After an extension, the holder must not rely on more than the ttl of the attempt in doubt.
#[tokio::test(start_paused = true)]
async fn a_late_first_attempt_after_an_extension_causes_no_second_holder() {
    let (lock, faults, store) = faulty_with(|b| b.renew(Renew::Off));
    faults.next(Op::TryAcquire, Fault::Straggle(S(5)));
    let guard = lock.acquire("job").await.unwrap();
    guard.extend(S(300)).await.unwrap();
    let next = other(&store).acquire("job").await.unwrap();
    assert!(!(guard.is_held() && next.is_held()), "two holders: the first lease has {:?} left", guard.remaining());
}

/// One refused extension must not lose a lease whose renewals succeed.
#[tokio::test(start_paused = true)]
async fn a_refused_longer_extension_does_not_lose_the_lease() {
    for ttl in [Ttl::For(S(3600)), Ttl::Never] {
        let (lock, faults, _) = faulty_with(|b| b.ttl(S(4)));
        let guard = lock.acquire("job").await.unwrap();
        faults.next(Op::Renew, Fault::Refuse);
        assert!(guard.extend(ttl).await.is_err());
        tokio::time::sleep(S(20)).await;
        assert!(guard.is_held(), "{ttl:?}: lost by one refused extension");
    }
}

#[tokio::test(start_paused = true)]
async fn a_hung_longer_extension_does_not_lose_the_lease() {
    let (lock, faults, _) = faulty_with(|b| b.ttl(S(4)));
    let guard = lock.acquire("job").await.unwrap();
    faults.next(Op::Renew, Fault::Hang);
    assert!(guard.extend(S(3600)).await.is_err());
    tokio::time::sleep(S(20)).await;
    assert!(guard.is_held(), "lost by one hung extension");
}

/// After the lost reply, the holder may rely on 3 s only. So renewals every 10 s are too rare.
#[tokio::test(start_paused = true)]
async fn renewals_are_more_frequent_if_the_deadline_is_capped() {
    let (lock, faults, _) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    faults.next(Op::Renew, Fault::LoseReply);
    assert!(guard.extend(S(3)).await.is_err());
    guard.extend(S(30)).await.unwrap();
    tokio::time::sleep(S(20)).await;
    assert!(guard.is_held(), "the lease was lost, although all renewals succeeded");
}

#[tokio::test(start_paused = true)]
async fn a_permanent_lock_made_finite_is_renewed() {
    let (lock, _, _) = faulty();
    let guard = lock.key("job").ttl(Ttl::Never).acquire().await.unwrap();
    guard.extend(S(30)).await.unwrap();
    tokio::time::sleep(S(60)).await;
    assert!(guard.is_held(), "the lease was never renewed, in spite of `Renew::Auto`");
}

/// A failed release is repeated until the extended ttl is over, not only until the first ttl is over.
#[tokio::test(start_paused = true)]
async fn a_release_is_repeated_for_the_extended_ttl() {
    for ttl in [Ttl::For(S(3600)), Ttl::Never] {
        let (lock, faults, store) = faulty();
        let guard = lock.acquire("job").await.unwrap();
        guard.extend(ttl).await.unwrap();
        faults.always(Op::Release, Fault::Refuse);
        drop(guard);
        tokio::time::sleep(S(60)).await;
        faults.clear();
        tokio::time::sleep(S(60)).await;
        until_quiet(&lock).await;
        assert!(store.is_empty(), "{ttl:?}: the release was not repeated after the first ttl");
    }
}

/// Without renewal, a failed extension must not be repeated in the background.
#[tokio::test(start_paused = true)]
async fn a_failed_extension_is_not_repeated_without_renewal() {
    let (lock, faults, _) = faulty_with(|b| b.ttl(S(10)).renew(Renew::Off));
    let guard = lock.acquire("job").await.unwrap();
    faults.next(Op::Renew, Fault::Refuse);
    assert!(guard.extend(S(20)).await.is_err());
    tokio::time::sleep(S(11)).await;
    assert!(!guard.is_held(), "the lease must end at its deadline after a failed extension");
}

/// After a check has reported the loss, a late reply to a renewal must not revive the lease.
#[tokio::test(start_paused = true)]
async fn a_lost_lease_stays_lost() {
    let (lock, faults, _) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    faults.always(Op::Renew, Fault::Refuse);
    tokio::time::sleep(MS(26_000)).await;
    faults.clear();
    faults.next(Op::Renew, Fault::DelayReply(MS(2_000)));
    let before = faults.count(Op::Renew);
    while faults.count(Op::Renew) == before {
        tokio::time::sleep(MS(10)).await;
    }
    tokio::time::advance(S(4)).await; // as if the process had been paused
    let found = guard.check();
    tokio::time::sleep(MS(100)).await;
    assert!(
        guard.is_held() == found.is_ok(),
        "the check returned {found:?}, and then `is_held` returned {}",
        guard.is_held()
    );
}

/// An outage is not reported as contention, even if the wait is shorter than `patience`.
#[tokio::test(start_paused = true)]
async fn a_bounded_wait_through_an_outage_is_not_a_timeout() {
    for fault in [Fault::Refuse, Fault::LoseReply, Fault::Hang] {
        let (lock, faults, _) = faulty();
        faults.always(Op::TryAcquire, fault);
        let error = lock.key("job").wait(S(2)).acquire().await.unwrap_err();
        assert!(!error.is_contended(), "{fault:?}: an outage reported as contention: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_zero_is_one_attempt() {
    let (lock, faults, _) = faulty();
    faults.always(Op::TryAcquire, Fault::DelayReply(MS(5)));
    let guard = lock.key("job").wait(Wait::For(Duration::ZERO)).acquire().await;
    assert!(guard.is_ok(), "a free lock: {guard:?}");
}

/// A try ends, even if every grant arrives after its lease has expired.
#[tokio::test(start_paused = true)]
async fn a_try_on_a_slow_store_ends() {
    let (lock, faults, store) = faulty_with(|b| b.ttl(MS(50)));
    faults.always(Op::TryAcquire, Fault::DelayReply(MS(60)));
    let tried = timeout(S(60), lock.acquire_if_free("job")).await;
    assert!(tried.is_ok(), "the try does not end; {} attempts", faults.count(Op::TryAcquire));
    drop(store);
}

/// `patience` limits how long a failing call is repeated, not how long the store may take to answer.
#[tokio::test(start_paused = true)]
async fn zero_patience_still_waits_for_an_answer() {
    let (lock, faults, _) = faulty_with(|b| b.patience(Duration::ZERO));
    faults.always(Op::TryAcquire, Fault::DelayReply(MS(1)));
    let guard = lock.acquire("job").await;
    assert!(guard.is_ok(), "{guard:?}");
}

/// `max_attempts` counts only attempts that found the lock held.
#[tokio::test(start_paused = true)]
async fn failed_calls_do_not_count_as_attempts() {
    let store = tasklock::MemoryLock::new();
    let (backend, faults) = tasklock::testing::Faulty::new(Polled::new(store.clone()));
    let seen = Seen::default();
    let retry = RetryPolicy::fixed(MS(100)).max_attempts(3);
    let lock = Locker::builder(backend).retry(retry).add_observer(seen.clone()).build().unwrap();
    let _guard = other(&store).acquire("job").await.unwrap();
    faults.next(Op::TryAcquire, Fault::Refuse);
    faults.next(Op::TryAcquire, Fault::Refuse);
    assert!(lock.acquire("job").await.unwrap_err().is_contended());
    assert_eq!(faults.count(Op::TryAcquire), 5, "two attempts fail, and three find the lock held");
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_began_with_a_failure_is_observed() {
    let seen = Seen::default();
    let (lock, faults, store) = faulty_with(|b| b.add_observer(seen.clone()));
    let _guard = other(&store).acquire("job").await.unwrap();
    faults.next(Op::TryAcquire, Fault::Refuse);
    let _ = lock.key("job").wait(S(3)).acquire().await;
    assert_eq!(seen.count("waiting job"), 1, "{:?}", seen.lines());
}

/// The wait could only end by making the outer body lose its lock.
#[tokio::test(start_paused = true)]
async fn a_body_with_a_maximum_hold_cannot_wait_for_itself() {
    let (lock, _, _) = faulty();
    let outer = lock.key("job").max_hold(S(5)).on_lost(OnLost::Finish);
    let inner = outer.synchronized(async { lock.acquire("job").await.map(drop) }).await.unwrap();
    assert_matches!(inner, Err(LockError::WouldDeadlock { .. }));
}

/// A task that is polled inside a body does not hold the lock of that body.
#[tokio::test(start_paused = true)]
async fn a_local_task_polled_inside_a_body_is_not_the_body() {
    let (lock, _, _) = faulty();
    let local = tokio::task::LocalSet::new();
    let (go, gone) = tokio::sync::oneshot::channel::<()>();
    let task = local.spawn_local({
        let lock = lock.clone();
        async move {
            let _ = gone.await;
            lock.acquire("job").await.map(drop)
        }
    });
    lock.synchronized(
        "job",
        local.run_until(async {
            let _ = go.send(());
            tokio::time::sleep(MS(10)).await;
        }),
    )
    .await
    .unwrap();
    let outcome = local.run_until(task).await.unwrap();
    assert!(outcome.is_ok(), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn an_extension_in_time_logs_no_late_renewal() {
    let (log, _log) = logged();
    let (lock, _, _) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    tokio::time::sleep(S(1)).await;
    guard.extend(S(300)).await.unwrap();
    assert_eq!(log.count("renewal late: less than a third of the lease was left"), 0, "{:?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_maximum_hold_logs_no_late_renewal() {
    let (log, _log) = logged();
    let (lock, _, _) = faulty_with(|b| b.max_hold(S(35)));
    let guard = lock.acquire("job").await.unwrap();
    guard.lost().await;
    assert_eq!(log.count("renewal late: less than a third of the lease was left"), 0, "{:?}", log.lines());
}

/// The holder of a permanent lock notices at its next renewal that the lock was broken.
#[tokio::test(start_paused = true)]
async fn a_broken_permanent_lock_is_noticed() {
    let (lock, _, store) = faulty();
    let guard = lock.key("job").ttl(Ttl::Never).acquire().await.unwrap();
    assert!(other(&store).break_lock("job").await.unwrap());
    let next = other(&store).acquire("job").await.unwrap();
    tokio::time::sleep(S(60)).await;
    assert!(!(guard.is_held() && next.is_held()), "there were two holders a minute later");
}

/// The store reports the loss of the lease before its grant arrives. The locker must acquire the lock again.
#[tokio::test(start_paused = true)]
async fn a_loss_reported_before_its_grant_is_remembered() {
    let (lock, faults, _) = faulty();
    faults.next(Op::TryAcquire, Fault::DelayReply(S(1)));
    let task = tokio::spawn({
        let lock = lock.clone();
        async move { lock.key("job").ttl(Ttl::Never).acquire().await }
    });
    while faults.calls().is_empty() {
        tokio::task::yield_now().await;
    }
    faults.lose(faults.calls()[0].lease_id, tasklock::LossReason::SessionClosed);
    let guard = task.await.unwrap().unwrap();
    assert!(faults.count(Op::TryAcquire) > 1, "the lock was not released after its session ended");
    assert!(guard.is_held() && lock.stats().held == 1);
}

/// `ping` and `inspect` return even if the store hangs.
#[tokio::test(start_paused = true)]
async fn ping_and_inspect_return_even_if_the_store_hangs() {
    let (lock, faults, _) = faulty();
    faults.always(Op::Ping, Fault::Hang);
    faults.always(Op::Inspect, Fault::Hang);
    assert!(timeout(S(600), lock.ping()).await.is_ok(), "ping hangs");
    assert!(timeout(S(600), lock.inspect("job")).await.is_ok(), "inspect hangs");
}

#[tokio::test(start_paused = true)]
async fn a_valid_renewal_period_keeps_the_lease() {
    let (lock, _, _) = faulty_with(|b| b.renew(Renew::Every(MS(20_000))));
    let mut guards = Vec::new();
    for n in 0..200 {
        guards.push(lock.acquire(format!("job:{n}")).await.unwrap());
    }
    tokio::time::sleep(S(120)).await;
    let lost = guards.iter().filter(|g| !g.is_held()).count();
    assert_eq!(lost, 0, "{lost} of 200 leases were lost without any fault");
}

/// The lock is broken while its first attempt may still arrive. The lease ID must be withdrawn all the same.
#[tokio::test(start_paused = true)]
async fn a_broken_lock_with_an_attempt_in_doubt_leaves_nothing() {
    let (lock, faults, store) = faulty();
    faults.next(Op::TryAcquire, Fault::Straggle(S(5)));
    let guard = lock.acquire("job").await.unwrap();
    assert!(other(&store).break_lock("job").await.unwrap());
    testing::lose(&lock, "job", LossReason::Revoked);
    drop(guard);
    until_quiet(&lock).await;
    tokio::time::sleep(S(6)).await;
    assert!(store.is_empty(), "an abandoned lease ID still holds the lock: {store:?}");
}

#[tokio::test(start_paused = true)]
async fn memory_is_first_come_first_served() {
    let store = MemoryLock::new();
    let lock = other(&store);
    let held = lock.acquire("job").await.unwrap();
    let order = std::sync::Arc::new(std::sync::Mutex::new(Vec::new()));
    let mut tasks = tokio::task::JoinSet::new();
    for n in 0..20 {
        let (lock, order) = (lock.clone(), order.clone());
        tasks.spawn(async move {
            let guard = lock.acquire("job").await.unwrap();
            order.lock().unwrap().push(n);
            guard.release().await.unwrap();
        });
        tokio::task::yield_now().await;
    }
    drop(held);
    tasks.join_all().await;
    assert_eq!(*order.lock().unwrap(), (0..20).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn a_renewed_lease_starts_when_the_renewal_is_sent() {
    let (lock, faults, _) = faulty_with(|b| b.ttl(S(30)));
    let guard = lock.acquire("job").await.unwrap();
    faults.next(Op::Renew, Fault::DelayReply(S(4)));
    while faults.count(Op::Renew) == 0 {
        tokio::time::sleep(MS(10)).await;
    }
    tokio::time::sleep(MS(4_001)).await;
    assert!(guard.remaining() <= S(26), "{:?}", guard.remaining());
    drop(guard);
}

/// During an outage, renewals must not flood the store.
#[tokio::test(start_paused = true)]
async fn failing_renewals_do_not_flood_the_store() {
    let (log, _log) = logged();
    let (lock, faults, _) = faulty();
    faults.always(Op::Renew, Fault::Refuse);
    let guard = lock.acquire("job").await.unwrap();
    guard.lost().await;
    let (tries, lines) = (faults.count(Op::Renew), log.count("renewal failed"));
    assert!(tries <= 40, "{tries} renewals and {lines} warnings for one lease in 20 s");
}

#[tokio::test(start_paused = true)]
async fn the_margin_is_one_percent_and_two_milliseconds() {
    let (lock, _, _) = faulty_with(|b| b.ttl(S(100)));
    let guard = lock.acquire("job").await.unwrap();
    assert_eq!(guard.remaining(), MS(98_998));
}

#[tokio::test(start_paused = true)]
async fn a_renewed_lease_lasts_no_longer_than_the_store_confirms() {
    let script = granting();
    let lock = Locker::new(script.clone()).unwrap();
    let guard = lock.acquire("job").await.unwrap();
    let until = tasklock::backend::Clock::current().now().after(S(15));
    script.answer_renewals(tasklock::backend::RenewReply::held(tasklock::backend::Validity::Until(until), None));
    tokio::time::sleep(S(11)).await;
    assert!(guard.is_held() && guard.remaining() <= S(4), "{:?}", guard.remaining());
}

#[tokio::test(start_paused = true)]
async fn a_renewal_with_another_token_is_a_loss() {
    let script = granting();
    let lock = Locker::new(script.clone()).unwrap();
    let guard = lock.acquire("job").await.unwrap();
    let token = Some(tasklock::FencingToken::new(8));
    script.answer_renewals(tasklock::backend::RenewReply::held(tasklock::backend::Validity::Session, token));
    assert_eq!(guard.lost().await, LossReason::Revoked);
}

fn granting() -> Script {
    Script::new(|request| {
        let (token, until) = (tasklock::FencingToken::new(7), request.first_sent.after(S(30)));
        tasklock::backend::AcquireReply::Granted(tasklock::backend::Grant::new(
            Some(token),
            tasklock::backend::Validity::Until(until),
        ))
    })
}

/// A release waits for a slow renewal, so that the two reach the store in order.
#[tokio::test(start_paused = true)]
async fn no_renewal_reaches_the_store_after_a_release() {
    for hold in (0..40).map(|n| MS(n * 37)) {
        let (lock, faults, _) = faulty_with(|b| b.ttl(MS(300)));
        faults.always(Op::Renew, Fault::DelayRequest(MS(15)));
        let guard = lock.acquire("job").await.unwrap();
        tokio::time::sleep(hold).await;
        guard.release().await.unwrap();
        tokio::time::sleep(S(2)).await;
        let reached = faults.reached();
        let released = reached.iter().position(|call| call.op == Op::Release).unwrap();
        assert!(reached[released..].iter().all(|call| call.op != Op::Renew), "{hold:?}: {reached:?}");
    }
}

/// Two renewals of one lease must not overtake each other.
#[tokio::test(start_paused = true)]
async fn an_extension_waits_for_a_renewal_in_progress() {
    let (lock, faults, _) = faulty_with(|b| b.ttl(S(3)));
    let guard = lock.acquire("job").await.unwrap();
    faults.next(Op::Renew, Fault::DelayRequest(MS(300)));
    while faults.count(Op::Renew) == 0 {
        tokio::time::sleep(MS(10)).await;
    }
    guard.extend(S(300)).await.unwrap();
    assert_eq!(faults.reached().iter().filter(|call| call.op == Op::Renew).count(), 2, "{:?}", faults.reached());
    assert!(guard.remaining() > S(290));
}

/// Two tries of one process at the same time both report the outage.
#[tokio::test(start_paused = true)]
async fn concurrent_tries_report_an_outage() {
    let (backend, faults) = testing::Faulty::new(Polled::new(MemoryLock::new()));
    let lock = Locker::new(backend).unwrap();
    faults.always(Op::TryAcquire, Fault::Refuse);
    let (a, b) = tokio::join!(lock.acquire_if_free("job"), lock.acquire_if_free("job"));
    assert!(a.is_err() && b.is_err(), "an outage reported as \"held\": {a:?} {b:?}");
}

/// The first lease is lost while an attempt of it is in doubt. That doubt must not shorten the next lease.
#[tokio::test(start_paused = true)]
async fn an_old_attempt_does_not_shorten_the_next_lease() {
    let (lock, faults, _) = faulty();
    faults.next(Op::TryAcquire, Fault::LoseReply);
    faults.next(Op::TryAcquire, Fault::DelayReply(S(1)));
    let task = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire("job").await }
    });
    while faults.count(Op::TryAcquire) < 2 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    faults.lose(faults.calls()[0].lease_id, tasklock::LossReason::SessionClosed);
    let guard = task.await.unwrap().unwrap();
    assert!(faults.count(Op::TryAcquire) > 2);
    guard.extend(S(300)).await.unwrap();
    assert!(guard.remaining() > S(100), "only {:?} of five minutes are left", guard.remaining());
}
