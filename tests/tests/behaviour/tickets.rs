//! Tickets: locks that outlive their processes.

use std::{assert_matches, cell::RefCell, time::Duration};

use futures_util::future::join_all;
use tasklock::{
    LockError, Locker, LossReason, MemoryLock, Ticket, Ttl,
    backend::Applied,
    inspect::Stats,
    locks::{ParkedLock, ReleaseOutcome},
    testing::{Fault, Op, until_quiet},
};
use tasklock_tests::{Script, Seen, faulty, faulty_with, is_lost, logged, other};
use tokio::{
    join,
    time::{Instant, sleep, timeout},
};

const KEY: &str = "doc:7";
const PARKED_FOR: Duration = Duration::from_secs(900);
const TTL: Duration = Duration::from_secs(30);
const SECOND: Duration = Duration::from_secs(1);

fn ticket() -> Ticket {
    Ticket::new(PARKED_FOR).unwrap()
}

async fn park(lock: &Locker) -> (ParkedLock, Ticket) {
    let ticket = ticket();
    lock.acquire(KEY).await.unwrap().park(&ticket, "an import").await.unwrap();
    (lock.ticket(KEY, &ticket), ticket)
}

async fn is_parked(store: &MemoryLock) -> bool {
    other(store).inspect(KEY).await.unwrap().holder.is_some_and(|holder| holder.owner.is_parked())
}

fn has_ended<T>(outcome: &Result<T, LockError>) -> bool {
    matches!(outcome, Err(error @ LockError::TicketEnded { .. }) if !error.is_retryable())
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_lets_the_ttl_begin_anew() {
    let (lock, _, store) = faulty();
    let (parked, _) = park(&lock).await;
    assert_eq!(lock.stats(), Stats::default(), "the process keeps nothing");
    sleep(PARKED_FOR - SECOND).await;
    let renewed = Instant::now();
    parked.renew().await.unwrap();
    let waited = lock.synchronized(KEY, async { renewed.elapsed() }).await.unwrap();
    assert!((PARKED_FOR..PARKED_FOR + 2 * SECOND).contains(&waited), "{waited:?}");
    assert!(has_ended(&parked.renew().await) && store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_50th_of_100_local_waiters_parks_during_hand_offs() {
    let (lock, faults, _) = faulty();
    let (ticket, grants) = (ticket(), RefCell::new(Vec::new()));
    let start = Instant::now();
    // Meanwhile, the store still has the old lease.
    faults.always(Op::Renew, Fault::DelayRequest(Duration::from_millis(2)));
    let task = async |number| {
        let guard = lock.acquire(KEY).await.unwrap();
        grants.borrow_mut().push((guard.fencing_token(), start.elapsed()));
        tokio::task::yield_now().await;
        if number == 50 {
            guard.park(&ticket, "").await.unwrap();
            sleep(60 * SECOND).await;
            let resumed = lock.ticket(KEY, &ticket).resume().await.unwrap();
            grants.borrow_mut().push((resumed.fencing_token(), start.elapsed()));
            assert_eq!(resumed.release().await.unwrap(), ReleaseOutcome::Released);
        }
    };
    join_all((1..=100).map(task)).await;
    let grants = grants.into_inner();
    assert!(grants.is_sorted_by(|a, b| a.0 < b.0), "the tokens do not rise: {grants:?}");
    assert_eq!(grants.iter().filter(|(_, at)| *at < 60 * SECOND).count(), 50);
    assert!(faults.count(Op::Release) < 10, "the tasks have not used hand-offs");
}

#[tokio::test(start_paused = true)]
async fn an_ended_ticket_leaves_the_next_holder_alone() {
    let (lock, _, _) = faulty();
    let (old, _) = park(&lock).await;
    assert!(lock.break_lock(KEY).await.unwrap());
    let is_harmless = async || {
        let released = old.release().await.unwrap();
        released == ReleaseOutcome::AlreadyLost && has_ended(&old.renew().await) && has_ended(&old.resume().await)
    };
    let guard = lock.acquire(KEY).await.unwrap();
    assert!(is_harmless().await);
    let next = ticket();
    guard.park(&next, "").await.unwrap();
    assert!(is_harmless().await);
    let resumed = lock.ticket(KEY, &next).resume().await.unwrap();
    assert!(is_harmless().await);
    assert_eq!(resumed.release().await.unwrap(), ReleaseOutcome::Released);
}

/// The ticket ends between the inspection and the revocation.
#[tokio::test(start_paused = true)]
async fn a_slow_release_leaves_the_next_holder_alone() {
    let (lock, faults, store) = faulty();
    let (parked, _) = park(&lock).await;
    faults.next(Op::Inspect, Fault::DelayReply(2 * SECOND));
    let next_holder = async {
        sleep(SECOND).await;
        let there = other(&store);
        there.break_lock(KEY).await.unwrap();
        there.acquire(KEY).await.unwrap()
    };
    let (released, next) = join!(parked.release(), next_holder);
    assert_eq!(
        (released.unwrap(), next.release().await.unwrap()),
        (ReleaseOutcome::AlreadyLost, ReleaseOutcome::Released)
    );
}

#[tokio::test(start_paused = true)]
async fn an_altered_ticket_has_ended() {
    let (lock, _, _) = faulty();
    let (parked, ticket) = park(&lock).await;
    let text = ticket.to_string();
    for altered in
        [text.replace("-900000", "-9000000"), text.replace("-900000", "-never"), text.replace("-900000", "-900")]
    {
        assert!(has_ended(&lock.ticket(KEY, &altered.parse().unwrap()).renew().await), "{altered}");
    }
    assert!(has_ended(&lock.ticket("doc:8", &ticket).resume().await));
    parked.renew().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_ticket_in_use_is_awaited_only_on_request() {
    let (lock, _, _) = faulty();
    let (parked, _) = park(&lock).await;
    let first = parked.resume().await.unwrap();
    for outcome in [parked.renew().await, parked.resume().await.map(drop), parked.release().await.map(drop)] {
        assert_matches!(outcome, Err(LockError::Held { .. }));
    }
    let timed_out = parked.clone().wait(5 * TTL).resume().await;
    assert_matches!(timed_out, Err(LockError::Timeout { waited, .. }) if waited == 5 * TTL);
    let (token, patient) = (first.fencing_token(), parked.wait(TTL));
    let (second, parked_again) = join!(patient.resume(), async {
        sleep(SECOND).await;
        first.park().await
    });
    assert!(parked_again.is_ok() && second.unwrap().fencing_token() > token);
}

#[tokio::test(start_paused = true)]
async fn concurrent_heartbeats_all_succeed() {
    let (lock, faults, _) = faulty_with(|builder| builder.patience(Duration::ZERO));
    let (parked, _) = park(&lock).await;
    faults.always(Op::Inspect, Fault::DelayReply(Duration::from_millis(5)));
    let (renewals, resumed) =
        join!(join_all((0..50).map(|_| parked.renew())), async { parked.resume().await.map(drop) });
    assert!(resumed.is_ok() && faults.count(Op::Renew) > 100, "{resumed:?}");
    assert!(renewals.iter().all(|renewal| matches!(renewal, Ok(()) | Err(LockError::Held { .. }))), "{renewals:?}");
    until_quiet(&lock).await;
    assert!(join_all((0..50).map(|_| parked.renew())).await.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_handler_leaves_the_lock_parked() {
    let (lock, faults, store) = faulty();
    let (parked, _) = park(&lock).await;
    [Op::Inspect, Op::Renew].into_iter().for_each(|op| faults.always(op, Fault::DelayReply(Duration::from_millis(2))));
    for millis in 0..10 {
        let handler = async {
            let guard = parked.resume().await.unwrap();
            sleep(Duration::from_millis(2)).await;
            guard.park().await.unwrap();
        };
        _ = timeout(Duration::from_millis(millis), handler).await;
        until_quiet(&lock).await;
        assert!(is_parked(&store).await, "after {millis} ms");
    }
    assert_eq!(faults.count(Op::Release), 0);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_parks_instead_of_releasing() {
    for delay in (0..8).map(Duration::from_millis) {
        let (lock, faults, store) = faulty();
        let (parked, _) = park(&lock).await;
        [Op::Inspect, Op::Renew]
            .into_iter()
            .for_each(|op| faults.always(op, Fault::DelayReply(Duration::from_millis(2))));
        let worker = async {
            match parked.resume().await {
                Ok(guard) => assert_eq!(guard.lost().await, LossReason::ShutDown),
                Err(error) => assert_matches!(error, LockError::ShutDown),
            }
        };
        let ((), drained) = join!(worker, async {
            sleep(delay).await;
            lock.shutdown().await
        });
        assert!(is_parked(&store).await && drained.unconfirmed == 0, "after {delay:?}: {drained:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_counts_a_lock_that_it_could_not_park() {
    let (lock, faults, _) = faulty();
    let guard = park(&lock).await.0.resume().await.unwrap();
    faults.always(Op::Renew, Fault::Hang);
    drop(guard);
    assert_eq!((lock.shutdown().await.unconfirmed, faults.count(Op::Release)), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_failure_to_park_again_never_releases() {
    let (log, _gathering) = logged();
    for (fault, outage, survives) in [(Fault::Refuse, 15, true), (Fault::Refuse, 40, false), (Fault::Fatal, 15, false)]
    {
        let (lock, faults, store) = faulty();
        let guard = park(&lock).await.0.resume().await.unwrap();
        faults.always(Op::Renew, fault);
        let start = Instant::now();
        assert_matches!(guard.park().await, Err(LockError::Backend(_)));
        assert!(other(&store).acquire_if_free(KEY).await.unwrap().is_none());
        sleep(outage * SECOND - start.elapsed()).await;
        faults.clear();
        until_quiet(&lock).await;
        assert_eq!((is_parked(&store).await, faults.count(Op::Release)), (survives, 0), "{fault:?} for {outage} s");
    }
    assert_eq!(log.count("not parked, so its ticket may have ended"), 1, "only the failure in the background");
}

#[tokio::test(start_paused = true)]
async fn a_failed_first_park_releases_the_lock() {
    for (fault, applied) in [(Fault::Refuse, Applied::No), (Fault::Straggle(15 * SECOND), Applied::Unknown)] {
        let (lock, faults, store) = faulty();
        let guard = lock.acquire(KEY).await.unwrap();
        faults.always(Op::Renew, fault);
        let failed = guard.park(&ticket(), "").await;
        assert_matches!(&failed, Err(LockError::Backend(error)) if error.applied() == applied);
        until_quiet(&lock).await;
        assert!(store.is_empty());
        sleep(TTL).await;
        assert!(store.is_empty(), "a late transfer has taken the lock");
    }
}

#[tokio::test(start_paused = true)]
async fn a_park_succeeds_although_its_ticket_was_used_before_the_reply() {
    let (lock, faults, store) = faulty();
    let (guard, ticket) = (lock.acquire(KEY).await.unwrap(), ticket());
    faults.next(Op::Renew, Fault::LoseReply);
    let worker = async {
        sleep(Duration::from_millis(1)).await;
        other(&store).ticket(KEY, &ticket).resume().await.unwrap()
    };
    let (parked, resumed) = join!(guard.park(&ticket, ""), worker);
    assert!(parked.is_ok() && resumed.is_held(), "{parked:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lost_lock_is_not_parked() {
    let (lock, faults, store) = faulty();
    let guard = lock.acquire(KEY).await.unwrap();
    let (lease, there) = (guard.lease().clone(), other(&store));
    faults.next(Op::Renew, Fault::DelayRequest(2 * SECOND));
    let next_holder = async {
        sleep(SECOND).await;
        assert!(!lease.is_held(), "a task relies on a lease that may be transferred");
        there.break_lock(KEY).await.unwrap();
        there.acquire(KEY).await.unwrap()
    };
    let ticket = ticket();
    let (parked, next) = join!(guard.park(&ticket, ""), next_holder);
    assert!(is_lost(&parked, LossReason::Revoked), "{parked:?}");
    assert_eq!(next.release().await.unwrap(), ReleaseOutcome::Released);
}

#[tokio::test(start_paused = true)]
async fn a_maximum_hold_ends_a_resumed_ticket() {
    let (lock, _, store) = faulty_with(|builder| builder.max_hold(TTL));
    let (parked, _) = park(&lock).await;
    sleep(2 * TTL).await;
    let guard = parked.resume().await.unwrap();
    guard.lost().await;
    assert!(is_lost(&guard.park().await, LossReason::MaxHold));
    until_quiet(&lock).await;
    assert!(store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn only_one_exclusive_holder_can_park() {
    let (lock, _, store) = faulty();
    let downgraded = lock.acquire("downgraded").await.unwrap();
    downgraded.downgrade().await.unwrap();
    for guard in
        [downgraded, lock.rw("read").read().await.unwrap(), lock.semaphore("permit", 1).acquire().await.unwrap()]
    {
        let error = guard.park(&ticket(), "").await.unwrap_err().to_string();
        assert!(error.ends_with("park the only guard of an exclusive lock"), "{error}");
    }
    let error = lock.acquire(KEY).await.unwrap().park(&ticket(), "x".repeat(201)).await.unwrap_err().to_string();
    assert!(error.contains("201 bytes") && error.contains("200 bytes"), "{error}");
    until_quiet(&lock).await;
    assert!(store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_store_without_tickets_names_those_that_have_them() {
    let script = Script::new(|_| unreachable!("no call is needed"));
    let error = Locker::new(script).unwrap().ticket(KEY, &ticket()).resume().await.unwrap_err().to_string();
    assert!(error.contains("does not support tickets: choose Redis"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_waiter_sees_the_message_and_the_end_but_not_the_ticket() {
    let (lock, _, _) = faulty();
    for (ttl, end) in [(Ttl::For(PARKED_FOR), "900.0s left unless renewed"), (Ttl::Never, "without expiry")] {
        let ticket = Ticket::new(ttl).unwrap();
        lock.acquire(KEY).await.unwrap().park(&ticket, "freeze\n").await.unwrap();
        let error = lock.key(KEY).wait(Duration::ZERO).acquire().await.unwrap_err();
        assert_eq!(error.to_string(), format!(r#""doc:7" is held by freeze\n (parked), {end}"#));
        assert!(!format!("{error:?}").contains(&ticket.to_string()[..32]), "{error:?}");
        lock.break_lock(KEY).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn calls_wait_for_the_parking_of_their_own_locker() {
    let (lock, faults, store) = faulty_with(|builder| builder.patience(Duration::ZERO));
    let (parked, _) = park(&lock).await;
    faults.always(Op::Renew, Fault::DelayRequest(SECOND));
    drop(parked.resume().await.unwrap());
    parked.renew().await.unwrap();
    drop(parked.resume().await.unwrap());
    drop(parked.resume().await.unwrap());
    assert_eq!(parked.release().await.unwrap(), ReleaseOutcome::Released);
    assert!(store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_release_waits_for_a_cancelled_park() {
    let (lock, faults, _) = faulty();
    let ticket = ticket();
    let guard = lock.acquire(KEY).await.unwrap();
    faults.next(Op::Renew, Fault::DelayRequest(2 * SECOND));
    timeout(SECOND, guard.park(&ticket, "")).await.unwrap_err();
    assert_eq!(lock.ticket(KEY, &ticket).release().await.unwrap(), ReleaseOutcome::Released);
}

#[tokio::test(start_paused = true)]
async fn a_release_waits_for_a_cancelled_resume() {
    let (lock, faults, _) = faulty();
    let (parked, _) = park(&lock).await;
    faults.next(Op::Renew, Fault::DelayReply(2 * SECOND));
    faults.next(Op::Renew, Fault::DelayRequest(2 * SECOND));
    timeout(SECOND, parked.resume()).await.unwrap_err();
    assert_eq!(parked.release().await.unwrap(), ReleaseOutcome::Released);
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_parking_does_not_prolong_the_patience() {
    let (lock, faults, _) = faulty();
    let (parked, _) = park(&lock).await;
    let guard = parked.resume().await.unwrap();
    [Op::Inspect, Op::Renew].into_iter().for_each(|op| faults.always(op, Fault::Refuse));
    drop(guard);
    let released = timeout(12 * SECOND, parked.release()).await.unwrap();
    assert_matches!(released, Err(LockError::Backend(_)));
}

#[tokio::test(start_paused = true)]
async fn an_observer_sees_one_end_with_the_outcome_of_a_park() {
    const ENDS: [&str; 3] = ["released doc:7 Released", "lost doc:7 Revoked", "NotReleased"];
    let delay = |seconds| Fault::DelayRequest(Duration::from_secs(seconds));
    for (fault, expected) in [(delay(1), [1, 0, 0]), (delay(3), [0, 1, 0]), (Fault::Fatal, [0, 0, 1])] {
        let seen = Seen::default();
        let (lock, faults, store) = faulty_with(|builder| builder.add_observer(seen.clone()));
        let ticket = ticket();
        let guard = lock.acquire(KEY).await.unwrap();
        faults.next(Op::Renew, fault);
        _ = join!(guard.park(&ticket, ""), async {
            sleep(2 * SECOND).await;
            other(&store).break_lock(KEY).await.unwrap();
        });
        assert_eq!(ENDS.map(|end| seen.count(end)), expected, "{:?}", seen.lines());
    }
}
