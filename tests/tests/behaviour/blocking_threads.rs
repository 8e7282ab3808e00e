//! Blocking calls work on all threads that do not run tasks of a tokio runtime.

use std::{
    assert_matches,
    cell::RefCell,
    future::poll_fn,
    panic,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    task::Poll,
    thread,
    time::Duration,
};

use tasklock::{LockError, Locker, MemoryLock, blocking};
use tokio::{
    runtime::{Builder, Runtime},
    task::{block_in_place, spawn_blocking},
};

/// Returns whether a blocking call can acquire the lock on this thread.
fn works(lock: &blocking::Locker) -> bool {
    match lock.acquire("job") {
        Ok(guard) => {
            guard.release().unwrap();
            true
        }
        Err(LockError::BlockingInAsync { .. }) => false,
        Err(other) => panic!("{other}"),
    }
}

fn locker(runtime: &Runtime) -> blocking::Locker {
    runtime.block_on(async { Locker::new(MemoryLock::new()) }).unwrap().blocking()
}

fn multi_thread() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

#[test]
fn calls_are_refused_on_a_worker_and_allowed_in_spawn_blocking() {
    let runtime = multi_thread();
    let lock = locker(&runtime);
    let outcomes = runtime.block_on(async {
        let on_worker = tokio::spawn({
            let lock = lock.clone();
            // Inside `block_in_place`, the thread may block.
            async move { (works(&lock), block_in_place(|| works(&lock))) }
        });
        let lock = lock.clone();
        (on_worker.await.unwrap(), spawn_blocking(move || works(&lock)).await.unwrap())
    });
    assert_eq!(outcomes, ((false, true), true));
}

#[test]
fn calls_are_refused_on_the_thread_of_a_current_thread_runtime() {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let lock = locker(&runtime);
    let outcomes = runtime.block_on(async {
        let on_task = tokio::spawn({
            let lock = lock.clone();
            async move { works(&lock) }
        });
        let unconstrained = tokio::task::coop::unconstrained(async { works(&lock) }).await;
        let lock = lock.clone();
        (on_task.await.unwrap(), unconstrained, spawn_blocking(move || works(&lock)).await.unwrap())
    });
    assert_eq!(outcomes, (false, false, true));
}

/// The future given to `Runtime::block_on` of a multi-thread runtime runs on the caller's thread, which is no worker.
#[test]
fn calls_are_allowed_on_threads_outside_of_the_runtime() {
    let runtime = multi_thread();
    let lock = locker(&runtime);
    assert!(runtime.block_on(async { works(&lock) }));
    let elsewhere = |entered: bool| {
        let (lock, handle) = (lock.clone(), runtime.handle().clone());
        let run = move || {
            let _entered = entered.then(|| handle.enter());
            works(&lock)
        };
        thread::spawn(run).join().unwrap()
    };
    assert!(elsewhere(false), "a plain thread, or a thread of a thread pool");
    assert!(elsewhere(true), "a thread that has entered the runtime to spawn tasks");
}

/// A blocked thread waits until another thread releases the lock.
#[test]
fn a_call_in_spawn_blocking_can_wait_for_a_lock() {
    let runtime = multi_thread();
    let lock = locker(&runtime);
    runtime.block_on(async {
        let held = lock.as_async().acquire("job").await.unwrap();
        let waiting = {
            let lock = lock.clone();
            spawn_blocking(move || lock.synchronized("job", || ()))
        };
        tasklock_tests::eventually("the waiter is in the wait queue", async || {
            lock.as_async().inspect("job").await.unwrap().waiters == Some(1)
        })
        .await;
        held.release().await.unwrap();
        waiting.await.unwrap().unwrap();
    });
}

/// A blocking locker can be created, used and dropped inside `spawn_blocking`.
#[test]
fn a_locker_can_be_created_in_spawn_blocking() {
    let connect = || blocking::connect("memory:").map(|lock| works(&lock));
    assert!(multi_thread().block_on(async { spawn_blocking(connect).await.unwrap() }).unwrap());
}

/// Destructors of thread-local values can run after those of tokio. Calls then return an error.
#[test]
fn calls_fail_when_their_thread_ends() {
    struct AtTheEnd(blocking::Locker, Option<blocking::Guard>, mpsc::Sender<(bool, bool)>);
    impl Drop for AtTheEnd {
        fn drop(&mut self) {
            let acquired = self.0.acquire("another").map(drop);
            let released = self.1.take().expect("a guard").release().map(drop);
            let refused = |outcome| matches!(outcome, Err(LockError::NoRuntime));
            let _ = self.2.send((refused(acquired), refused(released)));
        }
    }
    thread_local!(static LAST: RefCell<Option<AtTheEnd>> = const { RefCell::new(None) });
    let lock = blocking::connect("memory:").unwrap();
    let (send, outcomes) = mpsc::channel();
    let own = lock.clone();
    let thread = thread::spawn(move || {
        // Initialized before tokio's thread-local values, and so dropped after them.
        LAST.with_borrow_mut(|last| assert!(last.is_none()));
        let guard = own.acquire("job").unwrap();
        LAST.set(Some(AtTheEnd(own, Some(guard), send)));
    });
    thread.join().unwrap();
    let (refuses_acquire, refuses_release) = outcomes.recv().unwrap();
    // With MinGW, the order follows the first use in the whole process. If tokio's values still exist, both calls succeed.
    let is_order_known = !cfg!(all(windows, target_env = "gnu"));
    assert_eq!(refuses_acquire, refuses_release);
    assert!(refuses_acquire || !is_order_known);
    assert!(lock.acquire("job").is_ok(), "released in the background");
}

/// Code inside a blocking call may park the thread itself, as a channel or another blocking call does.
#[test]
fn a_wake_up_is_not_lost_to_code_that_parks() {
    let lock = blocking::connect("memory:").unwrap();
    let (send, done) = mpsc::channel();
    thread::spawn(move || {
        let mut parked = false;
        let outcome = lock.call(async |_| {
            poll_fn(|context| {
                if parked {
                    return Poll::Ready(Ok(()));
                }
                context.waker().wake_by_ref();
                thread::park();
                parked = true;
                Poll::Pending
            })
            .await
        });
        send.send(outcome).unwrap();
    });
    done.recv_timeout(Duration::from_secs(30)).expect("the call returns").unwrap();
}

/// A thread that waits for a lock while its runtime ends gets an error. It neither hangs nor panics.
#[test]
fn a_runtime_that_shuts_down_ends_the_wait() {
    const NAME: &str = "waits in a shutdown";
    let panicked = Arc::new(AtomicBool::new(false));
    let (seen, before) = (panicked.clone(), panic::take_hook());
    panic::set_hook(Box::new(move |info| {
        seen.fetch_or(thread::current().name() == Some(NAME), Ordering::SeqCst);
        before(info);
    }));
    for wait in [None, Some(Duration::from_secs(600))] {
        let runtime = Builder::new_multi_thread().worker_threads(1).thread_name(NAME).enable_all().build().unwrap();
        let lock = locker(&runtime);
        let held = runtime.block_on(lock.as_async().acquire("job")).unwrap();
        let waiting = runtime.spawn_blocking({
            let key = wait.into_iter().fold(lock.key("job"), |key, wait| key.wait(wait));
            let lock = lock.clone();
            move || (key.acquire().map(drop), lock.acquire("another").map(drop))
        });
        runtime.block_on(tasklock_tests::eventually("the waiter is in the wait queue", async || {
            lock.as_async().inspect("job").await.unwrap().waiters == Some(1)
        }));
        // This waits until the blocked thread has returned.
        drop(runtime);
        let outcome = futures_executor::block_on(waiting).unwrap();
        assert_matches!(outcome, (Err(LockError::ShutDown), Err(LockError::ShutDown)));
        drop(held);
    }
    assert!(!panicked.load(Ordering::SeqCst));
}
