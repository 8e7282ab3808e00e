//! [`Seat`]: one client on one key of a contest.

use super::contest::Contest;

/// The number of keys of [`Contest::Held`].
const HELD_KEYS: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Seat {
    pub(super) contest: Contest,
    /// The index of the client.
    pub(super) client: usize,
    /// The number of the key, if the contest has several.
    lane: Option<usize>,
}

impl Seat {
    /// Returns all seats of a contest among this number of clients.
    pub(super) fn all_of(contest: Contest, clients: usize) -> Vec<Seat> {
        if contest != Contest::Held {
            return (0..clients).map(|client| Seat { contest, client, lane: None }).collect();
        }
        let pair = |lane| [lane, lane + 1].map(|client| Seat { contest, client: client % clients, lane: Some(lane) });
        (0..HELD_KEYS).flat_map(pair).collect()
    }

    /// The key is also a valid name of a Lease in Kubernetes, for the option `exact_names`.
    pub(super) fn key(self) -> String {
        match self.lane {
            Some(lane) => format!("doctor-race-{}-{lane}", self.contest),
            None => format!("doctor-race-{}", self.contest),
        }
    }
}
