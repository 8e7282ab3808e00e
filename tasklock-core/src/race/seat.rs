//! [`Seat`]: one client on one key of a contest.

use std::{collections::HashMap, time::Duration};

use super::contest::Contest;
use crate::{key::name::IntoKey as _, locker::locker::Locker};

/// The fewest keys of a contest that has lanes: in all, and on each server of a sharded store.
const LANES: usize = 16;
const LANES_PER_SERVER: usize = 4;
/// The search for keys on each server ends here. That is enough for a master of a Redis Cluster with a single slot.
const LAST_LANE: usize = 200_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Seat {
    pub(super) contest: Contest,
    /// The index of the client.
    pub(super) client: usize,
    /// The number of the key, if the contest has several.
    lane: Option<usize>,
}

impl Seat {
    /// Returns all seats of a contest among this number of clients. `locker` is one of them.
    pub(super) fn all_of(contest: Contest, clients: usize, locker: &Locker) -> Vec<Seat> {
        if !contest.has_lanes() {
            return (0..clients).map(|client| Seat { contest, client, lane: None }).collect();
        }
        let pair = |lane| [lane, lane + 1].map(|client| Seat { contest, client: client % clients, lane: Some(lane) });
        lanes(contest, locker).into_iter().flat_map(pair).collect()
    }

    /// Varies a time by up to a half, for each seat differently. Lanes that kept in step would all have old leases at the same moment.
    pub(super) fn vary(self, time: Duration) -> Duration {
        let Some(lane) = self.lane else { return time };
        let percent = 50 + (lane * 37 + self.client * 13) % 100;
        time * percent as u32 / 100
    }

    /// The key is also a valid name of a Lease in Kubernetes, for the option `exact_names`.
    pub(super) fn key(self) -> String {
        match self.lane {
            Some(lane) => format!("doctor-race-{}-{lane}", self.contest),
            None => format!("doctor-race-{}", self.contest),
        }
    }
}

/// Returns the lowest lanes that give each server the same number of keys, so that a fault of any server meets some.
fn lanes(contest: Contest, locker: &Locker) -> Vec<usize> {
    let Some(store) = locker.driver().backend().extensions().checkup else { return Vec::from_iter(0..LANES) };
    let servers = store.server_count().max(1);
    let share = LANES.div_ceil(servers).max(LANES_PER_SERVER);
    let mut counts = HashMap::<usize, usize>::new();
    let is_needed = |lane: &usize| {
        let key = Seat { contest, client: 0, lane: Some(*lane) }.key().into_key_in(locker.prefix());
        // Each attempt reports an invalid key.
        let count = counts.entry(key.map_or(0, |key| store.server_of(&key))).or_default();
        *count += 1;
        *count <= share
    };
    (0..LAST_LANE).filter(is_needed).take(servers * share).collect()
}
