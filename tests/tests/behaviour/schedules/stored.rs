//! The schedule at the store: the ticks that fall into a restart, and what `tasklock jobs --check` can rely on.

use std::{future::pending, time::Duration};

use tasklock::{
    Locker,
    locks::{JobSchedule, Once, Schedule},
    testing::{Fault, Op},
};
use tasklock_tests::{faulty, other};
use tokio::time::sleep;

use super::{Journal, MINUTE, minute, schedule, succeeds};

const DAY: u32 = 24 * 60;
const DAILY: &str = "15 0 * * *";

fn at(lock: &Locker, expression: &str, now: u32) -> Schedule {
    lock.schedule("job", expression, "UTC").unwrap().starting_at(minute(now))
}

/// Runs an instance for so many minutes.
async fn lives(journal: &Journal, schedule: Schedule, minutes: u32) {
    journal.start(schedule.until(sleep(minutes * MINUTE)), succeeds).await.unwrap().unwrap();
}

async fn stored(lock: &Locker) -> Option<JobSchedule> {
    lock.job("job").status().await.unwrap()?.schedule
}

#[tokio::test(start_paused = true)]
async fn a_tick_that_falls_into_a_restart_runs() {
    for max_delay in [60 * MINUTE, Duration::MAX] {
        let ((lock, ..), journal) = (faulty(), Journal::default());
        lives(&journal, at(&lock, DAILY, 5), 9).await;
        for _ in 0..2 {
            lives(&journal, at(&lock, DAILY, 16).max_delay(max_delay), 1).await;
        }
        assert_eq!((journal.runs(), journal.problems()), (vec![15], vec![]));
    }
}

#[tokio::test(start_paused = true)]
async fn the_other_ticks_of_a_restart_are_reported() {
    const CAUSE: &str = ", because no instance had begun them when this one started";
    let skipped = |last| format!("skipping the ticks from 2025-01-01T00:10:00Z to 2025-01-01T00:{last}:00Z{CAUSE}");
    let ordinary: fn(Schedule) -> Schedule = |schedule| schedule;
    let short_delay: fn(Schedule) -> Schedule = |schedule| schedule.max_delay(MINUTE);
    for (options, runs, last) in [
        (ordinary, &[30][..], 20),
        (Schedule::catch_up, &[30], 20),
        (Schedule::at_most_once, &[], 30),
        (short_delay, &[], 30),
    ] {
        let ((lock, ..), journal) = (faulty(), Journal::default());
        lives(&journal, schedule(&lock), 1).await;
        lives(&journal, options(at(&lock, "*/10 * * * *", 35)), 1).await;
        assert_eq!((journal.runs(), journal.count(&skipped(last))), (runs.to_vec(), 1), "{:?}", journal.problems());
    }
}

/// The lease of the killed instance outlasts the restart, so that instance seems to be working off its ticks.
#[tokio::test(start_paused = true)]
async fn a_start_takes_over_the_backlog_of_a_hung_job_unless_it_is_at_most_once() {
    let ordinary: fn(Schedule) -> Schedule = |schedule| schedule;
    for (options, runs) in [(ordinary, &[10, 20, 30, 40, 50][..]), (Schedule::at_most_once, &[10, 50])] {
        let ((lock, _, store), journal) = (faulty(), Journal::default());
        let hung = journal.start(options(schedule(&lock)), |_| pending());
        sleep(40 * MINUTE).await;
        let restarted = options(at(&other(&store), "*/10 * * * *", 45));
        tokio::join!(lives(&journal, restarted, 6), async {
            sleep(Duration::from_secs(30)).await;
            hung.abort();
        });
        assert_eq!(journal.runs(), runs);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_job_a_changed_expression_and_a_forgotten_tick_do_not_run_at_the_start() {
    let ((lock, ..), journal) = (faulty(), Journal::default());
    lives(&journal, at(&lock, "1 0 * * *", 5), 1).await;
    lives(&journal, at(&lock, "7,15 0 * * *", 8), 8).await;
    assert!(lock.job("job").forget(minute(15)).await.unwrap());
    lives(&journal, at(&lock, "7,15 0 * * *", 20), 1).await;
    assert_eq!(journal.runs(), [15]);
}

/// The job `job` has a delay of 376.8 s, so its tick at minute 0 is still to come at minute 5.
#[tokio::test(start_paused = true)]
async fn a_schedule_that_ends_before_its_first_tick_is_known() {
    let ((lock, ..), journal) = (faulty(), Journal::default());
    lives(&journal, schedule(&lock).jitter(10 * MINUTE), 1).await;
    let next_due = stored(&lock).await.unwrap().next_due.unwrap();
    assert!((minute(6)..minute(7)).contains(&next_due), "{next_due:?}");
    assert_eq!(lock.job_statuses("").await.unwrap().len(), 1);
    assert!(lock.job("job").forget_all().await.unwrap() && stored(&lock).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_sleeping_schedule_makes_no_request() {
    let ((lock, faults, _), journal) = (faulty(), Journal::default());
    journal.start(at(&lock, DAILY, 20), succeeds);
    sleep(MINUTE).await;
    let calls = faults.calls().len();
    sleep(600 * MINUTE).await;
    assert_eq!(faults.calls().len(), calls);
}

#[tokio::test(start_paused = true)]
async fn the_repeat_of_a_tick_keeps_the_schedule_and_another_scheduler_erases_it() {
    let ((lock, ..), journal) = (faulty(), Journal::default());
    lives(&journal, at(&lock, DAILY, 5), 1).await;
    // The second tick is one of an earlier expression.
    for (tick, is_kept) in [(15, true), (3, true), (DAY + 16, false)] {
        assert_eq!(lock.once("job", minute(tick)).run(async {}).await.unwrap(), Once::Ran(()));
        assert_eq!(stored(&lock).await.is_some(), is_kept, "{tick}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_run_of_an_old_instance_leaves_the_new_schedule() {
    let ((lock, _, store), journal) = (faulty(), Journal::default());
    journal.start(at(&lock, "*/10 * * * *", 21).until(sleep(20 * MINUTE)), succeeds);
    sleep(4 * MINUTE).await;
    journal.start(at(&other(&store), DAILY, 25), succeeds);
    sleep(60 * MINUTE).await;
    assert_eq!((journal.runs(), stored(&lock).await.unwrap().next_due), (vec![30, 40], Some(minute(DAY + 15))));
}

/// The tick of the cancelled schedule is missed, or the old instance runs it as one of its own.
#[tokio::test(start_paused = true)]
async fn the_schedule_of_a_cancelled_deploy_is_replaced_after_its_first_tick() {
    for cancelled in ["45 0 * * *", "50 0 * * *"] {
        let ((lock, _, store), journal) = (faulty(), Journal::default());
        journal.start(schedule(&lock), succeeds);
        sleep(MINUTE).await;
        lives(&journal, at(&other(&store), cancelled, 6), 1).await;
        sleep(35 * MINUTE).await;
        assert_eq!(stored(&lock).await.unwrap().expression, cancelled);
        sleep(10 * MINUTE).await;
        assert_eq!(stored(&lock).await.unwrap().expression, "*/10 * * * *");
    }
}

#[tokio::test(start_paused = true)]
async fn a_tick_that_becomes_too_late_behind_the_lock_is_skipped() {
    for (max_delay, expected) in [(MINUTE, &[40][..]), (Duration::MAX, &[10, 20, 30, 40])] {
        let ((lock, _, store), journal) = (faulty(), Journal::default());
        let guard = other(&store).acquire("job").await.unwrap();
        journal.start(schedule(&lock).max_delay(max_delay), succeeds);
        sleep(37 * MINUTE).await;
        drop(guard);
        sleep(MINUTE).await;
        assert_eq!((journal.runs(), journal.count("they are too late")), (expected.to_vec(), 1 / expected.len()));
    }
}

/// Each tick is too late by the time that its lock is acquired.
#[tokio::test(start_paused = true)]
async fn a_store_that_is_slower_than_max_delay_stops_no_job() {
    let ((lock, faults, _), journal) = (faulty(), Journal::default());
    faults.always(Op::TryAcquire, Fault::DelayReply(Duration::from_millis(1_200)));
    journal.start(at(&lock, "* * * * * *", 0).max_delay(Duration::ZERO), succeeds);
    sleep(MINUTE).await;
    assert!(journal.runs().len() >= 20, "{}", journal.runs().len());
}
