//! Stores without a wait queue.

use std::assert_matches;

use super::*;

/// A process at a store that has neither a wait queue nor notifications.
fn process() -> Process {
    Process::with(Policy { notifies: false, queues: false, hand_off: false, ..Policy::default() })
}

#[test]
fn a_process_does_not_poll_for_its_own_lock() {
    let mut process = process().hold(|options| options.renew = Renew::Off);
    assert!(process.acquire(2).is_empty());
    assert_eq!(process.state.wake_at(), process.now.after(S(10)));
    let poll = call(&process.wake_after(S(10)));
    assert_matches!(poll.call, Call::TryAcquire { .. }, "the store may have revoked the lease: {poll:?}");
}

#[test]
fn the_next_task_polls_after_the_release() {
    let mut process = process().hold(|_| ());
    process.acquire(2);
    let release = call(&process.release(1));
    assert_matches!(call(&process.answer(&release, Answer::Released)).call, Call::TryAcquire { .. });
}

#[test]
fn other_processes_poll_first_after_a_second() {
    let mut process = process().hold(|_| ());
    (2..=3).for_each(|task| drop(process.acquire(task)));
    let release = call(&process.release(1));
    let attempt = call(&process.answer(&release, Answer::Released));
    process.answer(&attempt, grant(8));
    process.now = process.now.after(S(1));
    let release = call(&process.release(2));
    process.answer(&release, Answer::Released);
    assert_eq!(process.state.wake_at(), process.now.after(MS(100)));
    assert_matches!(call(&process.wake_after(MS(100))).call, Call::TryAcquire { .. });
}

#[test]
fn backoffs_are_shorter_while_the_holders_change() {
    let backoff_after = |holder: fn(u64) -> u64| {
        let mut process = process();
        let mut effects = process.acquire(1);
        for attempt in 0..20 {
            process.answer(&call(&effects), busy(holder(attempt)));
            let backoff = process.state.wake_at().since(process.now);
            effects = process.wake_after(backoff);
            if attempt == 19 {
                return backoff;
            }
        }
        Duration::ZERO
    };
    assert_eq!(backoff_after(|_| 7), S(1));
    assert!(backoff_after(|attempt| attempt) < MS(300));
}

#[test]
fn a_try_polls_at_once() {
    let mut process = process();
    let attempt = call(&process.acquire(1));
    assert!(process.answer(&attempt, busy(7)).is_empty());
    let poll = call(&process.try_acquire(2));
    assert_eq!(failed(&process.answer(&poll, busy(7))), Some(AcquireError::Held));
}

#[test]
fn a_short_wait_for_a_held_lock_times_out_while_an_attempt_is_under_way() {
    let mut process = process();
    let waiter = process.waiter_with(1, |options| options.wait = Wait::For(S(1)));
    let first = call(&process.step(Input::Acquire(waiter)));
    process.now = process.now.after(MS(10));
    process.answer(&first, Answer::Busy { retry_in: Some(MS(20)), enqueued: false, holder: None, is_extra: false });
    call(&process.wake_after(MS(20)));
    assert_eq!(failed(&process.wake_after(S(1))), Some(AcquireError::Timeout { waited: MS(1030) }));
}

#[test]
fn a_long_backoff_between_polls_is_not_shortened() {
    let mut process = process();
    let waiter = process.waiter_with(1, |options| options.retry = crate::policy::retry::RetryPolicy::fixed(S(600)));
    let attempt = call(&process.step(Input::Acquire(waiter)));
    process.answer(&attempt, busy(7));
    assert_eq!(process.state.wake_at().since(process.now).as_secs(), 600);
}
