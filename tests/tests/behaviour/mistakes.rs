//! An error or the log names code that runs, but excludes nothing or hangs.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tasklock::{LockError, testing::Op};
use tasklock_tests::{faulty, logged};
use tokio::{
    spawn,
    task::{spawn_blocking, yield_now},
    time::sleep,
};

const MINUTE: Duration = Duration::from_secs(60);
const ENDS_AT_ONCE: &str = "keeps finishing immediately";

#[tokio::test(start_paused = true)]
async fn work_that_only_spawns_gets_one_warning_for_each_locker() {
    let (log, _gathering) = logged();
    let spawn = || async { drop(tokio::spawn(sleep(MINUTE))) };
    faulty().0.leader("job").until(sleep(MINUTE)).run(|_| spawn()).await.unwrap();
    assert_eq!(log.count(ENDS_AT_ONCE), 1);
    faulty().0.shards("job", 4).until(sleep(MINUTE)).run(|_| spawn()).await.unwrap();
    assert_eq!(log.count(ENDS_AT_ONCE), 2);
}

#[tokio::test(start_paused = true)]
async fn work_that_sometimes_waits_or_that_fails_gets_no_such_warning() {
    let (log, _gathering) = logged();
    let (lock, ..) = faulty();
    let mut terms = 0;
    let work = |_| {
        terms += 1;
        let waits = terms % 3 == 0;
        async move {
            if waits {
                yield_now().await;
            }
        }
    };
    lock.leader("job").until(sleep(MINUTE)).run(work).await.unwrap();
    lock.shards("outbox", 4).until(sleep(MINUTE)).run_result(async |_| Err("no database")).await.unwrap();
    assert!(terms > 6 && log.count(ENDS_AT_ONCE) == 0, "{:?}", log.lines());
}

#[tokio::test]
async fn a_shared_time_is_a_tick_even_if_it_is_recent() {
    let (lock, ..) = faulty();
    let whole = UNIX_EPOCH + Duration::from_millis(UNIX_EPOCH.elapsed().unwrap().as_millis() as u64);
    for sound in [lock.once("job", whole), lock.once("job", MINUTE), lock.once("job", SystemTime::now() - MINUTE)] {
        _ = sound.run(async {}).await.unwrap();
    }
    let shared = SystemTime::now() + Duration::from_micros(2_500);
    sleep(Duration::from_micros(2_600)).await;
    _ = lock.once("woken", shared).run(async {}).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_long_wait_names_the_token_of_a_holder_in_this_process() {
    let (log, _gathering) = logged();
    let (lock, ..) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    lock.key("job").wait(Duration::from_secs(40)).acquire().await.unwrap_err();
    assert_eq!(log.count(&format!("holder_token={}", guard.fencing_token())), 1, "{:?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_long_wait_says_that_its_own_task_has_the_guard() {
    let (log, _gathering) = logged();
    let (lock, ..) = faulty();
    let wait = |key| lock.key(key).wait(Duration::from_secs(40));
    let (first, second, third) = (wait("in a task"), wait("outside of tasks"), wait("outside of tasks"));
    let twice = async |key: tasklock::locks::KeyLock| {
        let _guard = key.clone().acquire().await.unwrap();
        key.acquire().await.unwrap_err();
    };
    tokio::spawn(twice(first)).await.unwrap();
    twice(second).await;
    assert_eq!((log.count("still waiting"), log.count("the same task has acquired")), (2, 2), "{:?}", log.lines());

    let _guard = third.clone().acquire().await.unwrap();
    tokio::spawn(async move { third.acquire().await.unwrap_err() }).await.unwrap();
    assert_eq!((log.count("still waiting"), log.count("the same task has acquired")), (3, 2), "{:?}", log.lines());
}

#[tokio::test]
async fn a_spawned_task_is_no_body() {
    let (lock, faults, _) = faulty();
    let task = || spawn(async {});
    let results: [Result<(), LockError>; _] = [
        lock.synchronized("job", spawn_blocking(|| 7)).await.map(drop),
        lock.try_synchronized("job", task()).await.map(drop),
        lock.synchronized_detached("job", task()).await.map(drop),
        lock.try_synchronized_detached("job", task()).await.map(drop),
        lock.key("job").synchronized(task()).await.map(drop),
        lock.all(["a", "b"]).try_synchronized(task()).await.map(drop),
        lock.any(["a", "b"]).synchronized_detached(task()).await.map(drop),
        lock.reentrant("job", "owner").try_synchronized_detached(task()).await.map(drop),
    ];
    for result in results {
        let error = result.unwrap_err();
        let advice = ["already runs without the lock", "async { spawn_blocking(work).await }"];
        assert!(!error.is_retryable() && advice.iter().all(|part| error.to_string().contains(part)), "{error}");
    }
    assert_eq!(faults.count(Op::TryAcquire), 0);
}

#[tokio::test]
async fn a_body_may_spawn_a_task() {
    let (lock, ..) = faulty();
    lock.synchronized("job", async { spawn(async {}).await }).await.unwrap().unwrap();
    lock.synchronized_with("job", |_| spawn_blocking(|| ())).await.unwrap().unwrap();
    lock.key("job").synchronized_detached_with(|_| spawn(async {})).await.unwrap().unwrap();
    // The name of this body's type contains that of the handle.
    lock.synchronized("job", std::future::ready(spawn(async {}))).await.unwrap().await.unwrap();
}
