//! The history of jobs.

use std::{
    future::pending,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tasklock::{
    LockError, Locker,
    locks::{FailureCause, JobStatus, Once},
    testing::{Fault, Op},
};
use tasklock_tests::{Seen, faulty, faulty_with, logged, other};
use tokio::{task::JoinSet, time::sleep};

fn tick(number: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_735_689_600 + 60 * number)
}

async fn runs(lock: &Locker, job: &str, number: u64) -> bool {
    lock.once(job, tick(number)).run(async {}).await.unwrap() == Once::Ran(())
}

async fn status(lock: &Locker) -> JobStatus {
    lock.job("report").status().await.unwrap().unwrap()
}

async fn names(lock: &Locker, begins_with: &str) -> Vec<String> {
    lock.jobs(begins_with).await.unwrap().iter().map(|(key, _)| key.name().to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn the_last_run_is_described() {
    let (lock, _, store) = faulty_with(|builder| builder.owner_name("web-3"));
    let last = async || other(&store).job("report").last_run().await.unwrap();
    assert_eq!(last().await, None);
    let before = SystemTime::now() - Duration::from_millis(1);
    _ = lock.once("report", tick(2)).run(async { sleep(Duration::from_secs(7)).await }).await.unwrap();
    let run = last().await.unwrap();
    assert_eq!((run.tick, run.took, run.failed), (tick(2), Some(Duration::from_secs(7)), false));
    assert!(run.ended.unwrap() >= before && run.owner.as_ref().unwrap().name() == "web-3", "{run:?}");

    let fails = || async { Err::<(), _>(LockError::NoLocker) };
    assert!(runs(&lock, "report", 1).await, "an earlier tick runs late");
    assert!(lock.once("report", tick(3)).run_result(fails()).await.is_err());
    assert_eq!(last().await, Some(run));
    assert!(lock.once("report", tick(3)).at_most_once().run_result(fails()).await.is_err());
    assert!(last().await.is_some_and(|run| run.tick == tick(3) && run.failed));
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_failure_is_seen_and_counted() {
    let (lock, _, store) = faulty_with(|builder| builder.owner_name("web-3"));
    let (job, reader) = (lock.once("report", tick(1)), other(&store));
    let expect = async |cause, in_a_row| {
        let status = status(&reader).await;
        let failure = status.last_failure.as_ref().unwrap();
        assert_eq!((failure.cause, failure.in_a_row, failure.start.tick), (cause, in_a_row, tick(1)));
        assert_eq!(failure.ended.is_none(), cause == FailureCause::Interrupted);
        assert!(status.is_failing && status.running.is_none() && failure.start.owner.name() == "web-3", "{status:?}");
    };
    assert_eq!(lock.job("report").status().await.unwrap(), None);
    let secret = || LockError::from(tasklock::errors::InvalidOption::new("secret", "secret", "secret"));
    assert!(job.run_result(async { Err::<(), _>(secret()) }).await.is_err());
    expect(FailureCause::Error, 1).await;
    assert!(!format!("{:?}", status(&reader).await).contains("secret"));
    assert_eq!((reader.job_statuses("").await.unwrap().len(), names(&reader, "").await.len()), (1, 0));

    let own = job.clone();
    assert!(tokio::spawn(async move { own.run(async { panic!("a bug") }).await }).await.unwrap_err().is_panic());
    expect(FailureCause::Panic, 2).await;
    assert!(job.clone().max_hold(Duration::from_secs(1)).run(pending::<()>()).await.is_err());
    expect(FailureCause::MaxHold, 3).await;

    let own = job.clone();
    let hangs = tokio::spawn(async move { own.run(pending::<()>()).await });
    // After three failures, the run pauses for 4 s.
    sleep(Duration::from_secs(5)).await;
    assert_eq!(status(&reader).await.running.unwrap().tick, tick(1));
    hangs.abort();
    sleep(Duration::from_secs(1)).await;
    expect(FailureCause::Interrupted, 4).await;

    assert!(runs(&lock, "report", 1).await);
    let after = status(&reader).await;
    assert!(!after.is_failing && after.last_failure.unwrap().in_a_row == 4);
    assert!(lock.once("report", tick(2)).run_result(async { Err::<(), _>(secret()) }).await.is_err());
    assert_eq!(status(&reader).await.last_failure.unwrap().in_a_row, 1);
    assert!(lock.job("report").forget_all().await.unwrap());
    assert_eq!(lock.job("report").status().await.unwrap(), None);
}

/// Counts the warnings about one of the first ticks. Without the feature `cron`, a message has the tick as Unix time.
fn warnings(log: &Seen, number: u64, text: &str) -> usize {
    let seconds = tick(number).duration_since(UNIX_EPOCH).unwrap().as_secs();
    let forms = [format!("2025-01-01T00:{number:02}:00Z"), format!("{seconds} (Unix time)")];
    forms.iter().map(|time| log.count(&format!("the tick {time} {text}"))).sum()
}

#[tokio::test(start_paused = true)]
async fn a_tick_that_256_later_ones_have_overtaken_causes_a_warning() {
    let ((lock, ..), (log, _gathering)) = (faulty(), logged());
    for number in 1..=256 {
        assert!(runs(&lock, "report", number).await);
    }
    assert!(!runs(&lock, "report", 1).await && log.count("WARN") == 0);
    assert!(!runs(&lock, "report", 0).await);
    assert_eq!(warnings(&log, 0, "counts as done, although it may never have run"), 1);
}

/// All these ticks lie in the future, as they do for a host whose clock is behind.
#[tokio::test(start_paused = true)]
async fn with_at_most_once_a_tick_before_the_record_is_an_error_and_evicts_nothing() {
    let (lock, ..) = faulty();
    let first = std::time::SystemTime::now() + Duration::from_secs(3600);
    let call = async |minute: u64| {
        lock.once("report", first + Duration::from_secs(60 * minute)).at_most_once().run(async {}).await
    };
    for minute in 0..=270 {
        assert_eq!(call(minute).await.unwrap(), tasklock::locks::Once::Ran(()));
    }
    for minute in 3..=11 {
        let error = call(minute).await.unwrap_err();
        assert!(error.to_string().contains("earlier than all 256 ticks"), "{error}");
    }
    assert_eq!(call(270).await.unwrap(), tasklock::locks::Once::Done);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_waits_for_an_earlier_tick_is_overdue() {
    let ((lock, _, store), (log, _gathering)) = (faulty(), logged());
    let earlier = other(&store).once("report", tick(1));
    tokio::spawn(async move { earlier.run(sleep(Duration::from_secs(20))).await });
    sleep(Duration::from_secs(1)).await;
    assert!(runs(&lock, "report", 2).await);
    assert_eq!(warnings(&log, 2, "is overdue"), 1);
}

#[tokio::test]
async fn a_tick_is_done_even_without_its_details() {
    let ((lock, faults, _), (log, _gathering)) = (faulty(), logged());
    assert!(runs(&lock, "report", 1).await);
    faults.skip(Op::Change, 2);
    faults.next(Op::Change, Fault::Fatal);
    assert!(runs(&lock, "report", 2).await && !runs(&lock, "report", 2).await);
    assert_eq!(status(&lock).await.last_failure, None);
    let run = lock.job("report").last_run().await.unwrap().unwrap();
    assert_eq!((run.tick, run.owner, run.took), (tick(2), None, None));
    assert_eq!(log.count("could not record the end of this run"), 1);
}

#[tokio::test]
async fn one_tick_is_forgotten() {
    let (lock, ..) = faulty();
    for number in 1..=3 {
        assert!(runs(&lock, "report", number).await);
    }
    let job = lock.job("report");
    assert!(job.forget(tick(3)).await.unwrap() && !job.forget(tick(3)).await.unwrap());
    assert_eq!(job.last_run().await.unwrap().unwrap().tick, tick(2));
    assert!(!runs(&lock, "report", 2).await && runs(&lock, "report", 3).await);
    assert!(job.forget_all().await.unwrap() && !job.forget_all().await.unwrap());
    assert_eq!(names(&lock, "").await, [""; 0]);
    assert!(runs(&lock, "report", 2).await);
    assert_eq!(names(&lock, "").await, ["report"]);
}

/// The names need more than one level of pages, and several processes add them at a time.
#[tokio::test(start_paused = true)]
async fn all_jobs_are_listed() {
    let (lock, faults, store) = faulty();
    faults.always(Op::Change, Fault::DelayRequest(Duration::from_millis(1)));
    let all: Vec<_> = (0..400).map(|number| format!("{number:03}{}", "é".repeat(254))).collect();
    let mut calls = JoinSet::new();
    for name in all.clone() {
        let lock = lock.clone();
        calls.spawn(async move { assert!(runs(&lock, &name, 1).await) });
    }
    calls.join_all().await;
    assert!(names(&lock, "").await == all);
    assert!(names(&lock, "39").await == all[390..]);
    for name in &all[..300] {
        assert!(lock.job(name).forget_all().await.unwrap());
    }
    assert!(names(&lock, "").await == all[300..]);
    let with_another_prefix = Locker::builder(store).prefix("other").build().unwrap();
    assert_eq!(names(&with_another_prefix, "").await, [""; 0]);
}

/// The index has 16 pages at first. If each write added one name, only one task would win each race for a page.
#[tokio::test(start_paused = true)]
async fn the_requests_of_a_first_run_do_not_grow_with_the_number_of_new_jobs() {
    let (lock, faults, _) = faulty_with(|builder| builder.max_in_flight(2000));
    // Each request for a value takes 1 ms of paused time, so a task can count its own.
    for op in [Op::Value, Op::Change] {
        faults.always(op, Fault::DelayRequest(Duration::from_millis(1)));
    }
    let requests = async |lock: Locker, number| {
        let start = tokio::time::Instant::now();
        assert!(runs(&lock, &format!("tenant-{number}"), 1).await);
        start.elapsed().as_millis()
    };
    let alone = requests(lock.clone(), 0).await;
    let crowd: JoinSet<_> = (1..=2000).map(|number| requests(lock.clone(), number)).collect();
    let each = crowd.join_all().await.iter().sum::<u128>() / 2000;
    assert!(each <= alone + 2, "{each} requests for each job, and {alone} for a job that is alone");
    assert_eq!(names(&lock, "").await.len(), 2001);
}

#[tokio::test(start_paused = true)]
async fn the_name_of_a_holder_controls_no_terminal() {
    let ((lock, _, store), (log, _gathering)) = (faulty_with(|builder| builder.owner_name("a\x1b[2J\nb")), logged());
    let _guard = lock.acquire("job").await.unwrap();
    let error = other(&store).key("job").wait(Duration::from_secs(40)).acquire().await.unwrap_err();
    assert!(error.to_string().contains(r"held by a\u001b[2J\nb for"), "{error}");
    assert_eq!(error.holder().unwrap().owner.name(), "a\x1b[2J\nb");
    assert!(log.count("still waiting") > 0 && log.count("\x1b") == 0, "{:?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn the_age_of_a_new_holder_is_not_shown_as_zero() {
    let (lock, _, store) = faulty();
    let _guard = lock.acquire("job").await.unwrap();
    let error = other(&store).key("job").wait(Duration::ZERO).acquire().await.unwrap_err();
    assert!(error.to_string().contains(" for less than 1ms, "), "{error}");
}

async fn fails(lock: &Locker, tick: SystemTime) {
    let job = lock.once("report", tick).no_wait();
    job.run_result(async { Err::<(), _>(LockError::NoLocker) }).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn the_repeat_of_an_earlier_tick_hides_no_later_failure() {
    let (lock, ..) = faulty();
    let failed_tick =
        async || Some(status(&lock).await).filter(|it| it.is_failing)?.last_failure.map(|it| it.start.tick);
    assert!(runs(&lock, "report", 0).await);
    for number in [1, 2, 1] {
        fails(&lock, tick(number)).await;
    }
    assert_eq!(failed_tick().await, Some(tick(2)));
    assert!(runs(&lock, "report", 1).await);
    assert_eq!(failed_tick().await, Some(tick(2)));
    assert!(runs(&lock, "report", 2).await);
    assert_eq!(failed_tick().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_success_ends_the_failure_of_a_tick_that_is_days_ahead() {
    let (lock, ..) = faulty();
    fails(&lock, SystemTime::now() + Duration::from_hours(48)).await;
    assert!(runs(&lock, "report", 1).await && !status(&lock).await.is_failing);
}

#[tokio::test(start_paused = true)]
async fn the_status_has_the_last_ten_runs() {
    let (lock, _, store) = faulty_with(|builder| builder.owner_name("web-1"));
    for number in 0..9 {
        assert!(runs(&lock, "report", number).await);
    }
    fails(&lock, tick(9)).await;
    let dropped = lock.once("report", tick(10));
    tokio::time::timeout(Duration::from_secs(5), dropped.run(pending::<()>())).await.unwrap_err();
    let during = lock.once("report", tick(11)).run_result(async { other(&store).job("report").status().await }).await;
    let Ok(Once::Ran(Some(JobStatus { runs, .. }))) = during else { panic!("{during:?}") };
    assert_eq!(runs.iter().map(|run| run.tick).collect::<Vec<_>>(), (2..=11).map(tick).collect::<Vec<_>>());
    let outcomes: Vec<_> = runs[6..].iter().map(|run| (run.outcome, run.took.is_some())).collect();
    let failed = |cause| Some(Err(cause));
    let expected = [
        (Some(Ok(())), true),
        (failed(FailureCause::Error), true),
        (failed(FailureCause::Interrupted), false),
        (None, false),
    ];
    assert_eq!(outcomes, expected);
    assert!(runs.iter().all(|run| run.owner_name == "web-1"));
}
