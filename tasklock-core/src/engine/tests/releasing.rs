//! The end of a lease at the store.

use std::assert_matches;

use super::*;

#[test]
fn a_release_waits_for_the_renewal_under_way() {
    let mut process = Process::holding(|_| ());
    let renewal = call(&process.wake_after(S(10)));
    assert!(process.release(1).is_empty());
    let release = call(&process.answer(&renewal, Answer::Failed(Failure::Unknown)));
    assert_matches!(release.call, Call::Release { .. });
}

#[test]
fn a_task_that_does_not_wait_never_finds_a_release_of_its_own_process() {
    let mut process = Process::with(Policy { notifies: false, queues: false, hand_off: false, ..Policy::default() });
    let cancelled = call(&process.acquire(1));
    process.cancel(1);
    let waiter = process.waiter_with(2, |options| options.retry = options.retry.max_attempts(1));
    let attempt = call(&process.step(Input::Acquire(waiter)));
    process.try_acquire(3);
    let release = call(&process.answer(&cancelled, grant(7)));
    let effects = process.answer(&attempt, busy(7));
    assert_matches!(effects[..], [Effect::Failed { task: TaskId(2), .. }]);
    let again = call(&process.answer(&release, Answer::Released));
    assert_eq!(granted_to(&process.answer(&again, grant(8))), Some(3));
}

#[test]
fn a_refusal_from_before_a_release_of_its_own_process_does_not_fail_a_try() {
    let mut process = Process::holding(|_| ());
    let release = call(&process.release(1));
    let attempt = call(&process.acquire(2));
    process.try_acquire(3);
    process.answer(&release, Answer::Released);
    process.cancel(2);
    let effects = process.answer(&attempt, busy(7));
    assert_eq!(failed(&effects), None);
    // Another process has taken the lock since.
    assert_eq!(failed(&process.answer(&call(&effects), busy(8))), Some(AcquireError::Held));
}

#[test]
fn a_renewal_under_way_prolongs_the_release() {
    let mut process = Process::holding(|options| options.renew = Renew::Off);
    let extension = call(&process.extend(TTL));
    process.release(1);
    process.now = process.now.after(S(4));
    let release = call(&process.answer(&extension, Answer::Failed(Failure::Unknown)));
    assert_matches!(release.call, Call::Release { .. });
    // The extension may have reached the store at 4 s. Then the lease ends at 34 s.
    process.now = process.now.after(S(28));
    assert_eq!(outcome(&process.answer(&release, Answer::Failed(Failure::Refused))), None);
}

#[test]
fn a_longer_extension_in_doubt_prolongs_the_release() {
    let mut process = Process::holding(|_| ());
    let extension = call(&process.extend(S(3600)));
    process.answer(&extension, Answer::Failed(Failure::Unknown));
    let release = call(&process.release(1));
    assert_eq!(release.call, Call::Release { ttl: S(3600) });
}

#[test]
fn a_fatal_error_ends_a_release() {
    let mut process = Process::holding(|_| ());
    let release = call(&process.release(1));
    let effects = process.answer(&release, Answer::Failed(Failure::Fatal));
    assert_eq!(outcome(&effects), Some(Err(Failure::Fatal)));
    assert!(process.state.is_idle());
}

#[test]
fn a_minimum_hold_defers_the_release() {
    let mut process = Process::holding(|options| options.min_hold = Some(S(15)));
    assert_eq!(outcome(&process.release(1)), Some(Ok(ReleaseOutcome::Deferred)));
    let renewal = call(&process.wake_after(S(10)));
    assert!(process.answer(&renewal, renewed()).is_empty());
    let release = call(&process.wake_after(S(5)));
    assert_matches!(release.call, Call::Release { .. });
}

#[test]
fn a_lock_that_was_not_used_has_no_minimum_hold() {
    let mut process = Process::holding(|options| options.min_hold = Some(S(15)));
    assert_matches!(call(&process.cancel(1)).call, Call::Release { .. });
}

#[test]
fn a_minimum_hold_can_be_the_whole_ttl_of_an_unrenewed_lease() {
    let mut process = Process::holding(|options| (options.min_hold, options.renew) = (Some(TTL), Renew::Off));
    assert_eq!(outcome(&process.release(1)), Some(Ok(ReleaseOutcome::Deferred)));
    assert!(process.wake_after(TTL - MS(1)).is_empty());
    assert_matches!(call(&process.wake_after(MS(1))).call, Call::Release { .. });
}
