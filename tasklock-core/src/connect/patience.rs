//! How long the caller of `connect` is willing to wait, for a backend that runs a program with a long time limit.

use std::{future::Future, time::Duration};

tokio::task_local! {
    static PATIENCE: Duration;
}

/// Runs a future that connects. The backend, and not a timeout around it, then reports what was slow.
pub fn with_patience<F: Future>(patience: Duration, connecting: F) -> impl Future<Output = F::Output> {
    PATIENCE.scope(patience, connecting)
}

/// Returns `None` if the caller has set no limit.
#[must_use]
pub fn patience() -> Option<Duration> {
    PATIENCE.try_with(|patience| *patience).ok()
}
