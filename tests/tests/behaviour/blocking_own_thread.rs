//! The thread of a blocking locker, if the program uses that locker through `as_async`, as the macro does.

use std::{
    assert_matches,
    panic::{AssertUnwindSafe, catch_unwind},
    thread,
    time::Duration,
};

use tasklock::{
    LockError, Locker, MemoryLock, blocking, install_default, synchronized,
    testing::{Fault, Faults, Faulty, Op},
};
use tasklock_tests::child::in_own_process;
use tokio::runtime::Handle;

const MS: fn(u64) -> Duration = Duration::from_millis;

/// Returns a locker whose releases take some time.
fn start() -> (blocking::Locker, MemoryLock, Faults) {
    let store = MemoryLock::new();
    let (backend, faults) = Faulty::new(store.clone());
    faults.always(Op::Release, Fault::DelayRequest(MS(50)));
    (blocking::Locker::start(async { Locker::new(backend) }).unwrap(), store, faults)
}

fn runtime_of(lock: &blocking::Locker) -> Handle {
    lock.call(async |_| Ok(Handle::current())).unwrap()
}

fn panics<T>(call: impl FnOnce() -> T) -> bool {
    catch_unwind(AssertUnwindSafe(call)).is_err()
}

#[test]
fn the_lock_is_free_when_the_panic_of_a_function_reaches_its_caller() {
    #[synchronized(key = "job", lock = lock, blocking)]
    fn waits(lock: &Locker) {
        panic!("on purpose");
    }
    #[synchronized(key = "job", lock = lock, blocking, skip_if_locked)]
    fn skips(lock: &Locker) {
        panic!("on purpose");
    }
    for function in [waits, skips] {
        let (lock, store, _) = start();
        assert!(panics(|| function(lock.as_async())));
        assert!(store.is_empty());
    }
}

#[test]
fn the_default_locker_keeps_its_thread() {
    #[synchronized(key = "job", blocking)]
    fn job() {
        panic!("on purpose");
    }
    in_own_process(
        |_| {},
        || {
            let (lock, store, _) = start();
            install_default(lock.as_async().clone()).unwrap();
            drop(lock);
            assert!(panics(job));
            assert!(store.is_empty());
        },
    );
}

/// A drop that waited for one of these releases would time out, and the drop after it would then not wait.
#[test]
fn only_a_panic_waits_for_the_release_of_a_converted_locker() {
    let (lock, _, faults) = start();
    let converted = lock.as_async().blocking();
    faults.always(Op::Release, Fault::Hang);
    drop(converted.acquire("dropped").unwrap());
    let lost = converted.key("lost").max_hold(MS(50)).synchronized_with(|lease| {
        while lease.is_held() {
            thread::sleep(MS(1));
        }
    });
    assert_matches!(lost, Err(LockError::Lost { .. }));

    faults.always(Op::Release, Fault::DelayRequest(MS(50)));
    drop(lock.acquire("probe").unwrap());
    assert!(lock.inspect("probe").unwrap().is_free());
}

#[test]
fn an_idle_thread_sleeps() {
    let (lock, ..) = start();
    let with_clone = runtime_of(&lock);
    let _clone = lock.as_async().clone();
    drop(lock);

    let (lock, ..) = start();
    let with_minimum_hold = runtime_of(&lock);
    drop(lock.key("job").min_hold(Duration::from_secs(20)).acquire().unwrap());
    drop(lock);

    thread::sleep(MS(500));
    let wakeups = [with_clone, with_minimum_hold].map(|runtime| runtime.metrics().worker_park_count(0));
    assert!(wakeups.iter().all(|count| *count < 40), "{wakeups:?}");
}

#[test]
fn the_thread_ends_with_the_last_asynchronous_clone() {
    let (lock, ..) = start();
    let runtime = runtime_of(&lock);
    let clone = lock.as_async().clone();
    drop(lock);
    clone.blocking().synchronized("job", || ()).unwrap();
    drop(clone);
    while futures_executor::block_on(runtime.spawn(async {})).is_ok() {
        thread::sleep(MS(10));
    }
}

/// Returns the name of the thread on which a new locker's backend runs its tasks.
fn thread_of_backend(scheme: &str, workers: usize) -> String {
    let (report, reported) = std::sync::mpsc::channel();
    let make = move |_: &mut tasklock::backend::Address| {
        let report = report.clone();
        async move {
            tokio::spawn(async move { report.send(thread::current().name().map(str::to_owned)) });
            Ok(Locker::builder(MemoryLock::new()))
        }
    };
    tasklock::backend::register_scheme(scheme, make).unwrap();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(workers).thread_name("worker").enable_all().build().unwrap();
    let lock = runtime.block_on(tasklock::connect(format!("{scheme}:"))).unwrap();
    let of_locker = lock.blocking().call(async |_| Ok(Handle::current().id())).unwrap();
    assert_eq!(of_locker == runtime.handle().id(), workers > 1);
    reported.recv().unwrap().unwrap()
}

#[test]
fn only_a_single_worker_leaves_the_renewals_to_another_thread() {
    assert_eq!([thread_of_backend("one-worker", 1), thread_of_backend("two-workers", 2)], ["tasklock", "worker"]);
}
