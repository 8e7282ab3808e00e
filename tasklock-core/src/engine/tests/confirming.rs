//! A provisional grant is confirmed before any task gets the lock.

use std::assert_matches;

use super::*;

fn provisional() -> Answer {
    Answer::Granted(Grant::new(Some(FencingToken::new(7)), Validity::Until(Mono::from_nanos(0))).provisional())
}

fn enqueued() -> Answer {
    Answer::Busy { retry_in: Some(S(10)), enqueued: true, holder: None, is_extra: false }
}

/// Task 1 has waited, and the store has notified it. Returns the confirmation.
fn notified() -> (Process, StoreCall) {
    let mut process = Process::new();
    let attempt = call(&process.acquire(1));
    let wait = call(&process.answer(&attempt, enqueued()));
    let effects = process.answer(&wait, provisional());
    assert_eq!(granted_to(&effects), None);
    (process, call(&effects))
}

#[test]
fn a_late_confirmation_counts_from_its_sending() {
    let (mut process, confirmation) = notified();
    assert_eq!((confirmation.call, confirmation.limit.within), (Call::Confirm { ttl: TTL }, S(10)));
    let sent = process.now;
    assert!(process.wake_after(S(4)).is_empty());
    let effects = process.answer(&confirmation, renewed());
    let [Effect::Granted(granted)] = &effects[..] else { panic!("{effects:?}") };
    assert_eq!((granted.token, granted.deadline.since(sent)), (Some(FencingToken::new(7)), MS(29_698)));
}

#[test]
fn a_task_keeps_waiting_after_a_confirmation_without_an_answer() {
    let (mut process, confirmation) = notified();
    process.wake_after(confirmation.limit.within);
    assert_eq!(failed(&process.answer(&confirmation, Answer::Failed(Failure::Unknown))), None);
    let attempt = call(&process.wake_after(S(1)));
    assert!(matches!(attempt.call, Call::TryAcquire { .. }) && attempt.id.lease == confirmation.id.lease);
    assert_eq!(granted_to(&process.answer(&attempt, grant(7))), Some(1));
}

#[test]
fn confirmations_that_always_fail_are_an_outage() {
    let (mut process, mut confirmation) = notified();
    for _ in 0..10 {
        assert_eq!(failed(&process.answer(&confirmation, Answer::Failed(Failure::Refused))), None);
        let attempt = call(&process.wake_after(S(1)));
        confirmation = call(&process.answer(&attempt, provisional()));
    }
    let effects = process.answer(&confirmation, Answer::Failed(Failure::Refused));
    assert_eq!(failed(&effects), Some(AcquireError::Store(Failure::Refused)));
    assert_matches!(call(&effects).call, Call::Release { .. });
}

#[test]
fn a_task_that_has_missed_its_grant_polls_often() {
    let (mut process, confirmation) = notified();
    let effects = process.answer(&confirmation, Answer::NotHeld);
    let [Effect::Call(release), Effect::Call(attempt)] = &effects[..] else { panic!("{effects:?}") };
    assert!(matches!(release.call, Call::Release { .. }) && attempt.id.lease != release.id.lease);
    let wait = call(&process.answer(attempt, enqueued()));
    assert!(matches!(wait.call, Call::Wait { .. }) && wait.limit.within < S(1), "{wait:?}");
    let poll = call(&process.answer(&wait, provisional()));
    assert_matches!(poll.call, Call::TryAcquire { .. }, "{poll:?}");
    assert_eq!(granted_to(&process.answer(&poll, grant(8))), Some(1));
}

#[test]
fn a_confirmed_lease_goes_to_the_next_waiter_or_back_to_the_store() {
    let (mut process, confirmation) = notified();
    assert!(process.acquire(2).is_empty() && process.cancel(1).is_empty());
    assert_eq!(granted_to(&process.answer(&confirmation, renewed())), Some(2));

    let (mut process, confirmation) = notified();
    assert!(process.cancel(1).is_empty(), "the release waits for the confirmation");
    assert_matches!(call(&process.answer(&confirmation, renewed())).call, Call::Release { .. });
}

/// In a pool, the notification only prompts an attempt.
#[test]
fn a_task_whose_attempt_was_too_slow_for_its_turn_polls_often() {
    for (round_trip, polls_often) in [(MS(10), false), (MS(1_200), true)] {
        let mut process = Process::new();
        let attempt = call(&process.acquire(1));
        let wait = call(&process.answer(&attempt, enqueued()));
        process.answer(&wait, Answer::Retry);
        let attempt = call(&process.wake_after(MS(1)));
        process.wake_after(round_trip);
        let effects = process.answer(&attempt, enqueued());
        assert_eq!(effects.is_empty(), polls_often, "a notification would come too late: {effects:?}");
        assert_eq!(process.state.wake_at().since(process.now) < S(1), polls_often);
    }
}
