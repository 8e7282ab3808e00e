//! Passes the caller's time limit for `connect` to backends that run a slow program, such as an exec credential plugin.

use std::{future::Future, time::Duration};

tokio::task_local! {
    static PATIENCE: Duration;
}

/// Runs `connecting` with a time limit for the backend to apply. Unlike an outer timeout, the backend can report which
/// step was slow.
pub fn with_patience<F: Future>(patience: Duration, connecting: F) -> impl Future<Output = F::Output> {
    PATIENCE.scope(patience, connecting)
}

/// Returns the limit set by an enclosing `with_patience`, if any.
#[must_use]
pub fn patience() -> Option<Duration> {
    PATIENCE.try_with(|patience| *patience).ok()
}
