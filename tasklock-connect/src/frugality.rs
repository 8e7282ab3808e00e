//! Lets `tasklock doctor` connect its clients with one connection each, whatever their address says.

use std::future::Future;

tokio::task_local! {
    static SINGLE_CONNECTION: ();
}

/// Runs `connecting`, and limits any connection pool that it creates to one connection.
pub fn with_one_connection<F: Future>(connecting: F) -> impl Future<Output = F::Output> {
    SINGLE_CONNECTION.scope((), connecting)
}

/// Returns the size for a new connection pool: 1 inside `with_one_connection`, and `configured` otherwise.
#[must_use]
pub fn pool_size(configured: usize) -> usize {
    SINGLE_CONNECTION.try_with(|()| 1).unwrap_or(configured)
}
