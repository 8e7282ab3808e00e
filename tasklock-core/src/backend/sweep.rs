//! [`Sweep`], the extension that deletes what is left of unused locks.

use super::request::{BoxFuture, StepResult};

/// Deletes the records of locks that are no longer in use. Users call [`Locker::sweep`](crate::Locker::sweep).
pub trait Sweep: Send + Sync {
    /// Deletes the idle records of all prefixes, and returns their number.
    ///
    /// The call may take minutes. Core sets no time limit, so the backend must limit each of its requests.
    fn sweep(&self) -> BoxFuture<'_, StepResult<u64>>;
}
