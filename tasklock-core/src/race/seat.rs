//! [`Seat`]: one client on one key of a contest.

use std::{collections::HashMap, time::Duration};

use super::contest::Contest;
use crate::{locker::locker::Locker, model::key::name::IntoKey as _};

/// The minimum number of keys in `Held` and `Fresh`: in total, and on each server of a sharded store.
const MIN_KEYS: usize = 16;
const MIN_KEYS_PER_SERVER: usize = 4;
/// How many candidate keys to try in order to cover every server. Enough even for a Redis Cluster master with a single
/// slot.
const MAX_KEY_CANDIDATES: usize = 200_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Seat {
    pub(super) contest: Contest,
    /// The index of the client.
    pub(super) client: usize,
    /// The number of the key, if the contest has several.
    key_number: Option<usize>,
}

impl Seat {
    /// Returns all seats of a contest with this number of clients. `locker` may be the locker of any client.
    pub(super) fn all_of(contest: Contest, clients: usize, locker: &Locker) -> Vec<Seat> {
        if !contest.has_many_keys() {
            return (0..clients).map(|client| Seat { contest, client, key_number: None }).collect();
        }
        let pair = |key_number| {
            [key_number, key_number + 1].map(|client| Seat {
                contest,
                client: client % clients,
                key_number: Some(key_number),
            })
        };
        key_numbers(contest, locker).into_iter().flat_map(pair).collect()
    }

    /// Scales `time` by 50 % to 150 %, depending on the seat. If the keys ran in lockstep, there would be moments with
    /// no recent lease.
    pub(super) fn vary(self, time: Duration) -> Duration {
        let Some(key_number) = self.key_number else { return time };
        let percent = 50 + (key_number * 37 + self.client * 13) % 100;
        time * percent as u32 / 100
    }

    /// Returns the key of this seat. It is also a valid Kubernetes Lease name, as the option `exact_names` requires.
    pub(super) fn key(self) -> String {
        match self.key_number {
            Some(key_number) => format!("doctor-race-{}-{key_number}", self.contest),
            None => format!("doctor-race-{}", self.contest),
        }
    }
}

/// Returns the lowest key numbers that give each server equally many keys, so that a fault of any server affects the
/// contest.
fn key_numbers(contest: Contest, locker: &Locker) -> Vec<usize> {
    let Some(store) = locker.driver().backend().extensions().checkup else { return Vec::from_iter(0..MIN_KEYS) };
    let servers = store.server_count().max(1);
    let share = MIN_KEYS.div_ceil(servers).max(MIN_KEYS_PER_SERVER);
    let mut counts = HashMap::<usize, usize>::new();
    let is_needed = |key_number: &usize| {
        let key = Seat { contest, client: 0, key_number: Some(*key_number) }.key().into_key_in(locker.prefix());
        // Ignore an invalid key here, because each attempt will report it.
        let count = counts.entry(key.map_or(0, |key| store.server_of(&key))).or_default();
        *count += 1;
        *count <= share
    };
    (0..MAX_KEY_CANDIDATES).filter(is_needed).take(servers * share).collect()
}
