//! Bodies that run under a lock: cancellation, nested locks, and the default locker.

use std::{
    assert_matches,
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tasklock::{
    LockError, Locker, LossReason, MemoryLock, OnLost, Renew, Wait, blocking, current, default_locker, inspect::Stats,
    install_default, scope, testing,
};
use tasklock_tests::{child::in_own_process, faulty, is_lost, other};
use tokio::{runtime::Runtime, time::timeout};

#[derive(Debug)]
enum AppError {
    Lock(LockError),
    Other(&'static str),
}

impl From<LockError> for AppError {
    fn from(error: LockError) -> Self {
        AppError::Lock(error)
    }
}

#[tokio::test]
async fn values_and_errors() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    assert_eq!(lock.synchronized("job", async { 7 }).await.unwrap(), 7);
    let nested: Result<Result<u8, &str>, LockError> = lock.synchronized("job", async { Err("no") }).await;
    assert_eq!(nested.unwrap(), Err("no"));
    let flat = async |key, result| -> Result<u8, AppError> { lock.synchronized(key, async { result }).await? };
    assert_matches!(flat("job", Err(AppError::Other("no"))).await, Err(AppError::Other("no")));
    assert_matches!(flat("", Ok(1)).await, Err(AppError::Lock(LockError::InvalidKey(_))));
    let token = lock.synchronized_with("job", |lease| async move { lease.fencing_token() }).await.unwrap();
    let later = lock.acquire("job").await.unwrap().fencing_token();
    assert!(later > token);
}

#[tokio::test(start_paused = true)]
async fn a_try_runs_the_body_only_if_the_lock_is_free() {
    let (lock, _, store) = faulty();
    let free = lock.try_synchronized("job", async { 7 }).await.unwrap();
    assert_eq!(free, Some(7));
    let _held = other(&store).acquire("job").await.unwrap();
    let ran = AtomicBool::new(false);
    let body = |_| async { ran.store(true, Ordering::SeqCst) };
    assert_eq!(lock.key("job").try_synchronized_with(body).await.unwrap(), None);
    assert!(!ran.load(Ordering::SeqCst));
}

/// The body is dropped before another process gets the lock.
#[tokio::test(start_paused = true)]
async fn a_lost_lease_cancels_the_body() {
    let (lock, _, store) = faulty();
    let dropped = Arc::new(AtomicBool::new(false));
    let on_drop = DropFlag(dropped.clone());
    let body = lock.key("job").renew(Renew::Off).ttl(Duration::from_secs(1)).synchronized(async move {
        let _on_drop = on_drop;
        pending::<()>().await
    });
    let next = async {
        while lock.stats().held == 0 {
            tokio::task::yield_now().await;
        }
        let guard = other(&store).acquire("job").await.unwrap();
        assert!(dropped.load(Ordering::SeqCst), "the next holder got the lock before the body was dropped");
        guard
    };
    let (outcome, _guard) = tokio::join!(body, next);
    assert!(is_lost(&outcome, LossReason::Expired), "{outcome:?}");
}

struct DropFlag(Arc<AtomicBool>);

impl Drop for DropFlag {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_can_finish_after_a_loss() {
    let (lock, _, _) = faulty();
    let short = lock.key("job").renew(Renew::Off).ttl(Duration::from_secs(1)).on_lost(OnLost::Finish);
    let body = |lease: tasklock::Lease| async move {
        tokio::time::sleep(Duration::from_secs(5)).await;
        lease.is_held()
    };
    assert!(!short.synchronized_with(body).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_body_whose_lock_was_broken_before_its_end_is_not_a_success() {
    let (lock, _, store) = faulty();
    let outcome = lock
        .synchronized("job", async {
            assert!(other(&store).break_lock("job").await.unwrap());
        })
        .await;
    assert!(is_lost(&outcome, LossReason::Revoked), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn current_returns_the_lease_of_the_innermost_body() {
    let (lock, _, _) = faulty();
    assert!(current().is_none());
    lock.synchronized("outer", async {
        assert_eq!(current().unwrap().key().name(), "outer");
        lock.synchronized("inner", async { assert_eq!(current().unwrap().key().name(), "inner") }).await.unwrap();
        assert_eq!(current().unwrap().key().name(), "outer");
        tokio::spawn(async { assert!(current().is_none()) }).await.unwrap();
    })
    .await
    .unwrap();
    assert!(current().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_task_that_waits_for_its_own_lock_gets_an_error() {
    let (lock, _, store) = faulty();
    lock.synchronized("a", async {
        lock.synchronized("b", async {
            let error = lock.acquire("a").await.unwrap_err();
            assert_matches!(&error, LockError::WouldDeadlock { key, .. } if key.name() == "a");
            assert!(lock.synchronized("b", async {}).await.is_err());
            // A try never waits, so it is no deadlock. Another locker may use another store.
            assert!(lock.acquire_if_free("a").await.unwrap().is_none());
            let elsewhere = other(&MemoryLock::new());
            drop(elsewhere.acquire("a").await.unwrap());
            // Another task may wait for the lock.
            let waiter = tokio::spawn({
                let lock = lock.clone();
                async move { lock.key("a").wait(Duration::from_secs(1)).acquire().await.map(drop) }
            });
            assert!(waiter.await.unwrap().unwrap_err().is_contended());
        })
        .await
        .unwrap();
    })
    .await
    .unwrap();
    // This is no certain deadlock: without renewal, the lease expires.
    let short = lock.key("c").renew(Renew::Off).ttl(Duration::from_secs(1)).on_lost(OnLost::Finish);
    let again = short.synchronized(async { lock.acquire("c").await.is_ok() });
    assert!(timeout(Duration::from_secs(5), again).await.unwrap().unwrap());
    testing::until_quiet(&lock).await;
    assert!(store.is_empty() && lock.stats() == Stats::default());
}

#[tokio::test]
async fn scopes() {
    let (a, b) = (other(&MemoryLock::named("scope-a")), other(&MemoryLock::named("scope-b")));
    let _in_b = b.acquire("job").await.unwrap();
    scope(a, async {
        drop(default_locker().unwrap().acquire("job").await.unwrap());
        let inner = scope(b, async { default_locker().unwrap().acquire_if_free("job").await.unwrap().is_none() }).await;
        assert!(inner);
        assert!(default_locker().unwrap().acquire_if_free("job").await.unwrap().is_some());
    })
    .await;
}

#[test]
fn the_default_is_installed_once() {
    let body = async {
        assert_matches!(default_locker(), Err(LockError::NoLocker));
        install_default(other(&MemoryLock::new())).unwrap();
        assert!(default_locker().is_ok());
        let again = install_default(other(&MemoryLock::new()));
        assert_matches!(again, Err(LockError::DefaultInstalled));
    };
    in_own_process(|_| {}, || Runtime::new().unwrap().block_on(body));
}

#[test]
fn blocking_threads_exclude_each_other() {
    let lock = blocking::connect("memory:?ttl=5s").unwrap();
    let counter = std::sync::Mutex::new(0_u32);
    std::thread::scope(|threads| {
        for _ in 0..4 {
            threads.spawn(|| {
                for _ in 0..50 {
                    let seen = lock.synchronized("job", || {
                        assert!(current().is_some());
                        let mut counter = counter.try_lock().expect("alone");
                        *counter += 1;
                        *counter
                    });
                    assert!(seen.unwrap() <= 200);
                }
            });
        }
    });
    assert_eq!(*counter.lock().unwrap(), 200);
    let guard = lock.acquire("job").unwrap();
    assert!(lock.acquire_if_free("job").unwrap().is_none());
    let error = lock.key("job").wait(Duration::from_millis(10)).acquire().unwrap_err();
    assert!(error.is_contended());
    let skipped = lock.key("job").try_synchronized_with(|_| ()).unwrap();
    assert!(skipped.is_none());
    // A guard keeps the locker's runtime thread alive.
    drop(lock);
    assert!(guard.is_held());
    assert_eq!(guard.release().unwrap(), tasklock::locks::ReleaseOutcome::Released);
}

/// The locker's runtime thread ends only after it has released the dropped guard.
#[test]
fn blocking_guards_dropped_last_are_released() {
    let store = MemoryLock::new();
    let slow = blocking::Locker::start(async {
        let (backend, faults) = testing::Faulty::new(store.clone());
        faults.always(testing::Op::Release, testing::Fault::DelayRequest(Duration::from_millis(50)));
        Locker::new(backend)
    });
    let slow = slow.unwrap();
    let guard = slow.acquire("job").unwrap();
    drop(slow);
    drop(guard);
    let patient = blocking::Locker::start(async { Locker::new(store.clone()) }).unwrap();
    let waited = patient.key("job").wait(Duration::from_secs(10)).acquire();
    assert!(waited.is_ok(), "the lock was not released: {waited:?}");
}

#[test]
fn blocking_view_of_a_locker() {
    let runtime = Runtime::new().unwrap();
    let lock = runtime.block_on(async { other(&MemoryLock::new()) });
    let view = lock.blocking();
    let error = view.synchronized("job", || view.acquire("job").unwrap_err()).unwrap();
    assert_matches!(error, LockError::WouldDeadlock { .. });
    drop(view.acquire("job").unwrap());
    assert_eq!(view.shutdown().unwrap().lost, 0);
    assert_matches!(view.acquire("job"), Err(LockError::ShutDown));
    drop(runtime);
    assert_matches!(view.acquire("job"), Err(LockError::ShutDown));
}

#[tokio::test]
async fn futures_and_guards_are_send() {
    fn sendable<T: Send + 'static>(value: T) -> T {
        value
    }
    fn shareable<T: Send + Sync + 'static + Clone>(_: &T) {}
    let lock = other(&MemoryLock::new());
    shareable(&lock);
    let guard = sendable(lock.acquire("job").await.unwrap());
    shareable(guard.lease());
    let lock = sendable(lock.key("other").wait(Wait::Try));
    shareable(&lock);
    tokio::spawn(async move {
        let n = lock.synchronized(async { 7 }).await.unwrap();
        guard.release().await.unwrap();
        n
    })
    .await
    .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_body_is_dropped_under_its_lock() {
    struct Cleanup<'a>(&'a std::cell::Cell<bool>);
    impl Drop for Cleanup<'_> {
        fn drop(&mut self) {
            self.0.set(tasklock::current().is_some_and(|lease| lease.is_held()));
        }
    }
    let (lock, ..) = faulty();
    let was_held = std::cell::Cell::new(false);
    let call = lock.synchronized("job", async {
        let _cleanup = Cleanup(&was_held);
        std::future::pending::<()>().await;
    });
    assert!(tokio::time::timeout(Duration::from_secs(1), call).await.is_err());
    assert!(was_held.get());
}
