//! On a busy machine, a reply may come too late. But a backend with many transient errors has a defect, so the suite counts them.

use std::{
    fmt::Display,
    sync::{Arc, Mutex},
};

use crate::{error::LockError, mutex};

/// One stall of the machine fails all calls in flight, and a case has up to this many tasks.
const MOST_ERRORS: usize = 8;

/// The messages of the transient errors in all cases of one suite.
#[derive(Clone, Default)]
pub(super) struct TransientErrors(Arc<Mutex<Vec<String>>>);

impl TransientErrors {
    pub(super) fn count(&self, error: &dyn Display) {
        let mut errors = mutex::lock(&self.0);
        errors.push(error.to_string());
        assert!(errors.len() <= MOST_ERRORS, "more than {MOST_ERRORS} calls have had a transient error: {errors:#?}");
    }

    /// Accepts a release that has had a transient error. Such a release continues in the background.
    pub(super) fn accept<T>(&self, release: Result<T, LockError>) {
        if let Err(error) = release {
            assert!(error.is_retryable(), "{error}");
            self.count(&error);
        }
    }
}
