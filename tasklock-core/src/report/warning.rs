//! Warnings about the set-up.

use std::{
    collections::HashSet,
    sync::{Arc, Mutex},
};

use crate::runtime::mutex::lock;

/// The target of [`warn`] in the log.
pub const SETUP: &str = "tasklock::setup";

tokio::task_local! {
    static LOGGED: LoggedWarnings;
}

/// The warnings that earlier connection attempts have logged, so that each appears only once. Clones share the set.
#[derive(Clone, Default)]
pub(crate) struct LoggedWarnings(Arc<Mutex<HashSet<String>>>);

impl LoggedWarnings {
    /// Runs one connection attempt, and suppresses warnings that were already logged.
    pub(crate) fn scope<F: Future>(self, attempt: F) -> impl Future<Output = F::Output> {
        LOGGED.scope(self, attempt)
    }
}

/// Logs a setting that the operator should change. The CLI prints these warnings, too.
pub fn warn(text: impl std::fmt::Display) {
    let is_new = LOGGED.try_with(|logged| lock(&logged.0).insert(text.to_string())).unwrap_or(true);
    if is_new {
        tracing::warn!(target: SETUP, "{text}");
    }
}
