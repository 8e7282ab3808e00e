//! A store that answers late is not a store that is down.

use std::{assert_matches, time::Duration};

use tasklock::{
    LockError, LossReason, Wait,
    testing::{Fault, Op},
};
use tasklock_tests::{faulty, faulty_with, other};
use tokio::time::{Instant, sleep, timeout};

const S: fn(u64) -> Duration = Duration::from_secs;

#[tokio::test(start_paused = true)]
async fn a_holder_keeps_its_lock_while_each_renewal_is_slow() {
    for (ttl, delay) in [(30, 5), (30, 8), (30, 13), (120, 5), (120, 50)] {
        for fault in [Fault::DelayRequest(S(delay)), Fault::DelayReply(S(delay))] {
            let (lock, faults, store) = faulty_with(|builder| builder.ttl(S(ttl)));
            let held = lock.all(["a", "b"]).acquire().await.unwrap();
            faults.always(Op::Renew, fault);
            assert!(timeout(S(20 * ttl), held.lost()).await.is_err(), "ttl {ttl} s, {fault:?}");
            assert!(other(&store).acquire_if_free("a").await.unwrap().is_none());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn renewals_are_repeated_early_only_while_the_store_is_quick() {
    let (lock, faults, _) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    faults.always(Op::Renew, Fault::DelayRequest(S(8)));
    sleep(S(40)).await;
    let before = faults.count(Op::Renew);
    sleep(S(100)).await;
    assert!(faults.count(Op::Renew) - before <= 11, "a slow store gets one call for each renewal");
    faults.clear();
    sleep(S(30)).await;
    guard.extend(S(30)).await.unwrap();
    faults.next(Op::Renew, Fault::Hang);
    sleep(S(17)).await;
    assert!(guard.remaining() > S(28));
}

#[tokio::test(start_paused = true)]
async fn a_late_renewal_counts_from_its_sending_and_only_before_the_deadline() {
    for (delay, lost_after) in [(19, 39), (21, 29)] {
        let (lock, faults, _) = faulty();
        let (start, guard) = (Instant::now(), lock.acquire("job").await.unwrap());
        faults.next(Op::Renew, Fault::DelayReply(S(delay)));
        faults.always(Op::Renew, Fault::Hang);
        assert_eq!(guard.lost().await, LossReason::Unreachable);
        assert_eq!(start.elapsed().as_secs(), lost_after, "a reply after {delay} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewal_without_a_reply_delays_neither_the_next_one_nor_the_release() {
    let (lock, faults, store) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    faults.next(Op::Renew, Fault::Hang);
    sleep(S(17)).await;
    assert!(guard.remaining() > S(28));
    faults.always(Op::Renew, Fault::Hang);
    sleep(Duration::from_millis(14_500)).await;
    timeout(S(1), guard.release()).await.unwrap().unwrap();
    assert!(store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_late_reply_reports_a_lost_lease() {
    let (lock, faults, store) = faulty();
    let (start, guard) = (Instant::now(), lock.acquire("job").await.unwrap());
    faults.always(Op::Renew, Fault::DelayRequest(S(7)));
    let lease_id = faults.calls()[0].lease_id;
    let claim = tasklock::backend::Claim::for_release(guard.key().clone(), lease_id);
    tasklock::backend::AsyncLock::release(&store, &claim).await.unwrap();
    assert_eq!(guard.lost().await, LossReason::Revoked);
    assert!(start.elapsed() <= S(17));
}

#[tokio::test(start_paused = true)]
async fn a_longer_ttl_tolerates_slower_writes() {
    for wait in [Wait::Try, Wait::Forever] {
        let (lock, faults, _) = faulty_with(|builder| builder.ttl(S(120)).wait(wait));
        [Op::TryAcquire, Op::Renew, Op::Change]
            .into_iter()
            .for_each(|op| faults.always(op, Fault::DelayRequest(S(25))));
        let guard = lock.acquire("job").await.unwrap();
        guard.set_value("half done", S(600)).await.unwrap();
        lock.value("progress").set("7", S(600)).await.unwrap();
        assert_eq!(faults.count(Op::TryAcquire), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn no_ttl_prolongs_the_wait_for_a_silent_store() {
    for (silent, limit) in [([Op::TryAcquire, Op::Ping].as_slice(), 10), (&[Op::TryAcquire], 60)] {
        for wait in [Wait::Try, Wait::Forever] {
            let (lock, faults, _) = faulty_with(|builder| builder.ttl(S(3_600)).wait(wait));
            silent.iter().for_each(|op| faults.always(*op, Fault::Hang));
            let start = Instant::now();
            assert_matches!(lock.acquire("job").await, Err(LockError::Backend(_)));
            assert_eq!(start.elapsed().as_secs(), limit, "{silent:?}, {wait:?}");
        }
    }
}
