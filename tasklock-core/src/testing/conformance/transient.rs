//! Counts transient errors. A few are tolerated, because replies may be late on a busy machine, but many indicate a
//! defective backend.

use std::{
    fmt::Display,
    sync::{Arc, Mutex},
};

use crate::{error::lock_error::LockError, runtime::mutex};

/// How many transient errors a suite tolerates. One stall of the machine fails all calls in flight, and a case has up
/// to this many tasks.
const MAX_ERRORS: usize = 8;

/// The messages of the transient errors in all cases of one suite.
#[derive(Clone, Default)]
pub(super) struct TransientErrors(Arc<Mutex<Vec<String>>>);

impl TransientErrors {
    pub(super) fn count(&self, error: &dyn Display) {
        let mut errors = mutex::lock(&self.0);
        errors.push(error.to_string());
        assert!(errors.len() <= MAX_ERRORS, "more than {MAX_ERRORS} calls have had a transient error: {errors:#?}");
    }

    /// Checks the result of a release. A transient error is counted but tolerated, because the release continues in the
    /// background.
    pub(super) fn accept<T>(&self, release: Result<T, LockError>) {
        if let Err(error) = release {
            assert!(error.is_retryable(), "{error}");
            self.count(&error);
        }
    }
}
