//! [`OwnCall`]: a call to the store that a task makes itself.

use std::{
    future::Future,
    mem::replace,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use tokio::runtime::Handle;

use super::mailbox::wake;
use crate::runtime::mutex::lock;

/// A call to the store that a task makes itself, because switching to another task takes longer than the rest of an
/// acquisition.
///
/// The call moves to the locker's runtime if the task is dropped, and as soon as anything else happens to the lock. So
/// no other task ever depends on this one.
pub(super) struct OwnCall {
    runtime: Handle,
    state: Mutex<OwnCallState>,
}

/// Makes a call, and passes its answer to the engine.
pub(super) type CallFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

enum OwnCallState {
    /// The call waits for its next poll. The waker wakes the user's task.
    Pending(CallFuture, Option<Waker>),
    /// The task polls the call at this moment.
    Polled { moves: bool },
    /// The call has ended or is in the runtime.
    Gone,
}

impl OwnCall {
    pub(super) fn new(runtime: &Handle, run: CallFuture) -> Arc<Self> {
        Arc::new(OwnCall { runtime: runtime.clone(), state: Mutex::new(OwnCallState::Pending(run, None)) })
    }

    pub(super) fn move_to_runtime(&self) {
        let mut state = lock(&self.state);
        match replace(&mut *state, OwnCallState::Gone) {
            OwnCallState::Pending(run, task) => {
                drop(state);
                self.runtime.spawn(run);
                task.into_iter().for_each(wake);
            }
            OwnCallState::Polled { .. } => *state = OwnCallState::Polled { moves: true },
            OwnCallState::Gone => {}
        }
    }
}

/// The task's part of an [`OwnCall`]. It completes when the call has ended or is in the runtime.
pub(crate) struct OwnCallFuture(pub(super) Arc<OwnCall>);

impl Future for OwnCallFuture {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let OwnCall { runtime, state } = &*self.0;
        // Poll the call only inside the locker's runtime, because backends need its timers.
        if Handle::try_current().is_ok_and(|current| current.id() == runtime.id()) {
            // The old waker is foreign code, which must not run under the mutex.
            let before = replace(&mut *lock(state), OwnCallState::Polled { moves: false });
            let OwnCallState::Pending(mut run, _) = before else {
                *lock(state) = OwnCallState::Gone;
                return Poll::Ready(());
            };
            // Timers panic if their runtime ends. The engine then receives an error, as from a call in the runtime.
            let polled = catch_unwind(AssertUnwindSafe(|| run.as_mut().poll(cx)));
            let is_pending = polled.is_ok_and(|polled| polled.is_pending());
            let followup =
                if is_pending { OwnCallState::Pending(run, Some(cx.waker().clone())) } else { OwnCallState::Gone };
            if !matches!(replace(&mut *lock(state), followup), OwnCallState::Polled { moves: true }) {
                return if is_pending { Poll::Pending } else { Poll::Ready(()) };
            }
        }
        self.0.move_to_runtime();
        Poll::Ready(())
    }
}

impl Drop for OwnCallFuture {
    fn drop(&mut self) {
        self.0.move_to_runtime();
    }
}
