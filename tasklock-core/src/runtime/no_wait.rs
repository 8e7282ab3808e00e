//! Whether this thread may block. [`NoWait`] marks the code in which a drop must not wait for a release.

use std::{
    cell::Cell,
    future::Future,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
};

use tokio::{runtime::Handle, task::yield_now};

thread_local! {
    /// Has no destructor, so the destructors of other thread-locals can read it.
    static IS_ACTIVE: Cell<bool> = const { Cell::new(false) };
}

/// While this value exists, dropping a blocking guard on this thread does not wait for the release, because the release
/// may depend on the code that the thread is running.
pub(crate) struct NoWait {
    was_active: bool,
}

impl NoWait {
    pub(crate) fn enter() -> Self {
        NoWait { was_active: IS_ACTIVE.replace(true) }
    }

    pub(crate) fn is_active() -> bool {
        IS_ACTIVE.get()
    }
}

impl Drop for NoWait {
    fn drop(&mut self) {
        IS_ACTIVE.set(self.was_active);
    }
}

/// Returns whether this thread already runs the destructors of thread-local values. Tokio would then abort the process
/// on entering a runtime.
pub(crate) fn thread_is_ending() -> bool {
    Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed())
}

/// Returns whether this thread runs tokio tasks.
///
/// `Handle::try_current` cannot tell, because it succeeds in `spawn_blocking`, too. So this function polls `yield_now`:
/// a thread that runs tasks defers the wake-up, while any other thread calls the waker at once.
pub(crate) fn runs_tasks() -> bool {
    let woken = Arc::new(Woken(AtomicBool::new(false)));
    let waker = Waker::from(woken.clone());
    let _ = pin!(yield_now()).poll(&mut Context::from_waker(&waker));
    !woken.0.load(Ordering::Relaxed)
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}
