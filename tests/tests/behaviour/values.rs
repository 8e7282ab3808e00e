//! Values that are stored beside locks, also on stores that fail or do not support them.

use std::{assert_matches, pin::pin, time::Duration};

use tasklock::{
    LockError, Locker, LossReason, Renew, Ttl, When,
    backend::{AcquireReply, Grant, Validity},
    connect,
    testing::{Fault, Op, poll_times, until_quiet},
};
use tasklock_tests::{Script, faulty};

const MINUTE: Duration = Duration::from_secs(60);

async fn value(lock: &Locker) -> Option<String> {
    lock.value("job").get().await.unwrap()
}

#[tokio::test]
async fn the_first_call_reports_that_there_are_no_values() {
    let store = Script::new(|_| AcquireReply::Granted(Grant::new(None, Validity::Session)));
    let lock = Locker::new(store).unwrap();
    let refused = lock.value("job").get().await.unwrap_err();
    assert_matches!(&refused, LockError::Unsupported { what, .. } if what.contains("values"));
    let guard = lock.acquire("job").await.unwrap();
    let refused = guard.set_value("x", MINUTE).await;
    assert_matches!(refused, Err(LockError::Unsupported { .. }));
    assert!(guard.is_held(), "a refused call must not end the lease");
}

#[tokio::test]
async fn limits_are_named() {
    let (lock, ..) = faulty();
    let job = lock.value("job");
    let guard = lock.acquire("job").await.unwrap();
    let long = "x".repeat(4097);
    for refused in [
        job.set(long.clone(), MINUTE).await.unwrap_err(),
        job.delete_if(When::Equal(long.clone())).await.unwrap_err(),
        guard.set_value(long, MINUTE).await.unwrap_err(),
    ] {
        assert!(refused.to_string().contains("4097 bytes") && refused.to_string().contains("4096"), "{refused}");
    }
    assert!(job.set("x", Duration::from_millis(1)).await.unwrap_err().to_string().contains("50 ms"));
    assert!(guard.set_value("x", Duration::ZERO).await.is_err());
    assert!(job.delete_if(When::Less(i64::MAX)).await.unwrap_err().to_string().contains("2^53"));
    assert!(lock.value("").get().await.is_err());
    assert_eq!(value(&lock).await, None);
    job.set("x".repeat(4096), Ttl::Never).await.unwrap();
}

/// It is unknown whether the value was set. The lease continues.
#[tokio::test(start_paused = true)]
async fn a_value_whose_reply_is_lost() {
    let (lock, faults, _) = faulty();
    let guard = lock.key("job").renew(Renew::Off).acquire().await.unwrap();
    faults.next(Op::Renew, Fault::LoseReply);
    let failed = guard.set_value("half", Duration::from_secs(5)).await;
    assert_matches!(failed, Err(LockError::Backend(_)));
    assert!(guard.remaining() > Duration::from_secs(25), "{:?}", guard.remaining());
    assert_eq!(value(&lock).await.as_deref(), Some("half"));
    guard.set_value("whole", MINUTE).await.unwrap();
    assert_eq!(value(&lock).await.as_deref(), Some("whole"));
    faults.next(Op::Renew, Fault::Refuse);
    assert!(guard.set_value("no", MINUTE).await.is_err());
    assert_eq!(value(&lock).await.as_deref(), Some("whole"));
}

#[tokio::test(start_paused = true)]
async fn a_former_holder_cannot_set_a_value() {
    let (lock, _, store) = faulty();
    let guard = lock.key("job").renew(Renew::Off).ttl(Duration::from_secs(1)).acquire().await.unwrap();
    let other = Locker::new(store).unwrap();
    let next = other.acquire("job").await.unwrap();
    let late = guard.set_value("late", MINUTE).await;
    assert_matches!(late, Err(LockError::Lost { reason: LossReason::Expired, .. }));
    next.set_value("next", MINUTE).await.unwrap();
    drop(guard);
    until_quiet(&lock).await;
    assert_eq!(value(&lock).await.as_deref(), Some("next"));
    assert!(next.is_held());
}

/// A call that has begun is completed in the background.
#[tokio::test(start_paused = true)]
async fn a_dropped_set_value_call_is_completed() {
    let (lock, faults, _) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    faults.next(Op::Renew, Fault::DelayRequest(Duration::from_millis(50)));
    assert!(poll_times(pin!(guard.set_value("half", MINUTE)), 1).await.is_none());
    until_quiet(&lock).await;
    assert_eq!(value(&lock).await.as_deref(), Some("half"));
}

/// A change whose reply is lost is not repeated, because it could take effect twice.
#[tokio::test(start_paused = true)]
async fn a_change_is_sent_once() {
    let (lock, faults, _) = faulty();
    let job = lock.value("job");
    faults.next(Op::Change, Fault::LoseReply);
    let unknown = job.set_if(When::Absent, "1", MINUTE).await;
    assert_matches!(unknown, Err(LockError::Backend(_)));
    assert_eq!(value(&lock).await.as_deref(), Some("1"));
    assert!(!job.set_if(When::Absent, "2", MINUTE).await.unwrap());
    faults.next(Op::Value, Fault::Refuse);
    assert!(job.get().await.is_err());
}

/// Values expire.
#[tokio::test(start_paused = true)]
async fn many_values_come_and_go() {
    let lock = connect("memory:").await.unwrap();
    for round in 0..3 {
        for number in 0..1_000 {
            let value = lock.value(format!("{round}:{number}"));
            value.set(number.to_string(), Duration::from_millis(50)).await.unwrap();
            assert_eq!(value.get().await.unwrap(), Some(number.to_string()));
        }
        tokio::time::sleep(MINUTE).await;
        assert_eq!(lock.value(format!("{round}:7")).get().await.unwrap(), None);
    }
}

/// A value keeps its locker alive.
#[tokio::test]
async fn a_value_keeps_its_locker_alive() {
    let value = connect("memory:").await.unwrap().value("job");
    value.set("x", MINUTE).await.unwrap();
    tokio::task::yield_now().await;
    assert_eq!(value.get().await.unwrap().as_deref(), Some("x"));
}

/// The update is in doubt and may still arrive. After a hand-off, it would count as an update by the next holder. So
/// this lease is not handed off.
#[tokio::test(start_paused = true)]
async fn a_lease_with_an_update_in_doubt_is_not_handed_off() {
    let (lock, faults, _) = faulty();
    let first = lock.key("job").acquire().await.unwrap();
    let next = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire("job").await }
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
    faults.next(Op::Renew, Fault::Straggle(Duration::from_secs(1)));
    let late = first.set_value("half", Duration::from_secs(30)).await;
    assert_matches!(late, Err(LockError::Backend(_)));
    drop(first);
    let second = next.await.unwrap().unwrap();
    second.set_value("done", MINUTE).await.unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(value(&lock).await.as_deref(), Some("done"));
}

/// Two readers set a value. The first one's call hangs, and its maximum hold ends.
#[tokio::test(start_paused = true)]
async fn a_confirmed_value_is_written() {
    let (lock, faults, _) = faulty();
    let rw = lock.rw("job");
    let first = rw.reader().max_hold(Duration::from_secs(1)).acquire().await.unwrap();
    let second = rw.read().await.unwrap();
    faults.next(Op::Renew, Fault::Hang);
    let (one, two) = tokio::join!(first.set_value("one", MINUTE), async {
        tokio::task::yield_now().await;
        second.set_value("two", MINUTE).await
    });
    assert!(one.is_err());
    let value = lock.value("job").get().await.unwrap();
    assert!(two.is_err() || value.as_deref() == Some("two"), "{two:?}, but the value is {value:?}");
}
