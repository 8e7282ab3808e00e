//! [`Withdrawn`]: a list of lease IDs that must not get a lock any more.

use std::{
    collections::VecDeque,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use super::request::StepResult;
use crate::{
    error::backend_error::BackendError,
    model::lease_id::LeaseId,
    runtime::{clock::Mono, mutex::lock},
};

/// Remembers withdrawn lease IDs for a minute, in the memory of this process.
///
/// If the outcome of an attempt is unknown, core releases its lease ID with
/// [`Claim::in_doubt`](crate::backend::Claim::in_doubt). The attempt may reach the store after that release. It must
/// then get no lock, because no task would ever release it.
///
/// | an attempt, after core has given it up | where to remember the lease ID |
/// |---|---|
/// | can only run in this process, as with memory and files | here |
/// | ends with its connection, which the backend closes | here |
/// | may still be on the network, as with databases | at the store, which checks it in the step that grants the lock |
///
/// Call [`note`](Withdrawn::note) in `release`, and [`check`](Withdrawn::check) in `try_acquire`, each in the same
/// atomic step as the rest of the call.
#[derive(Debug, Default)]
pub struct Withdrawn {
    any: AtomicBool,
    /// The withdrawn lease IDs, each with the time at which it is forgotten.
    lease_ids: Mutex<VecDeque<(LeaseId, Mono)>>,
}

impl Withdrawn {
    const REMEMBERED: Duration = Duration::from_secs(60);

    /// Records this lease ID as withdrawn, so that `check` rejects it for the next minute.
    pub fn note(&self, lease_id: LeaseId, now: Mono) {
        lock(&self.lease_ids).push_back((lease_id, now.after(Self::REMEMBERED)));
        self.any.store(true, Ordering::Release);
    }

    /// Checks that this lease ID may get a lock. Calls `now` only if the list is not empty.
    ///
    /// # Errors
    ///
    /// [`BackendError::fatal`] if the lease ID was withdrawn.
    pub fn check(&self, lease_id: LeaseId, now: impl FnOnce() -> Mono) -> StepResult<()> {
        if !self.any.load(Ordering::Acquire) {
            return Ok(());
        }
        let now = now();
        let mut lease_ids = lock(&self.lease_ids);
        lease_ids.retain(|(_, until)| *until > now);
        self.any.store(!lease_ids.is_empty(), Ordering::Release);
        if lease_ids.iter().any(|(withdrawn, _)| *withdrawn == lease_id) {
            return Err(BackendError::fatal("this acquisition was already withdrawn"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_withdrawal_is_remembered_for_a_minute() {
        let withdrawn = Withdrawn::default();
        let lease_id = LeaseId::fresh();
        let start = Mono::from_nanos(1);
        assert!(withdrawn.check(lease_id, || panic!("nothing was withdrawn")).is_ok());
        withdrawn.note(lease_id, start);
        let after = |seconds| start.after(Duration::from_secs(seconds));
        assert!(withdrawn.check(lease_id, || after(59)).is_err());
        assert!(withdrawn.check(LeaseId::fresh(), || after(59)).is_ok());
        assert!(withdrawn.check(lease_id, || after(60)).is_ok());
        assert!(!withdrawn.any.load(Ordering::Acquire), "forgotten");
    }
}
