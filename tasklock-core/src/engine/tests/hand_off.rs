//! Leases that go from task to task.

use std::assert_matches;

use super::*;

/// How many of 200 tasks have the lock before the process releases it. `others` is how many requests of other processes
/// wait at each renewal.
fn served_before_release(others: impl Fn(u64) -> u32) -> u64 {
    let mut process = Process::new();
    let attempt = call(&process.acquire(0));
    (1..200).for_each(|task| drop(process.acquire(task)));
    let mut effects = process.answer(&attempt, grant(1));
    let mut served = 0;
    let mut renewals = 0;
    while let Some(holder) = granted_to(&effects) {
        served += 1;
        effects = process.release(holder);
        if let Some(Effect::Call(renewal @ StoreCall { call: Call::Renew { reserve, .. }, .. })) = effects.first() {
            let renewal = renewal.clone();
            let reserved = reserved(1000 * (renewals + 1), *reserve);
            let held = Renewal { validity: Validity::Session, waiters: others(renewals), reserved };
            renewals += 1;
            effects = process.answer(&renewal, Answer::Renewed(held));
        }
    }
    served
}

#[test]
fn a_minimum_hold_does_not_end_in_a_hand_off_to_a_task_whose_wait_is_over() {
    let mut process = Process::holding(|_| ());
    let kept = process.waiter_with(2, |options| options.min_hold = Some(S(1)));
    process.step(Input::Acquire(kept));
    let late = process.waiter_with(3, |options| options.wait = Wait::For(S(2)));
    process.step(Input::Acquire(late));
    let renewal = call(&process.release(1));
    let with_tokens = Renewal { validity: Validity::Session, waiters: 0, reserved: reserved(8, 2) };
    assert_eq!(granted_to(&process.answer(&renewal, Answer::Renewed(with_tokens))), Some(2));
    assert_eq!(outcome(&process.release(2)), Some(Ok(ReleaseOutcome::Deferred)));
    // The process has been paused.
    let effects = process.wake_after(S(3));
    assert_eq!(failed(&effects), Some(AcquireError::Timeout { waited: S(3) }), "{effects:?}");
    assert_matches!(call(&effects).call, Call::Release { .. });
}

#[test]
fn other_processes_wait_for_one_round() {
    assert_eq!(served_before_release(|_| 0), 200, "no other process waits");
    assert_eq!(served_before_release(|_| 1), 1 + 64, "one round");
    assert_eq!(
        served_before_release(|renewal| u32::from(renewal > 0)),
        1 + 64,
        "others arrived during the first round"
    );
}

#[test]
fn an_extended_lease_goes_back_to_its_ttl_before_a_hand_off() {
    let mut process = Process::holding(|_| ());
    let extension = call(&process.extend(S(300)));
    assert_eq!(extended(&process.answer(&extension, renewed())), Some(Ok(())));
    process.acquire(2);
    assert_matches!(call(&process.release(1)).call, Call::Renew { ttl: TTL, .. });
}

#[test]
fn a_lease_with_a_ttl_in_doubt_is_not_handed_off() {
    let mut process = Process::holding(|_| ());
    let extension = call(&process.extend(S(300)));
    process.answer(&extension, Answer::Failed(Failure::Unknown));
    process.acquire(2);
    let calls = process.release(1);
    assert!(calls.iter().any(|e| matches!(e, Effect::Call(StoreCall { call: Call::Release { .. }, .. }))), "{calls:?}");
}

#[test]
fn a_waiter_behind_a_holder_needs_no_wake() {
    let mut process = Process::holding(|_| ());
    let renewal = process.state.wake_at();
    process.acquire(2);
    assert_eq!(process.state.wake_at(), renewal);
}

#[test]
fn a_value_in_doubt_prevents_hand_offs() {
    let mut process = Process::holding(|_| ());
    let write = call(&process.step(Input::Extend { task: TaskId(1), change: Change::Value }));
    process.answer(&write, Answer::Failed(Failure::Unknown));
    let request = call(&process.acquire(2));
    assert_matches!(request.call, Call::TryAcquire { .. }, "task 2 needs a lease of its own: {request:?}");
    assert_matches!(call(&process.release(1)).call, Call::Release { .. });
}

#[test]
fn the_next_waiter_may_go_during_the_hand_off() {
    let mut process = Process::holding(|_| ());
    process.acquire(2);
    let renewal = call(&process.release(1));
    assert!(process.cancel(2).is_empty());
    let held = Renewal { validity: Validity::Session, waiters: 1, reserved: reserved(100, 1) };
    let release = call(&process.answer(&renewal, Answer::Renewed(held)));
    assert_matches!(release.call, Call::Release { .. });
}

#[test]
fn a_try_gets_the_lock_if_the_waiter_of_a_hand_off_has_left() {
    let mut process = Process::holding(|_| ());
    process.acquire(2);
    let renewal = call(&process.release(1));
    assert_eq!(failed(&process.try_acquire(3)), Some(AcquireError::Held), "task 2 is next");
    process.cancel(2);
    assert_eq!(failed(&process.try_acquire(4)), None);

    let held = Renewal { validity: Validity::Session, waiters: 0, reserved: reserved(100, 1) };
    let release = call(&process.answer(&renewal, Answer::Renewed(held)));
    let effects = process.answer(&release, Answer::Released);
    assert_eq!(outcome(&effects), Some(Ok(ReleaseOutcome::Released)));
    assert_eq!(granted_to(&process.answer(&call(&effects), grant(101))), Some(4));
}

#[test]
fn without_a_waiter_no_tokens_are_reserved() {
    let mut process = Process::holding(|_| ());
    process.acquire(2);
    let renewal = call(&process.wake_after(S(10)));
    assert!(process.release(1).is_empty());
    assert!(process.cancel(2).is_empty());
    let release = call(&process.answer(&renewal, renewed()));
    assert_matches!(release.call, Call::Release { .. }, "other processes would wait for {release:?}");
}

#[test]
fn a_task_that_leaves_does_not_receive_the_lease_in_that_step() {
    let mut process = Process::holding(|_| ());
    let second = process.waiter_with(2, |options| options.min_hold = Some(MS(5)));
    process.step(Input::Acquire(second));
    process.acquire(3);
    let renewal = call(&process.release(1));
    let held = Renewal { validity: Validity::Session, waiters: 0, reserved: reserved(100, 2) };
    assert_eq!(granted_to(&process.answer(&renewal, Answer::Renewed(held))), Some(2));
    assert_eq!(outcome(&process.release(2)), Some(Ok(ReleaseOutcome::Deferred)));
    process.now = process.now.after(MS(5));
    assert_eq!(granted_to(&process.cancel(3)), None);
}
