//! An operator pauses and stops a job. The wall clock of these tests follows the paused time.

use std::{
    future::pending,
    ops::Range,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tasklock::{
    __private::seed_this_thread,
    LockError, Locker, MemoryLock, Ticket,
    locks::{FailureCause, JobStatus, Once, Schedule},
    testing::{Fault, Op},
};
use tasklock_tests::{Seen, faulty, faulty_with, logged, other};
use tokio::{
    join,
    task::JoinHandle,
    time::{Instant, sleep, sleep_until},
};

use super::MINUTE;

/// A wall clock that shows a full hour at minute 0.
pub(super) struct Clock(Instant);

impl Clock {
    pub(super) async fn start(seed: u64) -> Self {
        seed_this_thread(seed);
        // The seeded clock begins at 1,700,000,000 s.
        sleep(Duration::from_secs(2_800)).await;
        Clock(Instant::now())
    }

    pub(super) fn at(since_start: Duration) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_700_002_800) + since_start
    }

    pub(super) fn now(&self) -> SystemTime {
        Clock::at(self.0.elapsed())
    }

    async fn until(&self, minute: u32) {
        sleep_until(self.0 + minute * MINUTE).await;
    }

    /// Every ten minutes.
    fn schedule(&self, lock: &Locker) -> Schedule {
        lock.schedule("job", "*/10 * * * *", "UTC").unwrap().starting_at(self.now())
    }
}

fn tick(minute: u32) -> SystemTime {
    Clock::at(minute * MINUTE)
}

/// The ticks for which a job has begun, in minutes.
#[derive(Clone, Default)]
struct Runs(Arc<Mutex<Vec<u64>>>);

impl Runs {
    fn start<F>(&self, schedule: Schedule, job: fn() -> F) -> JoinHandle<Result<(), LockError>>
    where
        F: Future<Output = Result<(), &'static str>> + Send + 'static,
    {
        let runs = self.clone();
        tokio::spawn(schedule.run_result(move |due| {
            runs.0.lock().unwrap().push(due.duration_since(tick(0)).unwrap().as_secs() / 60);
            job()
        }))
    }

    fn all(&self) -> Vec<u64> {
        self.0.lock().unwrap().clone()
    }
}

async fn succeeds() -> Result<(), &'static str> {
    Ok(())
}

async fn status(lock: &Locker) -> JobStatus {
    lock.job("job").status().await.unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_schedule_skips_the_ticks_of_a_pause_which_are_neither_done_nor_missed() {
    let clock = Clock::start(1).await;
    let (seen, runs) = (Seen::default(), Runs::default());
    let (lock, _, store) = faulty_with(|builder| builder.add_observer(seen.clone()));
    let operator = Locker::builder(store).owner_name("operator").build().unwrap();
    runs.start(clock.schedule(&lock), succeeds);
    clock.until(15).await;
    assert!(operator.job("job").pause("wrong totals").await.unwrap().running.is_none());
    clock.until(35).await;
    let paused = status(&lock).await;
    let pause = paused.pause.unwrap();
    assert_eq!((pause.since, &*pause.by, &*pause.note), (tick(15), "operator", "wrong totals"));
    assert!(!paused.is_failing && paused.schedule.unwrap().next_due.is_none());
    assert!(operator.job("job").unpause().await.unwrap() && !operator.job("job").unpause().await.unwrap());
    assert_eq!(status(&lock).await.schedule.unwrap().next_due, Some(tick(40)));
    clock.until(45).await;
    assert_eq!((runs.all(), seen.count("outcome: Paused")), (vec![10, 40], 2));
}

#[tokio::test(start_paused = true)]
async fn the_first_skipped_tick_of_each_pause_is_logged() {
    let (log, _gathering) = logged();
    let clock = Clock::start(1).await;
    let (lock, ..) = faulty();
    Runs::default().start(clock.schedule(&lock), succeeds);
    for start in [15, 45] {
        clock.until(start).await;
        lock.job("job").pause("").await.unwrap();
        clock.until(start + 20).await;
        lock.job("job").unpause().await.unwrap();
    }
    let lines: Vec<_> = log.lines().into_iter().filter(|line| line.starts_with("INFO")).collect();
    let skips = |line: &String, time| line.contains(&format!("T{time}:00Z, because of a pause"));
    assert!(matches!(&lines[..], [first, second] if skips(first, "23:20") && skips(second, "23:50")), "{lines:?}");
}

#[tokio::test(start_paused = true)]
async fn only_a_call_of_once_runs_a_tick_after_its_pause() {
    let clock = Clock::start(1).await;
    let ((lock, ..), runs) = (faulty(), Runs::default());
    let first = runs.start(clock.schedule(&lock), succeeds);
    clock.until(15).await;
    first.abort();
    lock.job("job").pause("").await.unwrap();
    clock.until(21).await;
    assert_eq!(lock.once("job", tick(20)).run(async {}).await.unwrap(), Once::Paused);
    lock.job("job").unpause().await.unwrap();
    clock.until(22).await;
    runs.start(clock.schedule(&lock), succeeds);
    runs.start(clock.schedule(&lock).catch_up(), succeeds);
    runs.start(clock.schedule(&lock).since(tick(15)), succeeds);
    clock.until(23).await;
    assert_eq!(runs.all(), [10]);
    assert_eq!(lock.once("job", tick(20)).run(async {}).await.unwrap(), Once::Ran(()));
}

#[tokio::test(start_paused = true)]
async fn a_pause_names_the_run_in_progress_and_ends_its_retries() {
    let clock = Clock::start(1).await;
    let (store, runs) = (MemoryLock::new(), Runs::default());
    let lock = Locker::builder(store.clone()).owner_name("web-1").build().unwrap();
    runs.start(clock.schedule(&lock).retries(5), || async {
        sleep(2 * MINUTE).await;
        Err("no database")
    });
    clock.until(11).await;
    let outcome = other(&store).job("job").pause("").await.unwrap();
    assert_eq!(outcome.running.unwrap().owner.name(), "web-1");
    assert!(!outcome.is_told_to_stop);
    clock.until(30).await;
    assert_eq!(runs.all(), [10]);
}

#[tokio::test(start_paused = true)]
async fn a_stopped_run_has_failed_and_no_instance_restarts_it() {
    let clock = Clock::start(1).await;
    let ((lock, _, store), runs) = (faulty(), Runs::default());
    for _ in 0..2 {
        runs.start(clock.schedule(&other(&store)), pending);
    }
    clock.until(15).await;
    assert!(lock.job("job").stop("").await.unwrap().is_told_to_stop);
    lock.job("job").unpause().await.unwrap();
    clock.until(17).await;
    runs.start(clock.schedule(&other(&store)), pending);
    clock.until(19).await;
    let stopped = status(&lock).await;
    assert!(stopped.is_failing && stopped.last_failure.unwrap().cause == FailureCause::Interrupted);
    assert_eq!(runs.all(), [10]);
    clock.until(21).await;
    assert_eq!(runs.all(), [10, 20]);
}

#[tokio::test(start_paused = true)]
async fn stopping_the_repeat_of_an_old_tick_hides_no_missed_tick() {
    let clock = Clock::start(1).await;
    let ((lock, _, store), runs) = (faulty(), Runs::default());
    let scheduler = runs.start(clock.schedule(&lock), succeeds);
    clock.until(25).await;
    scheduler.abort();
    clock.until(55).await;
    let repeat = other(&store).once("job", tick(0));
    let (repeated, _) = join!(repeat.run(pending::<()>()), async {
        clock.until(56).await;
        assert!(lock.job("job").stop("").await.unwrap().is_told_to_stop);
    });
    assert!(repeated.is_err() && lock.job("job").unpause().await.unwrap());
    assert_eq!(status(&lock).await.schedule.unwrap().next_due, Some(tick(30)));
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_starts_during_a_long_run_keeps_the_order_of_ticks() {
    let clock = Clock::start(1).await;
    let (store, runs) = (MemoryLock::new(), Runs::default());
    runs.start(clock.schedule(&other(&store)), || async {
        sleep(26 * MINUTE).await;
        Ok(())
    });
    clock.until(32).await;
    runs.start(clock.schedule(&other(&store)), succeeds);
    clock.until(37).await;
    assert_eq!(runs.all(), [10, 20, 30]);
}

#[tokio::test(start_paused = true)]
async fn a_stop_leaves_a_parked_ticket() {
    let (lock, ..) = faulty();
    _ = lock.once("job", tick(0)).run(async {}).await.unwrap();
    let ticket = Ticket::new(60 * MINUTE).unwrap();
    lock.acquire("job").await.unwrap().park(&ticket, "deploy").await.unwrap();
    let outcome = lock.job("job").stop("").await.unwrap();
    assert!(outcome.running.is_none() && !outcome.is_told_to_stop && !lock.inspect("job").await.unwrap().is_free());
}

#[tokio::test(start_paused = true)]
async fn a_call_that_gives_up_waiting_in_a_pause_reports_the_pause() {
    let (lock, _, store) = faulty();
    lock.job("job").pause_new("").await.unwrap();
    let _reader = other(&store).acquire("job").await.unwrap();
    assert_eq!(lock.once("job", tick(0)).no_wait().run(async {}).await.unwrap(), Once::Paused);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_job_is_paused_only_on_request_and_a_paused_one_is_not_forgotten() {
    let (lock, ..) = faulty();
    let job = lock.job("job");
    for error in [job.pause("").await.unwrap_err(), job.stop("").await.unwrap_err()] {
        assert!(error.to_string().contains("the store has no such job"), "{error}");
    }
    assert!(job.status().await.unwrap().is_none());
    job.pause_new("not before May").await.unwrap();
    assert_eq!(lock.job_statuses("").await.unwrap().len(), 1);
    assert_eq!(lock.once("job", tick(0)).at_most_once().run(async {}).await.unwrap(), Once::Paused);
    assert!(job.forget_all().await.unwrap_err().to_string().contains("unpause it"));
    job.unpause().await.unwrap();
    assert_eq!(lock.once("job", tick(0)).at_most_once().run(async {}).await.unwrap(), Once::Ran(()));
    assert!(job.forget_all().await.unwrap() && job.status().await.unwrap().is_none());
}

/// Reads of values take one second, and so count the round trips.
#[tokio::test(start_paused = true)]
async fn the_pause_costs_a_run_no_round_trip() {
    let (lock, faults, _) = faulty();
    _ = lock.once("job", tick(0)).run(async {}).await.unwrap();
    faults.always(Op::Value, Fault::DelayReply(Duration::from_secs(1)));
    let start = Instant::now();
    let began = lock.once("job", tick(10)).run_result(async { Ok::<_, LockError>(start.elapsed().as_secs()) }).await;
    assert_eq!(began.unwrap(), Once::Ran(3));
}

#[tokio::test(start_paused = true)]
async fn a_pause_makes_no_job_irregular() {
    let clock = Clock::start(1).await;
    let (lock, ..) = faulty();
    let call_until = async |hours: Range<u32>| {
        for hour in hours {
            clock.until(60 * hour).await;
            _ = lock.once("job", tick(60 * hour)).run(async {}).await.unwrap();
        }
    };
    let pauses = async {
        for first in [3, 13, 23] {
            clock.until(60 * first + 30).await;
            lock.job("job").pause("").await.unwrap();
            sleep(5 * 60 * MINUTE).await;
            lock.job("job").unpause().await.unwrap();
        }
    };
    join!(call_until(0..30), pauses);
    assert_eq!(status(&lock).await.usual_gap, Some(60 * MINUTE));
}
