//! Makes sure that any worker of the runtime can steal tasklock's tasks.
//!
//! Each tokio worker keeps tasks in two places that other workers cannot steal from: its LIFO slot, and its list of
//! yielded tasks. If the user's code blocks that worker, these tasks stall, although other workers are idle.

use std::{future::poll_fn, mem::replace, task::Poll};

use tokio::runtime::{Handle, RuntimeFlavor};

/// Lets other workers steal the task that was most recently woken or spawned on this worker. Call this before returning
/// to user code.
///
/// Tokio keeps that task in the worker's private LIFO slot. Spawning an empty task pushes it out.
pub(crate) fn share_woken_task(runtime: &Handle) {
    if runtime.runtime_flavor() != RuntimeFlavor::CurrentThread {
        runtime.spawn(async {});
    }
}

/// Yields to the tasks that are ready. A task on which renewals depend uses this instead of `yield_now`.
///
/// After `yield_now`, tokio keeps the task for this worker alone, until the other tasks have run.
pub async fn let_others_run() {
    if Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::CurrentThread) {
        return tokio::task::yield_now().await;
    }
    let mut has_yielded = false;
    poll_fn(|cx| {
        if replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
