//! Waiters near their callers' timeout.

use super::*;

const TIMEOUT: Duration = Duration::from_secs(8);
const DELAY: Duration = Duration::from_millis(500);

impl Process {
    /// Lets one caller after the other get the lock, and cancels each body at its age.
    fn cancel_bodies(&mut self, ages: &[Duration], reports: usize, delay: Duration) {
        for (task, age) in (1..).zip(ages) {
            let attempt = call(&self.acquire(task));
            self.answer(&attempt, grant(task));
            self.now = self.now.after(*age);
            for _ in 0..reports {
                self.step(Input::LockDelay { task: TaskId(task), until: self.now.after(delay) });
            }
            self.release(task);
            let release = call(&self.wake_after(delay));
            self.answer(&release, Answer::Released);
        }
    }

    fn with_timeout_inferred() -> Self {
        let mut process = Process::new();
        process.cancel_bodies(&[TIMEOUT; 4], 1, DELAY);
        process
    }

    /// Task 11 waits for `age`, and task 12 for 1 s. Returns the task that gets the lock.
    fn first_served(&mut self, age: Duration) -> Option<u64> {
        let attempt = call(&self.acquire(11));
        self.now = self.now.after(age - S(1));
        self.acquire(12);
        self.now = self.now.after(S(1));
        granted_to(&self.answer(&attempt, grant(20)))
    }
}

#[test]
fn only_a_waiter_near_the_timeout_is_passed_over() {
    for (age_ms, served) in [(5_900, 11), (6_100, 12), (8_900, 12), (9_100, 11)] {
        assert_eq!(Process::with_timeout_inferred().first_served(MS(age_ms)), Some(served), "{age_ms} ms");
    }
}

#[test]
fn the_middle_one_of_the_other_waiters_goes_first() {
    for (others, served) in [(1, 13), (2, 14), (3, 14), (5, 15)] {
        let mut process = Process::with_timeout_inferred();
        let attempt = call(&process.acquire(11));
        process.acquire(12);
        process.now = process.now.after(S(6));
        for task in 13..13 + others {
            process.acquire(task);
        }
        process.now = process.now.after(S(1));
        assert_eq!(granted_to(&process.answer(&attempt, grant(20))), Some(served), "{others} others");
    }
}

#[test]
fn an_older_waiter_goes_first_if_the_newer_ones_need_another_request() {
    let mut process = Process::with_timeout_inferred();
    let attempt = call(&process.acquire(11));
    process.now = process.now.after(S(6));
    process.acquire(12);
    let other_terms = process.waiter_with(13, |options| options.ttl = S(5).into());
    process.step(Input::Acquire(other_terms));
    process.now = process.now.after(S(1));
    assert_eq!(granted_to(&process.answer(&attempt, grant(20))), Some(12));
}

#[test]
fn a_timeout_needs_four_close_ages_or_eight_wide_ones() {
    let wide = [4, 8, 5, 7, 4, 8, 5, 7].map(S);
    for (ages, served) in [(&[TIMEOUT; 3][..], 11), (&wide[..7], 11), (&wide, 12), (&[1, 8, 8, 8].map(S), 11)] {
        let mut process = Process::new();
        process.cancel_bodies(ages, 1, DELAY);
        assert_eq!(process.first_served(S(7)), Some(served), "{ages:?}");
    }
}

#[test]
fn a_body_that_reports_its_cancellation_twice_counts_once() {
    let mut process = Process::new();
    process.cancel_bodies(&[TIMEOUT; 3], 2, DELAY);
    assert_eq!(process.first_served(S(7)), Some(11));
}

#[test]
fn the_order_is_fifo_again_after_20_s_or_40_delays_of_holding() {
    for (delay_ms, held, served) in [(100, 19, 12), (100, 20, 11), (600, 23, 12), (600, 24, 11)] {
        let mut process = Process::new();
        process.cancel_bodies(&[TIMEOUT; 4], 1, MS(delay_ms));
        let waiter = process.waiter_with(5, |options| options.renew = Renew::Off);
        let attempt = call(&process.step(Input::Acquire(waiter)));
        process.answer(&attempt, grant(5));
        process.now = process.now.after(S(held));
        let release = call(&process.release(5));
        process.answer(&release, Answer::Released);
        assert_eq!(process.first_served(S(7)), Some(served), "{held} s");
    }
}

#[test]
fn a_process_gives_way_once() {
    let mut process = Process::with_timeout_inferred();
    let attempt = call(&process.acquire(11));
    process.now = process.now.after(S(7));
    let effects = process.answer(&attempt, grant(20));
    assert_eq!(granted_to(&effects), None);
    let attempt = effects.iter().find_map(|effect| match effect {
        Effect::Call(attempt @ StoreCall { call: Call::TryAcquire { .. }, .. }) => Some(attempt),
        _ => None,
    });
    assert_eq!(granted_to(&process.answer(attempt.expect("a new request"), grant(21))), Some(11));
}

#[test]
fn a_process_does_not_give_way_if_a_wait_could_end_meanwhile_and_before_the_timeout() {
    for (wait, served) in [(MS(7_050), Some(11)), (TIMEOUT, None)] {
        let mut process = Process::with_timeout_inferred();
        let waiter = process.waiter_with(11, |options| options.wait = Wait::For(wait));
        let attempt = call(&process.step(Input::Acquire(waiter)));
        process.now = process.now.after(S(7));
        assert_eq!(granted_to(&process.answer(&attempt, grant(20))), served, "{wait:?}");
    }
}
