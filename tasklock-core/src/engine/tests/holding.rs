//! Renewals, extensions and the loss of a lease.

use std::assert_matches;

use super::*;

/// The example in the header of the engine.
#[test]
fn a_lost_reply_and_a_cancelled_waiter_do_not_disturb_the_holder() {
    let mut process = Process::holding(|_| ());
    let start = process.now;
    assert!(process.acquire(2).is_empty());
    let renewal = call(&process.wake_after(S(10)));
    assert_eq!(renewal.limit.within.as_secs_f32().round(), 5.0);
    process.wake_after(S(2));
    assert!(process.cancel(2).is_empty(), "the store has no request for task 2");
    process.now = start.after(S(10) + renewal.limit.within);
    assert!(process.answer(&renewal, Answer::Failed(Failure::Unknown)).is_empty(), "the holder keeps its deadline");
    assert_eq!(process.state.wake_at().since(start).as_millis(), 16_155);
    let sent = process.state.wake_at();
    let again = call(&process.wake_after(sent.since(process.now)));
    process.now = process.now.after(S(1));
    let effects = process.answer(&again, renewed());
    let margin = Duration::from_millis(302);
    assert_matches!(effects[..], [Effect::Renewed { deadline, .. }] if deadline == sent.after(TTL - margin));
}

#[test]
fn leases_that_are_due_in_one_interval_are_renewed_together() {
    let first = Process::holding(|_| ());
    let mut second = Process::new();
    second.now = second.now.after(MS(5));
    assert_eq!(first.state.wake_at(), second.hold(|_| ()).state.wake_at());
}

#[test]
fn a_downgrade_that_failed_is_part_of_the_next_renewal() {
    let mut process = Process::holding(|_| ());
    let downgrade = call(&process.step(Input::Extend { task: TaskId(1), change: Change::Downgrade }));
    assert_eq!(downgrade.options.mode, Mode::Shared);
    let effects = process.answer(&downgrade, Answer::Failed(Failure::Refused));
    assert_eq!(extended(&effects), Some(Err(ExtendError::Store(Failure::Refused))));
    let renewal = call(&process.wake_after(S(20)));
    assert_eq!(renewal.options.mode, Mode::Shared);
}

#[test]
fn a_late_renewal_does_not_revive_a_lease() {
    let mut process = Process::holding(|_| ());
    let renewal = call(&process.wake_after(TTL / 3));
    process.now = process.now.after(TTL * 2 / 3);
    let effects = process.answer(&renewal, renewed());
    assert_matches!(effects[..], [Effect::Lost { task: TaskId(1), .. }]);
}

#[test]
fn the_holder_learns_at_once_of_a_loss_that_the_store_reports() {
    let mut process = Process::holding(|_| ());
    let effects = process.step(Input::Lost(LeaseId::from_u128(1), LossReason::SessionClosed));
    assert_matches!(effects[..], [Effect::Lost { reason: LossReason::SessionClosed, .. }]);
}

#[test]
fn a_maximum_hold_ends_a_renewed_lease() {
    let mut process = Process::holding(|options| options.max_hold = Some(S(12)));
    let renewal = call(&process.wake_after(S(10)));
    process.answer(&renewal, renewed());
    let effects = process.wake_after(S(2));
    assert_matches!(effects[..], [Effect::Lost { reason: LossReason::MaxHold, .. }]);
}

#[test]
fn a_shorter_extension_in_doubt_shortens_the_lease() {
    let mut process = Process::holding(|_| ());
    let extension = call(&process.extend(S(3)));
    assert_eq!(extended(&process.extend(S(9))), Some(Err(ExtendError::InProgress)));
    let effects = process.answer(&extension, Answer::Failed(Failure::Unknown));
    assert_eq!(extended(&effects), Some(Err(ExtendError::Store(Failure::Unknown))));
    assert!(process.state.wake_at().since(process.now) < S(3));
    // A renewal for 30 s is reliable for 3 s only: the extension may still arrive.
    let renewal = call(&process.wake_after(S(1)));
    let effects = process.answer(&renewal, renewed());
    let deadline = |e: &Effect| if let Effect::Renewed { deadline, .. } = e { Some(*deadline) } else { None };
    assert!(effects.iter().filter_map(deadline).all(|until| until.since(process.now) <= S(3)), "{effects:?}");
}

#[test]
fn a_refused_extension_changes_nothing() {
    let mut process = Process::holding(|options| options.renew = Renew::Off);
    let before = process.state.wake_at();
    let extension = call(&process.extend(S(3)));
    let effects = process.answer(&extension, Answer::Failed(Failure::Refused));
    assert_eq!(extended(&effects), Some(Err(ExtendError::Store(Failure::Refused))));
    assert_eq!(process.state.wake_at(), before);
}

#[test]
fn a_lock_is_free_soon_after_its_maximum_hold() {
    let mut process = Process::holding(|options| options.max_hold = Some(S(5)));
    assert_matches!(process.wake_after(S(5))[..], [Effect::Lost { reason: LossReason::MaxHold, .. }]);
    assert_eq!(process.state.wake_at(), process.now.after(MS(100)), "the task has time to stop");
    let release = call(&process.wake_after(MS(100)));
    assert_matches!(release.call, Call::Release { .. });
    process.answer(&release, Answer::Released);
    assert_eq!(outcome(&process.release(1)), Some(Ok(ReleaseOutcome::AlreadyLost)));
}

#[test]
fn a_value_is_written_with_a_renewal() {
    let mut process = Process::holding(|_| ());
    let write = call(&process.step(Input::Extend { task: TaskId(1), change: Change::Value }));
    assert!(write.extends.is_some() && write.call == Call::Renew { ttl: TTL, reserve: 0 });
    assert_eq!(extended(&process.answer(&write, renewed())), Some(Ok(())));
}

#[test]
fn the_store_says_why_it_no_longer_has_a_lease() {
    let mut process = Process::holding(|_| ());
    process.policy.not_held = LossReason::SessionClosed;
    let renewal = call(&process.wake_after(S(10)));
    let effects = process.answer(&renewal, Answer::NotHeld);
    assert_matches!(effects[..], [Effect::Lost { reason: LossReason::SessionClosed, .. }]);
}

#[test]
fn a_reported_loss_may_be_older_than_the_lease() {
    let mut process = Process::holding(|_| ());
    process.step(Input::Lost(LeaseId::from_u128(1), LossReason::Revoked));
    assert!(process.release(1).iter().any(|effect| matches!(effect, Effect::Call(_))), "the store may have the lease");
}

#[test]
fn a_lease_that_the_store_does_not_have_needs_no_release() {
    let mut process = Process::holding(|_| ());
    let renewal = call(&process.wake_after(S(10)));
    process.answer(&renewal, Answer::NotHeld);
    let effects = process.release(1);
    assert_matches!(effects[..], [Effect::Released { outcome: Ok(ReleaseOutcome::AlreadyLost), .. }]);
    assert!(process.state.is_idle());
}

/// A backend may date a lease from an earlier attempt.
#[test]
fn a_holder_relies_on_no_more_time_than_the_store_promises() {
    let mut process = Process::new();
    let attempt = call(&process.acquire(1));
    let until = Validity::Until(process.now.after(S(20)));
    let effects = process.answer(&attempt, Answer::Granted(Grant::new(Some(FencingToken::new(7)), until)));
    let [Effect::Granted(granted)] = &effects[..] else { panic!("{effects:?}") };
    assert_eq!(granted.deadline.since(process.now), MS(19_798));
}
