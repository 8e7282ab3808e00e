//! The last heartbeats of other holders, and since when each has not changed.

use std::{collections::HashMap, sync::Mutex, time::Duration};

use tasklock_core::{__private::lock, backend::Mono, keys::Key};

use crate::layout::Heartbeat;

/// The last heartbeat of each lock that another client holds, as this client has seen it.
///
/// A lock is stale if its heartbeat has not changed for the holder's whole ttl, by the clock of this client. All calls
/// share these observations. So a call that does not wait can replace a dead holder that an earlier call has observed.
#[derive(Debug, Default)]
pub(crate) struct Observations(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    observations: HashMap<Key, Observation>,
    /// The number of observations that starts the next cleanup.
    cleanup_at: usize,
}

#[derive(Debug, Clone, Copy)]
struct Observation {
    heartbeat: Heartbeat,
    ttl: Option<Duration>,
    /// When the first reply with this heartbeat had arrived.
    first_seen: Mono,
    /// When the last reply with this heartbeat had arrived.
    last_seen: Mono,
}

/// A cleanup removes observations of this age. It is longer than any ttl.
const MAX_AGE: Duration = Duration::from_secs(2 * 24 * 3600);
const MAX_COUNT: usize = 65_536;
/// So few observations need no cleanup, and their memory is never freed.
const SMALL_COUNT: usize = 1_024;

impl Observations {
    /// Records the heartbeat in a reply that arrived before `now`. Returns the time until the lock is stale, or `None`
    /// if its lease never expires.
    pub(crate) fn record(&self, key: &Key, heartbeat: Heartbeat, ttl: Option<Duration>, now: Mono) -> Option<Duration> {
        let mut table = lock(&self.0);
        let new = Observation { heartbeat, ttl, first_seen: now, last_seen: now };
        match table.observations.get_mut(key) {
            Some(known) if known.heartbeat == heartbeat => {
                known.last_seen = known.last_seen.max(now);
                return known.time_left(now);
            }
            Some(known) => *known = new,
            None => {
                table.make_room(now);
                table.observations.insert(key.clone(), new);
            }
        }
        new.time_left(now)
    }

    /// Returns the heartbeat if it has not changed for the holder's whole ttl.
    pub(crate) fn stale_heartbeat(&self, key: &Key, now: Mono) -> Option<Heartbeat> {
        let table = lock(&self.0);
        let known = table.observations.get(key)?;
        (known.time_left(now) == Some(Duration::ZERO)).then_some(known.heartbeat)
    }

    /// Removes an observation, because the lock is free, or this client has it.
    pub(crate) fn forget(&self, key: &Key) {
        let mut table = lock(&self.0);
        table.observations.remove(key);
        if table.observations.capacity() > SMALL_COUNT && table.observations.len() < table.observations.capacity() / 8 {
            table.observations.shrink_to(SMALL_COUNT);
        }
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.0).observations.len()
    }
}

impl Table {
    /// Removes old observations if there are many. If too many remain, removes the half that was not seen for longest.
    fn make_room(&mut self, now: Mono) {
        if self.observations.len() < self.cleanup_at.max(SMALL_COUNT) {
            return;
        }
        self.observations.retain(|_, known| now.since(known.last_seen) < MAX_AGE);
        if self.observations.len() >= MAX_COUNT {
            let mut times: Vec<Mono> = self.observations.values().map(|known| known.last_seen).collect();
            let (_, median, _) = times.select_nth_unstable(MAX_COUNT / 2);
            let median = *median;
            self.observations.retain(|_, known| known.last_seen > median);
        }
        self.cleanup_at = (self.observations.len() * 2).min(MAX_COUNT);
    }
}

impl Observation {
    /// Returns the time until the lock is stale, or `None` if its lease never expires.
    fn time_left(&self, now: Mono) -> Option<Duration> {
        self.ttl.map(|ttl| ttl.saturating_sub(now.since(self.first_seen)))
    }
}

#[cfg(test)]
mod tests {
    use tasklock_core::backend::LeaseId;

    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> Mono {
        Mono::from_nanos(seconds * 1_000_000_000)
    }

    fn key(name: &str) -> Key {
        Key::new(name).unwrap()
    }

    #[test]
    fn a_lock_is_stale_after_one_ttl_without_a_heartbeat() {
        let (observations, job) = (Observations::default(), key("job"));
        let heartbeat = |count| Heartbeat { lease_id: LeaseId::from_u128(7), count };
        assert_eq!(observations.record(&job, heartbeat(1), Some(TTL), at(1)), Some(TTL));
        assert_eq!(observations.record(&job, heartbeat(1), Some(TTL), at(9)), Some(Duration::from_secs(2)));
        assert_eq!(
            observations.record(&job, heartbeat(2), Some(TTL), at(10)),
            Some(TTL),
            "a new heartbeat must start the ttl again"
        );
        assert_eq!(observations.stale_heartbeat(&job, at(19)), None);
        assert_eq!(observations.stale_heartbeat(&job, at(20)), Some(heartbeat(2)));
        observations.forget(&job);
        assert_eq!(observations.stale_heartbeat(&job, at(99)), None);
    }

    #[test]
    fn a_lock_that_never_expires_is_never_stale() {
        let (observations, job) = (Observations::default(), key("job"));
        let heartbeat = Heartbeat { lease_id: LeaseId::from_u128(7), count: 1 };
        assert_eq!(observations.record(&job, heartbeat, None, at(1)), None);
        assert_eq!(observations.stale_heartbeat(&job, Mono::NEVER), None);
    }

    #[test]
    fn the_number_of_observations_is_limited() {
        let observations = Observations::default();
        for n in 0..3 * MAX_COUNT as u64 {
            let heartbeat = Heartbeat { lease_id: LeaseId::from_u128(u128::from(n)), count: 1 };
            observations.record(&key(&format!("job:{n}")), heartbeat, Some(TTL), Mono::from_nanos(n));
            assert!(observations.len() <= MAX_COUNT);
        }
        let last = format!("job:{}", 3 * MAX_COUNT - 1);
        assert!(observations.stale_heartbeat(&key(&last), at(100)).is_some(), "the latest observation must remain");
        let late = Mono::from_nanos(0).after(MAX_AGE * 2);
        for n in 0..MAX_COUNT as u64 {
            let heartbeat = Heartbeat { lease_id: LeaseId::from_u128(u128::from(n)), count: 2 };
            observations.record(&key(&format!("new:{n}")), heartbeat, Some(TTL), late);
        }
        assert!(observations.stale_heartbeat(&key(&last), late).is_none(), "unused observations must be forgotten");
    }
}
