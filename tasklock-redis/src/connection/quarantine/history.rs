//! [`History`]: what the checks at one address have shown, across sessions.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
};

use tasklock_core::__private::lock;

/// An outage can end one session during a check. From this many in a row, the check may be the cause.
const SUSPICIOUS_SESSIONS: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct History {
    /// Has an entry for each prefix in use.
    prefixes: Mutex<BTreeMap<String, Past>>,
    /// How many sessions have ended during a check, since a check last had an answer.
    ended_sessions: AtomicU32,
    /// Whether one of them had answered an attempt just before. Otherwise, the server may stop all scripts alike.
    has_answered_attempt: AtomicBool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Past {
    /// The `run_id` of the last master at this address. Empty before the first check.
    pub(super) run_id: String,
    /// Whether a check has worked, and the client has not given up the protection since.
    pub(super) is_protected: bool,
}

impl History {
    pub(super) fn prefixes(&self) -> Vec<String> {
        lock(&self.prefixes).keys().cloned().collect()
    }

    /// Returns the past of this prefix, which counts as in use from now on.
    pub(super) fn of(&self, prefix: &str) -> Past {
        lock(&self.prefixes).entry(prefix.to_owned()).or_default().clone()
    }

    pub(super) fn update(&self, prefix: &str, change: impl FnOnce(&mut Past)) {
        change(lock(&self.prefixes).entry(prefix.to_owned()).or_default());
    }

    pub(super) fn note_answer(&self) {
        self.ended_sessions.store(0, Relaxed);
        self.has_answered_attempt.store(false, Relaxed);
    }

    pub(super) fn note_silence_after_attempt(&self) {
        self.has_answered_attempt.store(true, Relaxed);
    }

    pub(crate) fn note_end_during_check(&self) {
        self.ended_sessions.fetch_add(1, Relaxed);
    }

    /// Returns whether the server admits new connections, but each one ends at the check.
    pub(super) fn check_ends_sessions(&self) -> bool {
        self.ended_sessions.load(Relaxed) >= SUSPICIOUS_SESSIONS
    }

    /// Returns whether each session ends at the check, although the server answers other scripts that write.
    pub(super) fn only_check_ends_sessions(&self) -> bool {
        self.check_ends_sessions() && self.has_answered_attempt.load(Relaxed)
    }
}
