//! Waiters, and the requests that the store has for them.

use std::assert_matches;

use super::*;

#[test]
fn the_request_of_a_cancelled_task_serves_the_next_waiter() {
    let mut process = Process::new();
    let attempt = call(&process.acquire(1));
    assert!(process.acquire(2).is_empty(), "one request serves both");
    assert!(process.cancel(1).is_empty(), "the request still serves task 2");
    assert_eq!(granted_to(&process.answer(&attempt, grant(7))), Some(2));
}

#[test]
fn an_unneeded_request_is_released_after_its_answer() {
    let mut process = Process::new();
    let attempt = call(&process.acquire(1));
    assert!(process.cancel(1).is_empty(), "the store may still grant the lock");
    let release =
        call(&process.answer(&attempt, Answer::Busy { retry_in: None, enqueued: true, holder: None, is_extra: false }));
    assert_matches!(release.call, Call::Release { .. });
    process.answer(&release, Answer::NotHeld);
    assert!(process.state.is_idle());
}

#[test]
fn a_request_serves_only_waiters_with_its_ttl() {
    let mut process = Process::new();
    process.acquire(1);
    let other = process.waiter_with(2, |options| options.ttl = S(60).into());
    process.step(Input::Acquire(other));
    let request = call(&process.release(1));
    assert!(matches!(request.call, Call::TryAcquire { .. }) && request.options.ttl == S(60).into(), "{request:?}");
}

#[test]
fn a_silent_waiter_keeps_its_position() {
    let mut process = Process::holding(|_| ());
    (2..=4).for_each(|task| drop(process.acquire(task)));
    process.step(Input::Silent(TaskId(2)));
    let next = |process: &mut Process, task| {
        let renewal = process.release(task);
        if let Some(task) = granted_to(&renewal) {
            return Some(task);
        }
        let held = Renewal { validity: Validity::Session, waiters: 0, reserved: reserved(100 * task, 64) };
        granted_to(&process.answer(&call(&renewal), Answer::Renewed(held)))
    };
    assert_eq!(next(&mut process, 1), Some(3), "the silent waiter is skipped");
    process.step(Input::Responsive(TaskId(2)));
    assert_eq!(next(&mut process, 3), Some(2));
    assert_eq!(next(&mut process, 2), Some(4));
}

#[test]
fn the_driver_can_make_the_first_attempt() {
    let attempted = |answer| {
        let mut process = Process::new();
        let waiter = process.waiter(1);
        let sent = process.now;
        let effects =
            process.step(Input::Attempted { waiter, lease: LeaseId::from_u128(99), sent, answer, in_doubt: false });
        (process, effects)
    };
    let (mut process, effects) = attempted(grant(7));
    assert_eq!(granted_to(&effects), Some(1));
    assert_eq!(call(&process.release(1)).id.lease, LeaseId::from_u128(99));

    let (mut process, effects) = attempted(Answer::Failed(Failure::Unknown));
    assert!(effects.is_empty());
    let again = call(&process.wake_after(S(1)));
    assert!(again.id.lease == LeaseId::from_u128(99) && again.in_doubt, "the next attempt resolves the doubt");
}

#[test]
fn a_first_attempt_that_took_longer_than_the_wait_ends_with_a_release() {
    let mut process = Process::new();
    let waiter = process.waiter_with(1, |options| options.wait = Wait::For(S(1)));
    let sent = process.now;
    process.now = process.now.after(S(2));
    let lease = LeaseId::from_u128(99);
    let answer = grant(7);
    let effects = process.step(Input::Attempted { waiter, lease, sent, answer, in_doubt: false });
    assert!(failed(&effects).is_some() && granted_to(&effects).is_none(), "{effects:?}");
    assert_matches!(call(&effects).call, Call::Release { .. });
}

#[test]
fn a_grant_for_several_keys_goes_to_its_task() {
    let mut process = Process::new();
    let _attempt = process.acquire(1);
    let waiter = process.waiter(2);
    let sent = process.now;
    let effects = process.step(Input::Attempted {
        waiter,
        lease: LeaseId::from_u128(99),
        sent,
        answer: grant(7),
        in_doubt: false,
    });
    assert_eq!(granted_to(&effects), Some(2));
}

#[test]
fn a_fatal_error_fails_all_waiters_at_once() {
    let mut process = Process::new();
    let attempt = call(&process.acquire(1));
    process.acquire(2);
    let effects = process.answer(&attempt, Answer::Failed(Failure::Fatal));
    let fatal = |effect: &Effect| matches!(effect, Effect::Failed { error: AcquireError::Store(Failure::Fatal), .. });
    assert!(effects.len() == 2 && effects.iter().all(fatal), "{effects:?}");
    assert!(process.state.is_idle(), "a fatal error leaves nothing at the store");
}

#[test]
fn an_outage_does_not_delay_the_next_task() {
    let mut process = Process::new();
    let impatient = process.waiter_with(1, |options| options.patience = Duration::ZERO);
    let attempt = call(&process.step(Input::Acquire(impatient)));
    let effects = process.answer(&attempt, Answer::Failed(Failure::Refused));
    assert_matches!(effects[..], [Effect::Failed { error: AcquireError::Store(Failure::Refused), .. }]);
    assert_matches!(call(&process.acquire(2)).call, Call::TryAcquire { .. });
}

#[test]
fn a_waiter_gives_up_after_its_attempts() {
    let mut process = Process::new();
    let waiter = process.waiter_with(1, |options| options.retry = RetryPolicy::default().max_attempts(2));
    let first = call(&process.step(Input::Acquire(waiter)));
    let wait = call(&process.answer(&first, busy(7)));
    process.answer(&wait, Answer::Retry);
    let second = call(&process.wake_after(S(1)));
    assert_eq!(failed(&process.answer(&second, busy(7))), Some(AcquireError::Timeout { waited: S(1) }));
}

#[test]
fn a_pool_without_the_member_fails_its_waiters() {
    let mut process = Process::new();
    let waiter = process.waiter_with(1, |options| {
        (options.mode, options.choice) = (Mode::Member, Choice::Named("a".into()));
    });
    let attempt = call(&process.step(Input::Acquire(waiter)));
    assert_eq!(failed(&process.answer(&attempt, Answer::NoMember)), Some(AcquireError::NoMember));
    assert!(process.state.is_idle());
}

#[test]
fn a_try_waits_for_the_release_of_its_own_process() {
    let mut process = Process::holding(|_| ());
    let release = call(&process.release(1));
    assert!(process.try_acquire(2).is_empty(), "the store would still find the lock held");
    assert_matches!(call(&process.answer(&release, Answer::Released)).call, Call::TryAcquire { .. });
}

#[test]
fn a_try_waits_for_a_cancelled_attempt_of_its_own_process() {
    let mut process = Process::new();
    let attempt = call(&process.acquire(1));
    process.release(1);
    assert!(process.try_acquire(2).is_empty(), "the store may have granted the lock to task 1");
    let release = call(&process.answer(&attempt, grant(7)));
    assert_matches!(call(&process.answer(&release, Answer::Released)).call, Call::TryAcquire { .. });
}

#[test]
fn a_try_fails_with_the_release_of_its_own_process() {
    let mut process = Process::holding(|_| ());
    let mut release = call(&process.release(1));
    process.try_acquire(2);
    for _ in 0..2 {
        assert_eq!(failed(&process.answer(&release, Answer::Failed(Failure::Refused))), None);
        release = call(&process.wake_after(S(1)));
    }
    let effects = process.answer(&release, Answer::Failed(Failure::Refused));
    assert_eq!(failed(&effects), Some(AcquireError::Store(Failure::Refused)));
}

#[test]
fn a_late_notification_leaves_the_position_in_the_wait_queue() {
    let mut process = Process::new();
    let attempt = call(&process.acquire(1));
    let enqueued = Answer::Busy { retry_in: None, enqueued: true, holder: None, is_extra: false };
    let wait = call(&process.answer(&attempt, enqueued));
    // An operator has revoked this grant, and the store has a new position for the lease.
    process.answer(&wait, grant(7));
    let renewal = call(&process.wake_after(S(10)));
    process.answer(&renewal, Answer::NotHeld);
    assert!(process.release(1).iter().any(|effect| matches!(effect, Effect::Call(_))));
}

#[test]
fn a_failed_attempt_is_forgotten_when_none_is_needed() {
    let mut process = Process::holding(|_| ());
    let other = process.waiter_with(2, |options| options.ttl = S(60).into());
    let attempt = call(&process.step(Input::Acquire(other)));
    let waiter = process.waiter_with(3, |options| options.wait = S(5).into());
    process.step(Input::Acquire(waiter));
    process.answer(&attempt, Answer::Failed(Failure::Refused));
    process.cancel(2);
    assert_matches!(failed(&process.wake_after(S(5))), Some(AcquireError::Timeout { .. }));
}

#[test]
fn a_task_that_does_not_wait_has_patience() {
    let mut process = Process::new();
    process.try_acquire(1);
    assert_eq!(failed(&process.wake_after(S(10))), Some(AcquireError::Store(Failure::Unknown)));
}

#[test]
fn a_try_waits_for_the_withdrawal_of_a_request_with_another_ttl() {
    let mut process = Process::new();
    let waiter = process.waiter_with(1, |options| options.ttl = S(5).into());
    let attempt = call(&process.step(Input::Acquire(waiter)));
    process.try_acquire(2);
    assert!(process.cancel(1).is_empty(), "the try would find the lock held by the first attempt");
    let release = call(&process.answer(&attempt, grant(7)));
    assert_matches!(call(&process.answer(&release, Answer::Released)).call, Call::TryAcquire { .. });
}
