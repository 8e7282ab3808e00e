//! The acquisitions of this client, and the ballots for which they have requested votes.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tasklock_core::{
    __private::lock,
    backend::{Applied, BackendError, LeaseId, Mono, StepResult},
};

use super::ballots::Ballots;

/// How long to remember an attempt that found the lock held, so that a duplicate of the attempt is rejected.
const REFUSED_RETENTION: Duration = Duration::from_secs(1);
/// How long a released acquisition is remembered, at least.
const RELEASED_RETENTION: Duration = Duration::from_secs(60);

/// The acquisitions of this client, each from before its first request until its release.
#[derive(Debug, Default)]
pub(super) struct Acquisitions(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    by_lease_id: HashMap<LeaseId, Acquisition>,
    /// Released acquisitions that are still remembered, with the time of the release.
    released: VecDeque<(Mono, LeaseId)>,
    /// Recent attempts that found the lock held: the time, the lease ID and the attempt number.
    refused: VecDeque<(Mono, LeaseId, u32)>,
}

#[derive(Clone, Debug)]
struct Acquisition {
    /// The ballot of the first request; 0 before it. Nodes notify the waiter with the lowest first ballot.
    first_ballot: u64,
    /// The ballot of the latest request; 0 before the first request.
    last_ballot: u64,
    /// Whether the next request uses the last ballot again. Nodes may still have votes for it.
    is_ballot_open: bool,
    had_majority: bool,
    has_running_attempt: bool,
    /// Whether an attempt has failed, and core will release this lease ID.
    has_failed: bool,
    is_released: bool,
    names: Arc<str>,
}

impl Acquisition {
    fn new(names: Arc<str>) -> Self {
        Acquisition {
            first_ballot: 0,
            last_ballot: 0,
            is_ballot_open: false,
            had_majority: false,
            has_running_attempt: false,
            has_failed: false,
            is_released: false,
            names,
        }
    }
}

impl Acquisitions {
    /// Begins an attempt with this number. A duplicate call fails in two cases:
    ///
    /// - Another attempt of this acquisition is running. It may withdraw votes that both attempts would count.
    /// - This attempt has just found the lock held. Its caller may have gone, and would never release the lock.
    pub(super) fn begin(
        &self,
        lease_id: LeaseId,
        number: u32,
        now: Mono,
        names: impl FnOnce() -> Arc<str>,
    ) -> StepResult<Election<'_>> {
        let mut state = self.state();
        while state.refused.front().is_some_and(|(at, ..)| at.after(REFUSED_RETENTION) <= now) {
            state.refused.pop_front();
        }
        if state.refused.iter().any(|(_, refused, of)| (*refused, *of) == (lease_id, number)) {
            return Err(BackendError::transient("redis quorum: this request was already answered"));
        }
        let is_first = !state.by_lease_id.contains_key(&lease_id);
        let acquisition = state.by_lease_id.entry(lease_id).or_insert_with(|| Acquisition::new(names()));
        if acquisition.is_released {
            return Err(withdrawn());
        }
        if acquisition.has_running_attempt {
            return Err(BackendError::transient("redis quorum: another request of this acquisition is in progress"));
        }
        acquisition.has_running_attempt = true;
        Ok(Election { acquisitions: self, lease_id, number, is_first, names: acquisition.names.clone() })
    }

    /// Returns the last ballot and the owner's names, if the acquisition has requested votes.
    pub(super) fn last_ballot(&self, lease_id: LeaseId) -> Option<(u64, Arc<str>)> {
        let state = self.state();
        let acquisition = state.by_lease_id.get(&lease_id).filter(|acquisition| acquisition.last_ballot > 0)?;
        Some((acquisition.last_ballot, acquisition.names.clone()))
    }

    /// Prevents further grants to this lease ID, for at least the time `keep`. Returns the last ballot, and whether it
    /// had a majority.
    pub(super) fn release(&self, lease_id: LeaseId, in_doubt: bool, now: Mono, keep: Duration) -> Option<(u64, bool)> {
        let mut state = self.state();
        while let Some((at, old)) = state.released.front().copied() {
            if at.after(keep.max(RELEASED_RETENTION)) > now {
                break;
            }
            state.released.pop_front();
            state.by_lease_id.remove(&old);
        }
        let is_new = !state.by_lease_id.contains_key(&lease_id);
        if is_new && !in_doubt {
            return None;
        }
        let acquisition = state.by_lease_id.entry(lease_id).or_insert_with(|| Acquisition::new(Arc::default()));
        let last = (acquisition.last_ballot, acquisition.had_majority);
        if !std::mem::replace(&mut acquisition.is_released, true) {
            state.released.push_back((now, lease_id));
        }
        Some(last).filter(|(ballot, _)| *ballot > 0)
    }

    /// Forgets an acquisition that has ended and has no more requests in progress.
    pub(super) fn forget(&self, lease_id: LeaseId) {
        let mut state = self.state();
        state.by_lease_id.remove(&lease_id);
        if let Some(index) = state.released.iter().rposition(|(_, released)| *released == lease_id) {
            state.released.remove(index);
        }
    }

    pub(super) fn len(&self) -> usize {
        let state = self.state();
        state.by_lease_id.len().max(state.released.len())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }
}

/// A running attempt to get the votes of a majority. If its caller drops it, the next attempt uses the same ballot.
#[derive(Debug)]
pub(super) struct Election<'a> {
    acquisitions: &'a Acquisitions,
    lease_id: LeaseId,
    number: u32,
    /// Whether no earlier attempt of this acquisition is remembered.
    is_first: bool,
    pub(super) names: Arc<str>,
}

impl Election<'_> {
    /// Returns the ballot for the next request, and remembers it for the release.
    pub(super) fn ballot(&self, ballots: &Ballots) -> StepResult<Ballot> {
        let mut state = self.acquisitions.state();
        let acquisition = state.by_lease_id.get_mut(&self.lease_id).filter(|acquisition| !acquisition.is_released);
        let acquisition = acquisition.ok_or_else(withdrawn)?;
        let before = acquisition.last_ballot;
        if !acquisition.is_ballot_open {
            acquisition.last_ballot = ballots.next()?;
            acquisition.is_ballot_open = true;
        }
        if acquisition.first_ballot == 0 {
            acquisition.first_ballot = acquisition.last_ballot;
        }
        let abandoned = Some(before).filter(|before| *before > 0 && *before != acquisition.last_ballot);
        Ok(Ballot { number: acquisition.last_ballot, abandoned, first: acquisition.first_ballot })
    }

    /// Makes the next request use a new ballot.
    pub(super) fn abandon_ballot(&self) {
        self.change(|acquisition| acquisition.is_ballot_open = false);
    }

    /// Notes that the ballot has a majority. Returns `false` if the acquisition was released meanwhile.
    pub(super) fn note_majority(&self) -> bool {
        let note = |acquisition: &mut Acquisition| {
            acquisition.had_majority = true;
            !acquisition.is_released
        };
        self.change(note).unwrap_or(false)
    }

    /// Ends the attempt with an error. Returns whether the acquisition is forgotten: core does not release a lease ID
    /// whose attempts had no effect.
    pub(super) fn fail(self, applied: Applied) -> bool {
        let mut state = self.acquisitions.state();
        let Some(acquisition) = state.by_lease_id.get_mut(&self.lease_id) else { return true };
        acquisition.has_failed = true;
        let is_over = self.is_first && applied == Applied::No && !acquisition.is_released;
        if is_over {
            state.by_lease_id.remove(&self.lease_id);
        }
        is_over
    }

    /// Ends the attempt because the lock is busy. Core releases the lease ID only if the caller waits, or after an
    /// error.
    pub(super) fn refuse(self, now: Mono, waits: bool) {
        let mut state = self.acquisitions.state();
        state.refused.push_back((now, self.lease_id, self.number));
        let is_over = |acquisition: &Acquisition| !acquisition.has_failed && !acquisition.is_released;
        if !waits && state.by_lease_id.get(&self.lease_id).is_some_and(is_over) {
            state.by_lease_id.remove(&self.lease_id);
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut Acquisition) -> T) -> Option<T> {
        self.acquisitions.state().by_lease_id.get_mut(&self.lease_id).map(change)
    }
}

impl Drop for Election<'_> {
    fn drop(&mut self) {
        self.change(|acquisition| acquisition.has_running_attempt = false);
    }
}

/// The ballot of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Ballot {
    pub(super) number: u64,
    /// The previous ballot, if this request replaces it. Its votes do not count for the new ballot.
    pub(super) abandoned: Option<u64>,
    /// The first ballot of this acquisition.
    pub(super) first: u64,
}

fn withdrawn() -> BackendError {
    BackendError::fatal("redis quorum: this acquisition was already withdrawn")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Mono = Mono::from_nanos(1_000_000_000);
    const KEEP: Duration = Duration::from_secs(90);

    fn begin(acquisitions: &Acquisitions, lease_id: LeaseId) -> Election<'_> {
        acquisitions.begin(lease_id, 0, NOW, Arc::default).unwrap()
    }

    #[test]
    fn a_ballot_stays_until_it_is_abandoned() {
        let acquisitions = Acquisitions::default();
        let ballots = Ballots::default();
        let lease_id = LeaseId::fresh();
        let attempt = begin(&acquisitions, lease_id);
        let first = attempt.ballot(&ballots).unwrap();
        assert_eq!((first.abandoned, first.first), (None, first.number));
        assert_eq!(attempt.ballot(&ballots).unwrap(), first);
        drop(attempt);
        let attempt = begin(&acquisitions, lease_id);
        assert_eq!(attempt.ballot(&ballots).unwrap(), first);
        attempt.abandon_ballot();
        let second = attempt.ballot(&ballots).unwrap();
        assert!(second.number > first.number);
        assert_eq!((second.abandoned, second.first), (Some(first.number), first.number));
        assert!(attempt.note_majority());
        drop(attempt);
        let last = acquisitions.release(lease_id, false, NOW, KEEP);
        assert_eq!(last, Some((second.number, true)), "the release must end all ballots");
        acquisitions.forget(lease_id);
        assert_eq!(acquisitions.len(), 0);
    }

    /// Otherwise, the second attempt would count votes that the first one is about to withdraw.
    #[test]
    fn an_acquisition_has_one_attempt_at_a_time() {
        let acquisitions = Acquisitions::default();
        let lease_id = LeaseId::fresh();
        let attempt = begin(&acquisitions, lease_id);
        assert!(acquisitions.begin(lease_id, 0, NOW, Arc::default).unwrap_err().is_retryable());
        drop(attempt);
        begin(&acquisitions, lease_id).refuse(NOW, false);
        assert_eq!(acquisitions.len(), 0, "a refused acquisition is still remembered");
    }

    /// The caller knows that the lock is busy, and may have gone.
    #[test]
    fn a_copy_of_a_refused_attempt_fails() {
        let acquisitions = Acquisitions::default();
        let lease_id = LeaseId::fresh();
        begin(&acquisitions, lease_id).refuse(NOW, false);
        assert!(acquisitions.begin(lease_id, 0, NOW, Arc::default).unwrap_err().is_retryable());
        assert!(acquisitions.begin(lease_id, 1, NOW, Arc::default).is_ok(), "the next attempt is no copy");
        assert!(acquisitions.begin(lease_id, 0, NOW.after(REFUSED_RETENTION), Arc::default).is_ok());
    }

    #[test]
    fn a_failed_acquisition_is_remembered_only_if_core_will_release_it() {
        let acquisitions = Acquisitions::default();
        let lease_id = LeaseId::fresh();
        assert!(begin(&acquisitions, lease_id).fail(Applied::No));
        assert_eq!(acquisitions.len(), 0);
        assert!(!begin(&acquisitions, lease_id).fail(Applied::Unknown));
        assert!(!begin(&acquisitions, lease_id).fail(Applied::No), "the earlier attempt may have votes");
        assert_eq!(acquisitions.len(), 1);
    }

    #[test]
    fn a_withdrawn_acquisition_sends_no_more_requests() {
        let acquisitions = Acquisitions::default();
        let ballots = Ballots::default();
        let lease_id = LeaseId::fresh();
        let attempt = begin(&acquisitions, lease_id);
        let ballot = attempt.ballot(&ballots).unwrap();
        assert_eq!(acquisitions.release(lease_id, true, NOW, KEEP), Some((ballot.number, false)));
        assert!(!attempt.note_majority(), "a withdrawn acquisition got the lock");
        attempt.abandon_ballot();
        assert!(attempt.ballot(&ballots).is_err(), "a withdrawn acquisition got another ballot");
        drop(attempt);
        // The release may come before the first attempt.
        let late = LeaseId::fresh();
        assert_eq!(acquisitions.release(late, true, NOW, KEEP), None);
        assert!(!acquisitions.begin(late, 0, NOW, Arc::default).unwrap_err().is_retryable());
        assert_eq!(acquisitions.release(LeaseId::fresh(), false, NOW, KEEP), None);
        assert_eq!(acquisitions.len(), 2);
        acquisitions.release(LeaseId::fresh(), false, NOW.after(KEEP), KEEP);
        assert_eq!(acquisitions.len(), 0, "old acquisitions are still remembered");
    }
}
