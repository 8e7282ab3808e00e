//! [`Liveness`]: whether the store answers. It distinguishes overload and a slow store from an outage.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use crate::{clock::Mono, engine::SHORTEST_ATTEMPT_LIMIT, error::BackendError, mutex::lock};

pub(super) struct Liveness {
    last_answer: AtomicU64,
    /// The sending of the first call after the last answer.
    silent_since: AtomicU64,
    /// Since when all admitted calls have failed, and the last error. Pings and renewals may succeed meanwhile.
    failures: Mutex<Option<(Mono, BackendError)>>,
    has_failures: AtomicBool,
    last_success: AtomicU64,
    /// A ping is under way.
    pub(super) is_probed: AtomicBool,
}

impl Liveness {
    pub(super) fn new() -> Self {
        let (last_answer, failures, has_failures, last_success, is_probed) = Default::default();
        let silent_since = AtomicU64::new(Mono::NEVER.as_nanos());
        Liveness { last_answer, silent_since, failures, has_failures, last_success, is_probed }
    }

    pub(super) fn sent(&self, now: Mono) {
        if self.silent_since.load(Relaxed) == Mono::NEVER.as_nanos() {
            self.silent_since.store(now.as_nanos(), Relaxed);
        }
    }

    /// The store has answered any request.
    pub(super) fn answered(&self, now: Mono) {
        self.last_answer.store(now.as_nanos(), Relaxed);
        self.silent_since.store(Mono::NEVER.as_nanos(), Relaxed);
    }

    /// An admitted call has ended.
    pub(super) fn ended(&self, (sent, now): (Mono, Mono), error: Option<&BackendError>) {
        if let Some(error) = error.filter(|error| error.is_retryable()) {
            let mut failures = lock(&self.failures);
            let first = sent.max(Mono::from_nanos(self.last_success.load(Relaxed)));
            *failures = Some((failures.as_ref().map_or(first, |(since, _)| *since), error.clone()));
            return self.has_failures.store(true, Relaxed);
        }
        self.answered(now);
        self.last_success.store(now.as_nanos(), Relaxed);
        if self.has_failures.load(Relaxed) {
            let mut failures = lock(&self.failures);
            *failures = None;
            self.has_failures.store(false, Relaxed);
        }
    }

    pub(super) fn last_answer(&self) -> Mono {
        Mono::from_nanos(self.last_answer.load(Relaxed))
    }

    /// The start of the present outage, if there is one.
    pub(super) fn outage_since(&self, now: Mono) -> Option<Mono> {
        let failing = self.failures().map(|(since, _)| since);
        failing.into_iter().chain(self.silent_for(now, SHORTEST_ATTEMPT_LIMIT)).min()
    }

    /// The error for a call that was not sent, if the store fails or has answered nothing for this time.
    pub(super) fn outage_error(&self, now: Mono, silence: Duration) -> Option<BackendError> {
        match self.failures() {
            Some((_, error)) => Some(BackendError::transient(error.to_string())),
            None => self.silent_for(now, silence).map(|_| BackendError::transient("the store did not answer in time")),
        }
    }

    fn failures(&self) -> Option<(Mono, BackendError)> {
        self.has_failures.load(Relaxed).then(|| lock(&self.failures).clone()).flatten()
    }

    fn silent_for(&self, now: Mono, time: Duration) -> Option<Mono> {
        Some(Mono::from_nanos(self.silent_since.load(Relaxed))).filter(|since| since.after(time) <= now)
    }
}
