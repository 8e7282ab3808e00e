//! Renewal and loss: a holder never relies on its lease for longer than the store does.

use std::{assert_matches, future::pending, time::Duration};

use tasklock::{
    LockError, Locker, LossReason, MemoryLock, Renew, Ttl,
    backend::{AcquireReply, Grant, Validity},
    locks::ReleaseOutcome,
    testing::{self, Fault, Op, until_quiet},
};
use tasklock_tests::{Script, Seen, faulty, faulty_with, is_lost, logged, other};
use tokio::{
    runtime::Runtime,
    time::{Instant, sleep, timeout},
};

const TTL: Duration = Duration::from_secs(30);

/// The holder must learn of its loss before the store grants the lock to the next waiter.
async fn check_loss_before_next_grant(fault: Fault, ttl: Duration, expected: LossReason) {
    let (lock, faults, store) = faulty_with(|b| b.ttl(ttl));
    faults.always(Op::Renew, fault);
    // The next waiter must get the lock by expiry, not by a release.
    faults.always(Op::Release, Fault::Refuse);
    let guard = lock.acquire("job").await.unwrap();
    let start = Instant::now();
    let waiter = other(&store);
    let next = tokio::spawn(async move { waiter.acquire("job").await.map(|g| (Instant::now(), g)) });
    let reason = guard.lost().await;
    let (lost_at, held) = (Instant::now(), guard.is_held());
    let (next_at, _next) = next.await.unwrap().unwrap();
    assert_eq!(reason, expected);
    assert!(!held);
    assert!(
        lost_at < next_at,
        "{fault:?} {ttl:?}: the loss was signalled {:?} after the next grant",
        lost_at - next_at
    );
    assert!(lost_at - start >= ttl * 9 / 10, "{fault:?} {ttl:?}: the lease ended long before its deadline");
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_signalled_before_the_next_grant() {
    for ms in [50, 51, 100, 333, 1_000, 30_000, 3_600_000] {
        let ttl = Duration::from_millis(ms);
        for fault in [Fault::Refuse, Fault::Hang, Fault::DelayRequest(ttl * 2)] {
            check_loss_before_next_grant(fault, ttl, LossReason::Unreachable).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_is_not_renewed_expires() {
    for ms in [50, 1_000, 30_000] {
        let ttl = Duration::from_millis(ms);
        let (lock, _, store) = faulty_with(|b| b.ttl(ttl).renew(Renew::Off));
        let guard = lock.acquire("job").await.unwrap();
        let waiter = other(&store);
        let next = tokio::spawn(async move { waiter.acquire("job").await.map(|g| (Instant::now(), g)) });
        assert_eq!(guard.lost().await, LossReason::Expired);
        let lost_at = Instant::now();
        let (next_at, _next) = next.await.unwrap().unwrap();
        assert!(lost_at <= next_at);
        assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::AlreadyLost);
    }
}

/// The renewer must wake up for the short lease, not only for the long one.
#[tokio::test(start_paused = true)]
async fn a_short_lease_among_long_ones_is_renewed_in_time() {
    let (lock, _, _) = faulty();
    let long = lock.acquire("long").await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let short = lock.key("short").ttl(Duration::from_millis(300)).acquire().await.unwrap();
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert!(short.is_held() && long.is_held());
}

#[tokio::test(start_paused = true)]
async fn one_failed_call_loses_no_lock() {
    for op in [Op::TryAcquire, Op::Renew, Op::Release] {
        for fault in [Fault::LoseReply, Fault::Refuse, Fault::Duplicate, Fault::Straggle(Duration::from_secs(1))] {
            let (lock, faults, store) = faulty();
            faults.next(op, fault);
            let guard = lock.acquire("job").await.unwrap();
            tokio::time::sleep(TTL * 3).await;
            assert!(guard.is_held(), "{op:?} {fault:?}");
            assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::Released, "{op:?} {fault:?}");
            until_quiet(&lock).await;
            tokio::time::sleep(Duration::from_secs(2)).await;
            assert!(store.is_empty(), "{op:?} {fault:?}: {store:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failed_renewals_are_repeated_until_the_deadline() {
    let (lock, faults, _) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    faults.always(Op::Renew, Fault::Refuse);
    tokio::time::sleep(TTL * 9 / 10).await;
    assert!(guard.is_held(), "the lease ended before its deadline");
    faults.clear();
    tokio::time::sleep(TTL * 3).await;
    assert!(guard.is_held(), "a lease that could be renewed again was lost");
}

#[tokio::test(start_paused = true)]
async fn a_hung_renewal_does_not_delay_other_renewals() {
    let (lock, faults, _) = faulty();
    let guards = [lock.acquire("a").await.unwrap(), lock.acquire("b").await.unwrap()];
    faults.next(Op::Renew, Fault::Hang);
    faults.next(Op::Renew, Fault::Hang);
    tokio::time::sleep(TTL * 3).await;
    assert!(guards.iter().all(|g| g.is_held()));
}

#[tokio::test(start_paused = true)]
async fn no_renewal_follows_a_release() {
    for hold in (0..40).map(|n| Duration::from_millis(n * 37)) {
        let (lock, faults, _) = faulty_with(|b| b.ttl(Duration::from_millis(300)));
        faults.always(Op::Renew, Fault::DelayReply(Duration::from_millis(40)));
        faults.always(Op::Release, Fault::DelayRequest(Duration::from_millis(90)));
        let guard = lock.acquire("job").await.unwrap();
        tokio::time::sleep(hold).await;
        guard.release().await.unwrap();
        tokio::time::sleep(Duration::from_secs(2)).await;
        let calls = faults.calls();
        let released = calls.iter().position(|call| call.op == Op::Release).unwrap();
        assert!(calls[released..].iter().all(|call| call.op != Op::Renew), "{hold:?}: {calls:?}");
    }
}

/// A delayed renewal may still shorten the extended lease, so the holder must not rely on the extension.
#[tokio::test(start_paused = true)]
async fn an_extension_is_not_trusted_while_a_shorter_renewal_is_in_progress() {
    let (lock, faults, store) = faulty_with(|b| b.ttl(Duration::from_secs(3)));
    let guard = lock.acquire("job").await.unwrap();
    faults.next(Op::Renew, Fault::Straggle(Duration::from_secs(1)));
    while faults.count(Op::Renew) == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    guard.extend(Duration::from_secs(300)).await.unwrap();
    assert!(guard.remaining() <= Duration::from_secs(3), "the holder relied on {:?}", guard.remaining());
    drop(store);
}

#[tokio::test(start_paused = true)]
async fn extending_by_hand() {
    let (lock, _, _) = faulty_with(|b| b.ttl(Duration::from_secs(2)).renew(Renew::Off));
    let guard = lock.acquire("job").await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    guard.extend(Duration::from_secs(10)).await.unwrap();
    assert!(guard.remaining() > Duration::from_secs(9));
    tokio::time::sleep(Duration::from_secs(9)).await;
    assert!(guard.is_held());
    assert_matches!(guard.extend(Duration::ZERO).await, Err(LockError::InvalidOption(_)));
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(is_lost(&guard.extend(TTL).await, LossReason::Expired));
}

#[tokio::test(start_paused = true)]
async fn an_extension_to_less_than_the_renewal_period_renews_more_often() {
    let (lock, _, _) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    guard.extend(Duration::from_secs(3)).await.unwrap();
    tokio::time::sleep(TTL * 2).await;
    assert!(guard.is_held());
}

#[tokio::test(start_paused = true)]
async fn a_broken_lock_is_reported_as_revoked() {
    let (lock, _, store) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    let admin = other(&store);
    assert!(admin.break_lock("job").await.unwrap());
    let next = admin.acquire("job").await.unwrap();
    assert_eq!(guard.lost().await, LossReason::Revoked);
    assert!(next.fencing_token() > guard.fencing_token());
    drop(guard);
    until_quiet(&lock).await;
    assert!(next.is_held());
}

#[tokio::test(start_paused = true)]
async fn a_loss_reported_by_the_backend_ends_the_body() {
    let (lock, faults, _) = faulty();
    let body = lock.synchronized("job", pending::<()>());
    let store = async {
        let lease_id = loop {
            tokio::task::yield_now().await;
            if let Some(call) = faults.calls().first() {
                break call.lease_id;
            }
        };
        while lock.stats().held == 0 {
            tokio::task::yield_now().await;
        }
        faults.lose(lease_id, LossReason::SessionClosed);
    };
    let (outcome, ()) = tokio::join!(body, store);
    assert!(is_lost(&outcome, LossReason::SessionClosed), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn a_maximum_hold_ends_a_renewed_lease() {
    let (lock, _, _) = faulty_with(|b| b.max_hold(Duration::from_secs(90)));
    let guard = lock.acquire("job").await.unwrap();
    let start = Instant::now();
    assert_eq!(guard.lost().await, LossReason::MaxHold);
    assert!(start.elapsed() > Duration::from_secs(80) && start.elapsed() <= Duration::from_secs(90));
}

/// The lock becomes free after `max_hold`, even if the guard is not dropped and the ttl is longer.
#[tokio::test(start_paused = true)]
async fn a_maximum_hold_frees_the_lock_for_others() {
    for ttl in [Ttl::For(Duration::from_secs(3)), Ttl::Never] {
        let (lock, _, store) = faulty_with(|b| b.ttl(ttl).max_hold(Duration::from_millis(500)));
        let guard = lock.acquire("job").await.unwrap();
        let start = Instant::now();
        let next = timeout(Duration::from_secs(1), other(&store).acquire("job")).await.expect("freed").unwrap();
        assert!(start.elapsed() > Duration::from_millis(500), "{:?}", start.elapsed());
        assert!(!guard.is_held() && next.fencing_token() > guard.fencing_token());
        drop(guard);
        until_quiet(&lock).await;
        assert!(next.is_held() && !store.is_empty(), "the guard must not release the lock of the next holder");
    }
}

#[tokio::test(start_paused = true)]
async fn a_permanent_lock_has_no_deadline() {
    let (lock, faults, store) = faulty();
    let guard = lock.key("job").ttl(Ttl::Never).acquire().await.unwrap();
    assert_eq!(guard.remaining(), Duration::MAX);
    tokio::time::sleep(Duration::from_secs(3_600)).await;
    assert!(guard.is_held());
    faults.always(Op::Renew, Fault::Refuse);
    tokio::time::sleep(Duration::from_secs(3_600)).await;
    assert!(guard.is_held(), "an outage must not end a permanent lock");
    assert!(other(&store).acquire_if_free("job").await.unwrap().is_none());
    guard.release().await.unwrap();
    assert!(store.is_empty());
}

/// After a pause, the clock shows that the lease has expired, even before the renewer has run.
#[tokio::test(start_paused = true)]
async fn a_paused_process_knows_that_its_lease_has_expired() {
    let (lock, _, _) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    let mut polled_late = false;
    let outcome = lock
        .synchronized("body", async {
            // The clock jumps while this task occupies the thread, so the renewer cannot run.
            tokio::time::advance(TTL * 2).await;
            polled_late = true;
        })
        .await;
    assert!(!guard.is_held());
    assert!(is_lost(&outcome, LossReason::Expired) || is_lost(&outcome, LossReason::Unreachable), "{outcome:?}");
    assert!(!polled_late, "the body continued after its lease had expired");
}

#[tokio::test(start_paused = true)]
async fn tests_can_end_a_lease() {
    let seen = Seen::default();
    let (lock, _, store) = faulty_with(|b| b.add_observer(seen.clone()));
    let guard = lock.acquire("job").await.unwrap();
    let token = guard.cancellation_token();
    assert_eq!(testing::lose(&lock, "job", LossReason::Revoked), 1);
    assert!(token.is_cancelled() && !guard.is_held());
    assert!(is_lost(&guard.check(), LossReason::Revoked));
    assert_eq!(testing::lose(&lock, "job", LossReason::Revoked), 0);
    assert_eq!(seen.count("lost job Revoked"), 1);
    drop(guard);
    assert!(!store.is_empty(), "a revoked lock belongs to another holder and must not be released");
}

#[tokio::test(start_paused = true)]
async fn watchers_of_a_lease_learn_of_its_release_too() {
    let (lock, _, _) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    let lease = guard.lease().clone();
    let watcher = tokio::spawn(async move { lease.ended().await });
    tokio::task::yield_now().await;
    guard.release().await.unwrap();
    assert_eq!(watcher.await.unwrap(), None);
    let guard = lock.acquire("job").await.unwrap();
    let lease = guard.lease().clone();
    drop(guard);
    assert_eq!(lease.ended().await, None);
    assert!(timeout(TTL, lease.lost()).await.is_err(), "a released lease is not lost");
}

#[tokio::test(start_paused = true)]
async fn leases_are_renewed_together() {
    let (lock, faults, _) = faulty();
    let mut guards = Vec::new();
    for n in 0..2_000 {
        guards.push(lock.acquire(format!("job:{n}")).await.unwrap());
    }
    tokio::time::sleep(TTL * 4).await;
    assert!(guards.iter().all(|g| g.is_held()));
    // Each lease has 12 renewals or slightly more, because each renewal can be a little early.
    let renewals = faults.count(Op::Renew);
    assert!((2_000 * 11..2_000 * 15).contains(&renewals), "{renewals}");
}

/// After a hand-off, the hung task has a higher token than the store shows.
#[tokio::test(start_paused = true)]
async fn the_warning_of_a_long_hold_has_the_token_that_breaks_it() {
    let (log, _log) = logged();
    let (lock, _, store) = faulty();
    let first = lock.acquire("job").await.unwrap();
    let (hung, released) = tokio::join!(biased; lock.acquire("job"), first.release());
    released.unwrap();
    tokio::time::sleep(TTL * 11).await;
    let shown = tasklock_tests::other(&store).inspect("job").await.unwrap().holder.unwrap().token.unwrap();
    assert!(shown < hung.unwrap().fencing_token());
    let warning = log.lines().into_iter().find(|line| line.contains("held for many ttls")).unwrap();
    assert!(warning.contains(&format!(" token={shown} ")), "{warning}");
}

#[tokio::test(start_paused = true)]
async fn the_log_warns_of_late_renewals_and_long_holds() {
    let (log, _log) = logged();
    let (lock, faults, _) = faulty();
    let _guard = lock.acquire("job").await.unwrap();
    tokio::time::sleep(TTL * 9).await;
    assert_eq!(
        log.count("lock held for many ttls: a forgotten guard, or a body that hangs?")
            + log.count("renewal late: less than a third of the lease was left"),
        0,
        "{:?}",
        log.lines()
    );
    tokio::time::sleep(TTL * 40).await;
    assert_eq!(
        log.count("lock held for many ttls: a forgotten guard, or a body that hangs?"),
        3,
        "at 10, 20 and 40: {:?}",
        log.lines()
    );
    let renewals = faults.count(Op::Renew);
    while faults.count(Op::Renew) == renewals {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // The whole runtime stalls.
    tokio::time::advance(TTL * 3 / 4).await;
    tokio::time::sleep(TTL).await;
    assert_eq!(log.count("renewal late: less than a third of the lease was left"), 1, "{:?}", log.lines());
}

/// If the renewal of one lease hangs, the other leases must still be renewed.
#[tokio::test(start_paused = true)]
async fn a_lease_whose_renewal_hangs_is_renewed_separately() {
    let script = Script::new(|request| {
        let until = Validity::Until(request.first_sent.after(TTL));
        AcquireReply::Granted(Grant::new(None, until))
    });
    let lock = Locker::new(script.clone()).unwrap();
    let mut guards = Vec::new();
    for n in 0..1_000 {
        guards.push(lock.acquire(format!("job:{n}")).await.unwrap());
    }
    script.hang_renewals_of("tasklock:job:7");
    tokio::time::sleep(TTL * 4).await;
    let lost: Vec<_> = guards.iter().filter(|guard| !guard.is_held()).map(|guard| guard.key().name()).collect();
    assert_eq!(lost, ["job:7"]);
}

/// The call of one reader hangs. The other one extends its own lease.
#[tokio::test(start_paused = true)]
async fn an_extension_that_hangs_delays_no_other_holder() {
    let (lock, faults, _) = faulty();
    let rw = lock.rw("job");
    let first = rw.read().await.unwrap();
    let second = rw.reader().ttl(Duration::from_secs(2)).renew(Renew::Off).acquire().await.unwrap();
    faults.next(Op::Renew, Fault::Hang);
    let (_, extended) = tokio::join!(first.extend(Duration::from_secs(30)), async {
        tokio::task::yield_now().await;
        second.extend(Duration::from_secs(2)).await
    });
    assert!(extended.is_ok(), "{extended:?}");
}

/// A lock is revoked while another thread checks it.
#[test]
fn a_loss_always_has_its_reason() {
    let runtime = Runtime::new().unwrap();
    let mut wrong = Vec::new();
    for round in 0..2_000 {
        let lock = runtime.block_on(async { other(&MemoryLock::new()) });
        let guard = runtime.block_on(lock.acquire("job")).unwrap();
        let watching = std::thread::spawn(move || {
            loop {
                if let Err(error) = guard.check() {
                    return error;
                }
            }
        });
        testing::lose(&lock, "job", LossReason::Revoked);
        match watching.join().unwrap() {
            LockError::Lost { reason: LossReason::Revoked, .. } => {}
            error => wrong.push((round, error.to_string())),
        }
    }
    assert!(wrong.is_empty(), "{} times: {:?}", wrong.len(), wrong[0]);
}

#[tokio::test(start_paused = true)]
async fn a_shorter_extension_logs_no_late_renewal() {
    let (log, _gathering) = logged();
    let (lock, _, _) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    tokio::time::sleep(Duration::from_secs(9)).await;
    guard.extend(Duration::from_secs(1)).await.unwrap();
    assert_eq!(log.count("renewal late"), 0, "{:?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn after_a_pause_lost_is_ready_before_the_work_continues() {
    let (lock, ..) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    let mut lost = std::pin::pin!(guard.lost());
    assert!(!tasklock_tests::poll_once(lost.as_mut()));
    // The first poll moves the clock, and the renewer gets no turn.
    tasklock_tests::poll_once(std::pin::pin!(tokio::time::advance(TTL * 2)));
    assert!(tasklock_tests::poll_once(lost));
}

#[tokio::test(start_paused = true)]
async fn leases_that_began_at_different_times_share_their_renewals() {
    let store = Script::new(|_| AcquireReply::Granted(Grant::new(None, Validity::Session)));
    let lock = Locker::new(store.clone()).unwrap();
    let mut guards = Vec::new();
    for number in 0..500 {
        guards.push(lock.acquire(number.to_string()).await.unwrap());
        sleep(Duration::from_millis(20)).await;
    }
    let before = store.renewals();
    let period = TTL / 3;
    for _ in 0..600 {
        sleep(Duration::from_millis(100)).await;
        // The margin of a deadline is 1 % and 2 ms, and a timer may be 1 ms late.
        let least = TTL - period - TTL / 100 - Duration::from_millis(4);
        assert!(guards.iter().all(|guard| guard.remaining() >= least), "a renewal is late");
    }
    assert!(store.renewals() - before <= 5 * 60, "{} calls", store.renewals() - before);
}

#[tokio::test(start_paused = true)]
async fn shared_renewals_are_no_more_frequent() {
    let (lock, faults, _) = faulty();
    sleep(Duration::from_millis(249)).await;
    let _guard = lock.acquire("job").await.unwrap();
    sleep(TTL / 3 * 15 / 16).await;
    assert_eq!(faults.count(Op::Renew), 0);
    sleep(TTL / 3 * 99 + Duration::from_secs(5)).await;
    assert_eq!(faults.count(Op::Renew), 100);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_rechecks_renews_a_lease_once_a_second_and_after_the_last_one() {
    let (lock, faults, _) = faulty();
    let _guard = lock.acquire("job").await.unwrap();
    for _ in 0..250 {
        faults.recheck();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(faults.count(Op::Renew), 3);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(faults.count(Op::Renew), 4);
}
