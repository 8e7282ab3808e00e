//! Keeps the tasks of tasklock within reach of all workers of the runtime.
//!
//! Tokio has two places from which no other worker can take a task. If the user's code then blocks that worker, the task stands
//! still, although other workers are idle.

use std::{future::poll_fn, mem::replace, task::Poll};

use tokio::runtime::{Handle, RuntimeFlavor};

/// Lets other workers run the task that the running task has woken or spawned last. Call this before the user's code goes on.
///
/// Tokio keeps that task for this worker alone (the LIFO slot). An empty task takes its place.
pub(crate) fn share_woken_task(runtime: &Handle) {
    if runtime.runtime_flavor() != RuntimeFlavor::CurrentThread {
        runtime.spawn(async {});
    }
}

/// Lets the tasks run that are ready. A task on which renewals depend uses this instead of `yield_now`.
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
