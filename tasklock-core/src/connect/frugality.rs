//! Lets `tasklock doctor` connect its clients with one connection each, whatever their address says.

use std::future::Future;

tokio::task_local! {
    static IS_FRUGAL: ();
}

/// Runs a future that connects. A backend with a pool of connections then limits that pool to one.
pub fn with_one_connection<F: Future>(connecting: F) -> impl Future<Output = F::Output> {
    IS_FRUGAL.scope((), connecting)
}

/// Returns the size of a pool that is being created, for which the user has `configured` a size.
#[must_use]
pub fn pool_size(configured: usize) -> usize {
    IS_FRUGAL.try_with(|()| 1).unwrap_or(configured)
}
