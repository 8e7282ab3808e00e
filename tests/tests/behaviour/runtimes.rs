//! Calls from runtimes that end or have no timers, and from outside of a runtime. The locker uses its own runtime.

use std::{
    assert_matches,
    cell::RefCell,
    future::Future as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    time::Duration,
};

use tasklock::{
    Guard, Lease, Locker, MemoryLock,
    backend::{AsyncLock, BackendError, Claim, ReleaseReply, StepResult},
    testing::{Fault, Op, until_quiet},
};
use tasklock_tests::{ends_within, faulty, logged};
use tokio::{
    runtime::{Builder, Runtime},
    time::sleep,
};

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;

/// The locker uses the timers of its own runtime.
#[test]
fn awaited_in_a_runtime_without_timers() {
    let runtime = Runtime::new().unwrap();
    let (lock, _, _store) = runtime.block_on(async { faulty() });
    let bare = Builder::new_current_thread().build().unwrap();
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| bare.block_on(lock.acquire("job")).is_ok()));
    assert_matches!(outcome, Ok(true), "panicked");
}

/// The runtime of the caller ends during the call. The runtime of the locker completes the call.
#[test]
fn a_call_from_a_runtime_that_ends_is_completed() {
    for fault in [Fault::DelayReply(MS(200)), Fault::DelayRequest(MS(200))] {
        let runtime = Runtime::new().unwrap();
        let (lock, faults, store) = runtime.block_on(async { faulty() });
        faults.next(Op::TryAcquire, fault);
        let short = Runtime::new().unwrap();
        short.spawn({
            let lock = lock.clone();
            async move { lock.acquire("job").await.map(std::mem::forget) }
        });
        while faults.count(Op::TryAcquire) == 0 {
            std::thread::yield_now();
        }
        drop(short);
        runtime.block_on(until_quiet(&lock));
        assert!(store.is_empty(), "{fault:?}: the lock of a dropped call was not released: {store:?}");
    }
}

#[test]
fn a_release_from_a_runtime_that_ends_is_completed() {
    let runtime = Runtime::new().unwrap();
    let (lock, faults, store) = runtime.block_on(async { faulty() });
    faults.next(Op::Release, Fault::DelayRequest(MS(200)));
    let guard = runtime.block_on(lock.acquire("job")).unwrap();
    let short = Runtime::new().unwrap();
    short.spawn(async move { guard.release().await.map(drop) });
    while faults.count(Op::Release) == 0 {
        std::thread::yield_now();
    }
    drop(short);
    runtime.block_on(until_quiet(&lock));
    assert!(store.is_empty(), "never released: {store:?}");
}

/// The runtime of the locker ends during the release. The caller must neither hang nor panic.
#[test]
fn a_release_returns_when_the_runtime_of_the_locker_ends() {
    let runtime = Runtime::new().unwrap();
    let (lock, faults, _store) = runtime.block_on(async { faulty() });
    faults.always(Op::Release, Fault::Hang);
    let guard = runtime.block_on(lock.acquire("job")).unwrap();
    let releasing = std::thread::spawn(move || futures_executor::block_on(guard.release()).map(drop));
    while faults.count(Op::Release) == 0 {
        std::thread::yield_now();
    }
    drop(runtime);
    let outcome = ends_within(S(20), move || releasing.join().is_ok());
    assert_eq!(outcome, Some(true), "panicked (None: hangs)");
}

#[test]
fn an_extension_returns_when_the_runtime_of_the_locker_ends() {
    let runtime = Runtime::new().unwrap();
    let (lock, faults, _store) = runtime.block_on(async { faulty() });
    faults.always(Op::Renew, Fault::Hang);
    let guard = runtime.block_on(lock.acquire("job")).unwrap();
    let extending = std::thread::spawn(move || futures_executor::block_on(guard.extend(S(30))).is_err());
    while faults.count(Op::Renew) == 0 {
        std::thread::yield_now();
    }
    drop(runtime);
    let outcome = ends_within(S(20), move || extending.join().is_ok());
    assert_eq!(outcome, Some(true), "panicked (None: hangs)");
}

thread_local! {
    static KEPT: RefCell<Option<Guard>> = const { RefCell::new(None) };
}

#[test]
fn dropped_in_a_thread_local_destructor() {
    let runtime = Runtime::new().unwrap();
    let (lock, _, store) = runtime.block_on(async { faulty() });
    let guard = runtime.block_on(lock.acquire("job")).unwrap();
    std::thread::spawn(move || {
        let _ = tracing::enabled!(tracing::Level::WARN);
        KEPT.set(Some(guard));
    })
    .join()
    .unwrap();
    runtime.block_on(until_quiet(&lock));
    assert!(store.is_empty());
}

struct AcquiresInDrop(Locker, mpsc::Sender<bool>);

impl Drop for AcquiresInDrop {
    fn drop(&mut self) {
        let lock = self.0.clone();
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(move || {
            let mut acquire = std::pin::pin!(lock.acquire("job"));
            let _ = acquire.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        }));
        let _ = self.1.send(outcome.is_ok());
    }
}

thread_local! {
    static LATE: RefCell<Option<AcquiresInDrop>> = const { RefCell::new(None) };
}

/// A panic in a thread-local destructor would abort the process.
#[test]
fn acquired_in_a_thread_local_destructor() {
    let _subscriber = tasklock_tests::logged(); // spans need thread-local values, too
    let runtime = Runtime::new().unwrap();
    let (lock, _, _store) = runtime.block_on(async { faulty() });
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        LATE.set(Some(AcquiresInDrop(lock.clone(), sender)));
        drop(futures_executor::block_on(lock.acquire("first")).unwrap());
    })
    .join()
    .unwrap();
    assert!(receiver.recv().unwrap(), "panicked");
}

thread_local! {
    static RUNTIME: RefCell<Option<Runtime>> = const { RefCell::new(None) };
}

/// Reports whether its lock is still held when it is dropped.
struct Witness(Lease, mpsc::Sender<bool>);

impl Drop for Witness {
    fn drop(&mut self) {
        _ = self.1.send(self.0.is_held() && tasklock::current().is_some());
    }
}

/// A thread destroys its values in reverse order, so the runtime outlives those that the body has used.
#[test]
fn a_body_ends_with_a_runtime_in_a_thread_local() {
    let main = Runtime::new().unwrap();
    let (lock, _, store) = main.block_on(async { faulty() });
    let (sender, was_held) = mpsc::channel();
    let of_thread = lock.clone();
    let thread = std::thread::spawn(move || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let (started, has_started) = tokio::sync::oneshot::channel();
        let body = async move |lease| {
            let _witness = Witness(lease, sender);
            started.send(()).unwrap();
            std::future::pending::<()>().await;
        };
        runtime.spawn(async move { of_thread.key("job").synchronized_with(body).await });
        RUNTIME.set(Some(runtime));
        RUNTIME.with_borrow(|runtime| runtime.as_ref().unwrap().block_on(has_started)).unwrap();
    });
    thread.join().unwrap();
    assert_eq!(was_held.try_recv(), Ok(true));
    main.block_on(until_quiet(&lock));
    assert!(store.is_empty());
}

/// A call is under way when the runtime ends. The backend has not panicked.
#[test]
fn the_end_of_a_runtime_is_not_logged_as_a_panic() {
    let mut wrong = Vec::new();
    for threads in [0, 1, 2, 4] {
        for _ in 0..5 {
            let (log, _gathering) = logged();
            let runtime = match threads {
                0 => Builder::new_current_thread().enable_all().build().unwrap(),
                _ => Builder::new_multi_thread().worker_threads(threads).enable_all().build().unwrap(),
            };
            let (lock, faults, _store) = runtime.block_on(async { faulty() });
            let guard = runtime.block_on(lock.acquire("job")).unwrap();
            faults.always(Op::Release, Fault::Hang);
            drop(guard);
            while faults.count(Op::Release) == 0 {
                runtime.block_on(async { sleep(MS(1)).await });
            }
            drop(runtime);
            wrong.extend(log.lines().into_iter().filter(|line| line.contains("panicked")).map(|line| (threads, line)));
        }
    }
    assert!(wrong.is_empty(), "{} lines, such as {:?}", wrong.len(), wrong.first());
}

/// The runtime ends because its thread panics, for example in a test.
#[test]
fn a_panic_of_the_caller_is_not_logged_as_a_backend_panic() {
    let (log, _gathering) = logged();
    let panics = || {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (lock, faults, _store) = faulty();
            faults.always(Op::Release, Fault::Hang);
            drop(lock.acquire("job").await.unwrap());
            while faults.count(Op::Release) == 0 {
                tokio::task::yield_now().await;
            }
            panic!("on purpose");
        })
    };
    assert!(std::panic::catch_unwind(panics).is_err());
    assert_eq!(log.count("the backend panicked"), 0, "{:?}", log.lines());
}

/// A backend whose releases take 500 ms, and then fail or hang.
struct Slow {
    inner: MemoryLock,
    begun: Arc<AtomicBool>,
    answers: bool,
}

impl AsyncLock for Slow {
    tasklock_tests::forward!(inner: capabilities, try_acquire, renew, inspect, ping);

    async fn release(&self, _: &Claim) -> StepResult<ReleaseReply> {
        self.begun.store(true, Ordering::SeqCst);
        std::thread::sleep(MS(500));
        if !self.answers {
            std::future::pending::<()>().await;
        }
        Err(BackendError::transient("try again"))
    }
}

/// The runtime ends while a release is under way, which then fails. A blocking caller makes the call itself.
#[test]
fn a_release_that_fails_while_the_runtime_ends() {
    for (answers, blocking) in [(true, false), (false, true)] {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let begun = Arc::new(AtomicBool::new(false));
        let store = Slow { inner: MemoryLock::new(), begun: begun.clone(), answers };
        let lock = runtime.block_on(async { Locker::new(store).unwrap() });
        let releasing = if blocking {
            let guard = lock.blocking().acquire("job").unwrap();
            std::thread::spawn(move || guard.release())
        } else {
            let guard = runtime.block_on(lock.acquire("job")).unwrap();
            std::thread::spawn(move || futures_executor::block_on(guard.release()))
        };
        while !begun.load(Ordering::SeqCst) {
            std::thread::yield_now();
        }
        drop(runtime);
        let outcome = ends_within(S(15), move || releasing.join().unwrap());
        assert_matches!(outcome, Some(Err(_)), "None: hangs. {outcome:?}, {:?}", lock.stats());
    }
}

/// The runtime cancels the task that receives the store's events, while another worker still runs the renewer.
#[test]
fn the_end_of_a_runtime_is_no_panic_of_the_backend() {
    /// Blocks the renewer at the loss of a lock, until the runtime has dropped its other tasks.
    struct Blocking {
        is_blocked: mpsc::Sender<tasklock_tests::Seen>,
        task_dropped: std::sync::Mutex<mpsc::Receiver<()>>,
    }

    impl tasklock::Observer for Blocking {
        fn observe(&self, event: &tasklock::Observed<'_>) {
            if let tasklock::Observed::Lost { .. } = event {
                let (log, gathering) = logged();
                std::mem::forget(gathering);
                self.is_blocked.send(log).unwrap();
                _ = self.task_dropped.lock().unwrap().recv();
                std::thread::sleep(MS(100));
            }
        }
    }

    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (is_blocked, log) = mpsc::channel();
    let (in_task, task_dropped) = mpsc::channel();
    runtime.spawn(async move {
        let _in_task = in_task;
        std::future::pending::<()>().await
    });
    let _guard = runtime.block_on(async {
        let observer = Blocking { is_blocked, task_dropped: task_dropped.into() };
        let lock = Locker::builder(MemoryLock::new()).add_observer(observer).max_hold(MS(100)).build().unwrap();
        lock.acquire("job").await.unwrap()
    });
    let log = log.recv().unwrap();
    drop(runtime);
    assert_eq!(log.count("panicked"), 0, "{:?}", log.lines());
}
