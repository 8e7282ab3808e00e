//! [`Services::diagnose`]: decides whether a wait has ended by contention, by overload or by an outage.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use super::services::Services;
use crate::{error::backend_error::BackendError, model::key::name::Key};

/// The state of an acquisition when it timed out. A store error, or a try that finds the lock held, needs no diagnosis.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Symptom {
    /// The lock was held by another locker.
    Held,
    /// The attempt has mostly waited for admission.
    Queued,
    /// The store has kept answering the attempts of other tasks for this key.
    Backlogged,
    /// The attempt was sent, and has no answer.
    Unanswered,
}

impl Services {
    /// Returns the error for overload or an outage, or `None` for contention.
    pub(super) fn diagnose(&self, key: &Key, symptom: Symptom, waited: Duration) -> Option<BackendError> {
        let admission = &self.admission;
        match symptom {
            // `StoreHealth` covers all keys, so only the backend knows whether the server of this key has failed.
            Symptom::Held => catch_unwind(AssertUnwindSafe(|| self.store.backend.known_outage(key))).ok()?,
            Symptom::Queued => Some(admission.not_admitted(waited)),
            Symptom::Backlogged => Some(BackendError::overloaded(
                "this process requests the lock faster than the store can grant it. Start fewer calls for this key at once, or allow a \
                 longer `wait` (`patience` for a try)".to_owned(),
            )),
            Symptom::Unanswered => {
                // A process whose timers are late may not have read the answer yet. But any process is a little late
                // sometimes.
                let lag = admission.health().backlog_during(waited, self.clock.now());
                Some(match lag {
                    Some(_) if admission.queued() > 0 => admission.not_admitted(waited),
                    Some(lag) if lag >= waited / 10 => admission.too_late(lag, waited),
                    _ => admission.health().no_answer(),
                })
            }
        }
    }
}
