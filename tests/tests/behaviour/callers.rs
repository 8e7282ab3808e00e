//! Each entry point that takes a future or a closure can be spawned, with bodies as people write them.
//!
//! To prove that a task is `Send`, rustc erases all lifetimes. If one of our futures keeps a value of the type `F::Output`, it must then
//! prove that `F` is a future for any lifetimes. That fails for a combinator whose closure takes a reference or a boxed error, with
//! "implementation of `FnOnce` is not general enough". So a private function can break callers, although no signature changes.
//!
//! Callbacks that we box at once, such as those of the tower layer, cannot have that fault. Neither can the blocking API.

use std::{
    borrow::Cow,
    error::Error,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use futures_util::{
    FutureExt as _, StreamExt as _, TryFutureExt as _,
    future::{join_all, try_join_all},
    stream,
};
use tasklock::{LockError, Locker, MemoryLock, Ticket, When, synchronized};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

type BoxError = Box<dyn Error + Send + Sync>;

static NAMES: [&str; 2] = ["a", "b"];

async fn consume(has_run: CancellationToken) -> Result<(), BoxError> {
    has_run.cancel();
    Ok(())
}

/// A body that is no async block. A function would hide its type.
macro_rules! combinators {
    ($has_run:ident, $names:expr) => {
        consume($has_run.clone())
            .unwrap_or_else(|error| panic!("{error}"))
            .then(move |()| stream::iter($names).for_each(|name| async move { assert!(!name.is_empty()) }))
            .then(|()| consume(CancellationToken::new()).map_err(|error| error.to_string()))
            .map(Result::unwrap)
    };
}

/// For entry points whose signature has `F::Output`. There, rustc needs an async block or a box around the combinators.
macro_rules! wrapped {
    ($has_run:ident, $names:expr) => {
        futures_util::future::join3(
            combinators!($has_run, $names).boxed(),
            join_all($names.iter().map(|name| async move { name.len() })),
            async move {
                combinators!($has_run, $names).await;
                consume($has_run).await
            },
        )
    };
}

/// Spawns each call with a new locker, and checks that it succeeds and has run its body. `$names` borrows from the task.
macro_rules! spawn_each {
    (|$lock:ident, $has_run:ident, $names:ident| $($call:expr;)+) => {$({
        let $lock = locker().await;
        let $has_run = CancellationToken::new();
        let seen = $has_run.clone();
        let task = tokio::spawn(async move {
            let owned = NAMES.map(String::from);
            let $names = &owned;
            _ = $names;
            $call.await.is_ok()
        });
        let has_succeeded = timeout(Duration::from_secs(3600), task).await.unwrap().unwrap();
        assert!(has_succeeded && seen.is_cancelled(), "{}", stringify!($call));
    })+};
}

async fn locker() -> Locker {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    lock.pool("pool").assign(NAMES).await.unwrap();
    lock
}

macro_rules! kinds {
    ($($test:ident: |$lock:ident| $kind:expr;)+) => {$(
        #[tokio::test(start_paused = true)]
        async fn $test() {
            spawn_each! { |$lock, has_run, names|
                $kind.synchronized(wrapped!(has_run, names));
                $kind.synchronized_with(|_| wrapped!(has_run, names));
                $kind.try_synchronized(wrapped!(has_run, names));
                $kind.try_synchronized_with(|_| wrapped!(has_run, names));
                $kind.synchronized_detached(wrapped!(has_run, &NAMES));
                $kind.synchronized_detached_with(|_| wrapped!(has_run, &NAMES));
                $kind.try_synchronized_detached(wrapped!(has_run, &NAMES));
                $kind.try_synchronized_detached_with(|_| wrapped!(has_run, &NAMES));
            }

            // A lock may be a field behind a reference, or a temporary value that ends before its future.
            let $lock = locker().await;
            let service = &($kind,);
            service.0.synchronized(async {}).await.unwrap();
            let calls = (0..2).map(|number| $kind.synchronized(async move { number }));
            assert_eq!(try_join_all(calls).await.unwrap(), [0, 1]);
            tokio::select! {
                biased;
                outcome = $kind.synchronized_with(async |_| ()) => outcome.unwrap(),
                _ = $kind.try_synchronized_detached(async {}) => {}
            }
        }
    )+};
}

kinds! {
    one_key: |lock| lock.key("job");
    semaphore: |lock| lock.semaphore("job", 2);
    all_keys: |lock| lock.all(["a", "b"]);
    any_key: |lock| lock.any(["a", "b"]);
    reentrant_key: |lock| lock.reentrant("job", "owner");
    pool: |lock| lock.pool("pool");
    pool_member: |lock| lock.pool("pool").member("a");
}

#[tokio::test]
async fn references_to_text_are_keys() {
    let lock = locker().await;
    let names: &[&str] = &NAMES;
    let tenant = Arc::<str>::from("a");
    let _guards = lock.all(names).acquire().await.unwrap();
    assert!(lock.acquire_if_free(&tenant).await.unwrap().is_none());
    assert!(lock.any(&[Cow::from("a")]).acquire_if_free().await.unwrap().is_none());
}

#[synchronized(key = "job")]
async fn locked(has_run: CancellationToken, names: &[String]) -> Result<(), LockError> {
    combinators!(has_run, names).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_locker_and_the_macro() {
    spawn_each! { |lock, has_run, names|
        lock.synchronized("job", wrapped!(has_run, names));
        lock.synchronized_with("job", |_| wrapped!(has_run, names));
        lock.try_synchronized("job", wrapped!(has_run, names));
        lock.synchronized_detached("job", wrapped!(has_run, &NAMES));
        lock.try_synchronized_detached("job", wrapped!(has_run, &NAMES));
        tasklock::scope(lock, locked(has_run, names));
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_leaders_and_shards() {
    let tick = UNIX_EPOCH + Duration::from_secs(60);
    spawn_each! { |lock, has_run, names|
        lock.once("job", tick).run(wrapped!(has_run, names).map(drop));
        lock.once("job", tick).run_result(combinators!(has_run, names).map(Ok::<(), BoxError>));
        lock.once("job", tick).retries(1).run_result(|| combinators!(has_run, names).map(Ok::<(), BoxError>));
        lock.leader("job").until(has_run.cancelled()).run(|_| combinators!(has_run, names));
        lock.shards("job", 1).until(has_run.cancelled()).run(|_| combinators!(has_run, &NAMES));
        lock.shards("job", 1).until(has_run.cancelled()).run_result(|_| combinators!(has_run, &NAMES).map(Ok::<(), BoxError>));
    }
}

#[cfg(feature = "cron")]
#[tokio::test(start_paused = true)]
async fn schedules() {
    let start = tokio::time::Instant::now();
    let clock = move || UNIX_EPOCH + Duration::from_secs(1_800_000_000) + start.elapsed();
    let schedule =
        move |lock: &Locker| lock.schedule("job", "* * * * *", "UTC").unwrap().with_clock(clock).on_event(|_| {});
    spawn_each! { |lock, has_run, names|
        schedule(&lock).until(has_run.cancelled()).run(|_| combinators!(has_run, names));
        schedule(&lock).until(has_run.cancelled()).run_result(|_| combinators!(has_run, names).map(Ok::<(), BoxError>));
    }
}

/// Creates each future, and drops it unpolled.
macro_rules! are_send {
    ($($future:expr),+ $(,)?) => {{
        fn is_send(_: impl Future + Send) {}
        $(is_send($future);)+
    }};
}

/// The other public futures take no body. The list of the public API does not show that they are `Send`.
#[tokio::test]
async fn all_other_futures_are_send() {
    let lock = locker().await;
    let time = Duration::from_secs(60);
    let ticket = Ticket::new(time).unwrap();
    are_send!(tasklock::connect(""), tasklock::connector(""), tasklock::from_env(), tasklock::connector_from_env());
    are_send!(lock.acquire("a"), lock.try_acquire("a"), lock.acquire_if_free("a"), lock.availability("a", time));
    are_send!(lock.inspect("a"), lock.inspect_all(NAMES), lock.break_lock("a"), lock.break_if_stale("a", time));
    are_send!(lock.jobs(""), lock.job_statuses(""), lock.findings(), lock.ping(), lock.sweep(), lock.shutdown());
    are_send!(lock.list("").next());

    macro_rules! acquisitions_are_send {
        ($($kind:expr),+) => { $(are_send!($kind.acquire(), $kind.try_acquire(), $kind.acquire_if_free());)+ };
    }
    let pool = lock.pool("pool");
    acquisitions_are_send!(
        lock.key("a"),
        lock.all(NAMES),
        lock.any(NAMES),
        lock.reentrant("a", "b"),
        pool,
        pool.member("a")
    );
    let rw = lock.rw("a");
    are_send!(rw.read(), rw.try_read(), rw.read_if_free(), rw.write(), rw.try_write(), rw.write_if_free());
    are_send!(pool.assign(NAMES), pool.extend(NAMES), pool.shrink(NAMES), pool.clear(), pool.members(), pool.health());
    are_send!(pool.len(), pool.is_empty(), pool.contains("a"), pool.inspect("a"), pool.inspect_all(NAMES));
    are_send!(pool.member("a").inspect(), pool.scan().next());
    let value = lock.value("a");
    are_send!(value.get(), value.set("", time), value.set_if(When::Absent, "", time), value.delete_if(When::Always));
    let job = lock.job("a");
    are_send!(job.status(), job.last_run(), job.forget(UNIX_EPOCH), job.forget_all());
    are_send!(job.pause(""), job.pause_new(""), job.stop(""), job.unpause());
    are_send!(lock.once("a", time).latest(), lock.once("a", time).forget(), lock.leader("a").step_down());
    let parked = lock.ticket("a", &ticket);
    are_send!(parked.renew(), parked.resume(), parked.release());

    let guard = lock.acquire("guard").await.unwrap();
    are_send!(guard.lost(), guard.ended(), guard.extend(time), guard.downgrade(), guard.set_value("", time));
    are_send!(guard.release(), lock.acquire("parked").await.unwrap().park(&ticket, ""));
    let guards = lock.all(NAMES).acquire().await.unwrap();
    are_send!(guards.lost(), guards.release(), pool.acquire().await.unwrap().release());
    let guard = lock.reentrant("reentrant", "owner").acquire().await.unwrap();
    are_send!(guard.extend(time), guard.set_value("", time), guard.release());
    are_send!(async { parked.resume().await?.park().await }, async { parked.resume().await?.release().await });
}
