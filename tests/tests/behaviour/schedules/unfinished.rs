//! A tick whose run does not come to its end: a deploy, a crash, or a lost lock.

use std::future::pending;

use tasklock::{
    Locker, LossReason,
    locks::Schedule,
    testing::{Fault, Op, lose},
};
use tasklock_tests::{faulty, other};
use tokio::time::sleep;

use super::{Journal, MINUTE, minute, succeeds};

/// Each day at minute 10. The clock shows `now`.
fn daily(lock: &Locker, now: u32) -> Schedule {
    lock.schedule("job", "10 0 * * *", "UTC").unwrap().starting_at(minute(now))
}

/// Runs an instance whose job hangs, and ends it six minutes later.
async fn crashes(journal: &Journal, schedule: Schedule) {
    let instance = journal.start(schedule, |_| pending());
    sleep(6 * MINUTE).await;
    instance.abort();
    sleep(MINUTE).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_instance_resumes_it_unless_the_job_runs_at_most_once() {
    for (at_most_once, expected) in [(false, &[10, 10][..]), (true, &[10])] {
        let ((lock, _, store), journal) = (faulty(), Journal::default());
        let with_options = |schedule: Schedule| if at_most_once { schedule.at_most_once() } else { schedule };
        crashes(&journal, with_options(daily(&lock, 5))).await;
        for now in [20, 30] {
            journal.start(with_options(daily(&other(&store), now)), succeeds);
            sleep(MINUTE).await;
        }
        assert_eq!((journal.runs(), journal.problems()), (expected.to_vec(), vec![]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_instance_leaves_a_tick_that_has_failed_or_is_long_past() {
    let ((lock, ..), journal) = (faulty(), Journal::default());
    let first = journal.start(daily(&lock, 5), |_| async { Err("no database") });
    sleep(6 * MINUTE).await;
    first.abort();
    for now in [20, 25 * 60 + 20] {
        crashes(&journal, daily(&lock, now)).await;
    }
    assert_eq!((journal.runs(), journal.count("skipping the ticks")), (vec![10], 1));
}

#[tokio::test(start_paused = true)]
async fn an_outage_at_the_start_does_not_hide_it() {
    let ((lock, faults, _), journal) = (faulty(), Journal::default());
    crashes(&journal, daily(&lock, 5)).await;
    faults.always(Op::Value, Fault::Refuse);
    journal.start(daily(&lock, 20), succeeds);
    sleep(5 * MINUTE).await;
    faults.clear();
    sleep(MINUTE).await;
    assert_eq!(journal.runs(), [10, 10]);
}

#[tokio::test(start_paused = true)]
async fn restarts_run_each_tick_eleven_times_at_most() {
    let ((lock, ..), journal) = (faulty(), Journal::default());
    for day in [0, 24 * 60] {
        for restart in 0..14 {
            crashes(&journal, daily(&lock, day + 5 + 10 * restart)).await;
        }
    }
    assert_eq!(journal.runs(), [[10; 11], [24 * 60 + 10; 11]].concat());
}

/// All instances have joined before the second interruption.
#[tokio::test(start_paused = true)]
async fn instances_that_wait_to_resume_it_obey_that_limit_too() {
    let ((lock, _, store), journal) = (faulty(), Journal::default());
    crashes(&journal, daily(&lock, 5)).await;
    let mut instances = Vec::new();
    for _ in 0..13 {
        instances.push(journal.start(daily(&other(&store), 20), |_| pending()));
        sleep(MINUTE).await;
    }
    for instance in instances {
        instance.abort();
        sleep(MINUTE).await;
    }
    assert_eq!((journal.runs(), journal.count("11 runs were interrupted")), (vec![10; 11], 3));
}

#[tokio::test(start_paused = true)]
async fn an_instance_repeats_it_three_times_after_losing_the_lock() {
    let ((lock, ..), journal) = (faulty(), Journal::default());
    let own = lock.clone();
    journal.start(daily(&lock, 5), move |_| {
        lose(&own, "job", LossReason::Expired);
        pending()
    });
    sleep(60 * MINUTE).await;
    assert_eq!(journal.runs(), [10; 4]);
    let counts = ["could not complete the tick", "failed: "].map(|part| journal.count(part));
    assert_eq!(counts, [3, 1], "{:?}", journal.problems());
}

#[tokio::test(start_paused = true)]
async fn the_next_tick_does_not_overtake_a_waiter_for_a_failed_one() {
    let ((_, _, store), journal) = (faulty(), Journal::default());
    for _ in 0..2 {
        let runs = journal.clone();
        journal.start(super::schedule(&other(&store)), move |_| {
            let is_first = runs.runs().len() == 1;
            async move {
                sleep(if is_first { 11 * MINUTE } else { MINUTE }).await;
                if is_first { Err("no database") } else { Ok(()) }
            }
        });
    }
    sleep(20 * MINUTE).await;
    assert_eq!(journal.runs(), [10, 10, 20]);
}
