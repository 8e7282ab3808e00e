//! Blocks a thread until a future completes, unless the thread runs tokio tasks.

use std::{
    future::Future,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
};

use tokio::{runtime::Handle, task::coop::unconstrained};

use crate::{
    error::lock_error::LockError,
    runtime::no_wait::{NoWait, runs_tasks, thread_is_ending},
};

/// Fails on a thread that runs tokio tasks, because they would stop. `instead` is the call to await.
pub(super) fn check_blocking_is_allowed(instead: &'static str) -> Result<(), LockError> {
    if thread_is_ending() {
        return Err(LockError::NoRuntime);
    }
    if runs_tasks() { Err(LockError::BlockingInAsync { instead }) } else { Ok(()) }
}

/// Blocks the thread until `future` completes. Timers and connections belong to `runtime`.
///
/// `Handle::block_on` would panic inside another `block_on`, where [`check_blocking_is_allowed`] allows the call.
pub(super) fn block_on<T>(runtime: &Handle, future: impl Future<Output = T>) -> T {
    let _no_wait = NoWait::enter();
    let _entered = runtime.enter();
    let unpark = Arc::new(Unpark { thread: thread::current(), woken: AtomicBool::new(false) });
    let waker = Waker::from(unpark.clone());
    let mut context = Context::from_waker(&waker);
    // Opt out of tokio's cooperative scheduling: the budget of an enclosing task would run out, because nothing resets
    // it here.
    let mut future = pin!(unconstrained(future));
    loop {
        match future.as_mut().poll(&mut context) {
            Poll::Ready(value) => return value,
            Poll::Pending => {
                while !unpark.woken.swap(false, Ordering::Acquire) {
                    thread::park();
                }
            }
        }
    }
}

struct Unpark {
    thread: Thread,
    /// Whether the waker was called. The park token of [`Thread`] is not enough, because code that parks inside the
    /// future consumes it.
    woken: AtomicBool,
}

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        self.thread.unpark();
    }
}
