//! [`Suspicion`]: decides whether the edges that several searches have read existed at one moment.
//!
//! | search with the same waits | shows |
//! |---|---|
//! | the first | All waits have begun. |
//! | the second | The baseline: each counter, read after the first search has ended. |
//! | a later one, with each counter higher by two | No wait had ended by the end of the first search, so all waits existed then. |
//!
//! A rise by one proves nothing, because that write may have been in flight for long. A rise by two is a proof, because
//! a wait sends each write only after the reply to the previous write.

use super::edge::Edge;
use crate::model::lease_id::LeaseId;

/// How far each counter has to rise.
const RISE: u64 = 2;

#[derive(Default)]
pub(super) struct Suspicion {
    waits: Vec<LeaseId>,
    counts: Option<Vec<u64>>,
    /// How many searches have proven the cycle.
    proofs: u64,
}

impl Suspicion {
    /// Takes the edges of a cycle, each with whether it comes from the store. Returns whether the cycle is a deadlock.
    pub(super) fn is_proven_by<'a>(&mut self, cycle: impl Iterator<Item = (&'a Edge, bool)> + Clone) -> bool {
        let waits: Vec<_> = cycle.clone().map(|(edge, _)| edge.wait).collect();
        let counts: Vec<_> = cycle.filter_map(|(edge, is_read)| is_read.then_some(edge.count)).collect();
        let is_proven = if waits == self.waits {
            let first = self.counts.get_or_insert_with(|| counts.clone());
            first.iter().zip(counts).all(|(first, now)| now.saturating_sub(*first) >= RISE)
        } else {
            *self = Suspicion { waits, counts: None, proofs: 0 };
            counts.is_empty()
        };
        self.proofs += u64::from(is_proven);
        is_proven
    }

    /// Whether the next search should come soon. After its own proof, a process still raises its counters for the
    /// others.
    pub(super) fn is_urgent(&self) -> bool {
        self.proofs <= RISE
    }
}
