//! [`Mailbox`]: where a waiting task receives its lock.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use super::hold::Hold;
use crate::{error::lock_error::LockError, runtime::mutex::lock};

#[derive(Default)]
pub(super) struct Mailbox(Mutex<MailboxState>);

#[derive(Default)]
struct MailboxState {
    result: Option<Acquired>,
    waker: Option<Waker>,
    /// The runtime has polled the task since the last check.
    polled: bool,
    /// The task was not polled between two checks, so the engine skips it as unresponsive.
    silent: bool,
}

pub(crate) enum Acquired {
    Lock(Arc<Hold>),
    Failed(Box<LockError>),
    /// The task did not pick up its lock in time, and another waiter has it now.
    TakenBack,
}

impl Mailbox {
    /// Returns the result, and whether the engine has skipped this waiter until now.
    pub(super) fn poll(&self, cx: &mut Context<'_>) -> (Poll<Acquired>, bool) {
        // Wakers are foreign code, which must not run under the mutex.
        let mut waker = Some(cx.waker().clone());
        let mut state = lock(&self.0);
        state.polled = true;
        let was_silent = std::mem::take(&mut state.silent);
        match state.result.take() {
            Some(result) => (Poll::Ready(result), was_silent),
            None => {
                std::mem::swap(&mut state.waker, &mut waker);
                drop(state);
                (Poll::Pending, was_silent)
            }
        }
    }

    /// Leaves the result for the task. Returns the waker to call.
    pub(super) fn put(&self, result: Acquired) -> Option<Waker> {
        let mut state = lock(&self.0);
        state.result = Some(result);
        state.waker.take()
    }

    /// Whether the task has not picked up its lock yet.
    pub(super) fn has_lock(&self) -> bool {
        matches!(lock(&self.0).result, Some(Acquired::Lock(_)))
    }

    /// Takes back a lock that the task has not picked up. Returns `false` if the task was faster.
    pub(super) fn take_back(&self) -> bool {
        let mut state = lock(&self.0);
        let is_there = matches!(state.result, Some(Acquired::Lock(_)));
        if is_there {
            state.result = Some(Acquired::TakenBack);
        }
        is_there
    }

    /// Checks that the task was polled since the last check, and takes its waker. Otherwise marks it as unresponsive,
    /// and returns `None`.
    pub(super) fn check(&self) -> Option<Option<Waker>> {
        let mut state = lock(&self.0);
        state.silent = !std::mem::take(&mut state.polled);
        if state.silent { None } else { Some(state.waker.take()) }
    }
}

/// Wakes a task. A waker that panics must not end the task that renews all leases.
pub(super) fn wake(waker: Waker) {
    let _ = catch_unwind(AssertUnwindSafe(|| waker.wake()));
}
