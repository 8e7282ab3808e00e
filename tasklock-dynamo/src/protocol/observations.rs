//! Tracks the last item that this client has seen of each lock, and how long each holder has gone without a renewal.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use tasklock_core::{__private::lock, backend::Mono, keys::Key};

use super::starvation::Reign;
use crate::layout::{Heartbeat, StoredLease, StoredLock, reply_time::ReplyTime};

/// The locks that other clients hold, and the groups that this client has seen.
///
/// A holder is *dead* if its heartbeat has not changed for its whole ttl, by the clock of this client or its
/// stamp. A lock is *stale* if all its holders are dead. All calls share these observations. So a call that does not
/// wait can replace a dead holder that an earlier call has observed.
#[derive(Debug, Default)]
pub(crate) struct Observations(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    observations: HashMap<Key, Arc<Observation>>,
    /// The number of observations that starts the next cleanup.
    cleanup_at: usize,
}

#[derive(Debug)]
pub(crate) struct Observation {
    pub(crate) lock: StoredLock,
    /// One entry per holder, in the order of `lock.holders()`.
    silences: Vec<Silence>,
    /// When the reply with this item had arrived.
    last_seen: Mono,
    pub(super) reign: Reign,
}

/// What this client knows about the time since the last heartbeat of a holder.
#[derive(Debug, Clone, Copy)]
struct Silence {
    /// When the first reply with the heartbeat had arrived.
    first_seen: Mono,
    /// When the lease expires according to the holder's stamp.
    stamped_end: Option<Mono>,
}

/// A cleanup removes observations of this age. It is longer than any ttl.
const MAX_AGE: Duration = Duration::from_secs(2 * 24 * 3600);
const MAX_COUNT: usize = 65_536;
/// Below this number of observations, the table is neither cleaned up nor shrunk.
const SMALL_COUNT: usize = 1_024;

impl Observations {
    /// Records the item in a reply that arrived before `now`.
    pub(crate) fn record(&self, key: &Key, item: StoredLock, time: Option<ReplyTime>, now: Mono) -> Arc<Observation> {
        if item.lease.is_none() {
            self.forget(key);
            let reign = Reign::begin(now);
            return Arc::new(Observation { lock: item, silences: Vec::new(), last_seen: now, reign });
        }
        let mut table = lock(&self.0);
        if !table.observations.contains_key(key) {
            table.make_room(now);
        }
        // Ignore an observation from before a downgrade, because a downgrade restarts the holder's heartbeat count.
        let known = table.observations.get(key).filter(|known| known.lock.group.is_some() == item.group.is_some());
        let silence = |holder| {
            let earlier = known.and_then(|known| known.silence(holder));
            let mut silence = earlier.unwrap_or(Silence { first_seen: now, stamped_end: None });
            let stamped_end = left_by_stamp(holder, time).map(|left| now.after(left));
            // Keep the earliest expiry. `Date` is coarse, so estimates vary, and `take_over` would mistake a later
            // expiry for a renewal.
            silence.stamped_end = silence.stamped_end.into_iter().chain(stamped_end).min();
            silence
        };
        let silences = item.holders().iter().map(silence).collect();
        let reign = known.and_then(|known| known.reign.continued(&known.lock, known.last_seen, &item));
        let reign = reign.unwrap_or(Reign::begin(now));
        let new = Arc::new(Observation { silences, lock: item, last_seen: now, reign });
        table.observations.insert(key.clone(), new.clone());
        new
    }

    pub(crate) fn last(&self, key: &Key) -> Option<Arc<Observation>> {
        lock(&self.0).observations.get(key).cloned()
    }

    /// Removes an observation, because the lock is free, or this client holds it alone.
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
    /// Returns each holder with the time until it is dead, or `None` if its lease never expires.
    pub(crate) fn holders(&self, now: Mono) -> impl Iterator<Item = (&StoredLease, Option<Duration>)> {
        self.silences().map(move |(holder, silence)| (holder, silence.left(holder, now)))
    }

    /// Returns the holders that were dead when the item was seen.
    pub(crate) fn dead(&self) -> impl Iterator<Item = &StoredLease> {
        self.holders(self.last_seen).filter(|(_, left)| *left == Some(Duration::ZERO)).map(|(holder, _)| holder)
    }

    /// Returns the lock's heartbeat if all its holders are dead. A takeover must require that this heartbeat is
    /// unchanged.
    pub(crate) fn stale_heartbeat(&self, now: Mono) -> Option<Heartbeat> {
        let is_stale = self.holders(now).all(|(_, left)| left == Some(Duration::ZERO));
        self.lock.lease.as_ref().filter(|_| is_stale).map(|lease| lease.heartbeat)
    }

    fn silences(&self) -> impl Iterator<Item = (&StoredLease, &Silence)> {
        self.lock.holders().iter().zip(&self.silences)
    }

    fn silence(&self, holder: &StoredLease) -> Option<Silence> {
        // Compare tokens too: if a delayed request adds a member again, its heartbeat count restarts, but it gets a new
        // token.
        let is_unchanged = |known: &StoredLease| (known.heartbeat, known.token) == (holder.heartbeat, holder.token);
        self.silences.get(self.lock.holders().iter().position(is_unchanged)?).copied()
    }
}

impl Silence {
    /// Returns the time until the holder is dead, or `None` if its lease never expires.
    fn left(self, holder: &StoredLease, now: Mono) -> Option<Duration> {
        let observed = holder.ttl?.saturating_sub(now.since(self.first_seen));
        Some(self.stamped_end.map_or(observed, |end| observed.min(end.since(now))))
    }
}

/// Returns the time from a reply until a holder's lease expires according to its stamp.
fn left_by_stamp(holder: &StoredLease, time: Option<ReplyTime>) -> Option<Duration> {
    Some(holder.stamp?.time_left(holder.ttl?, time?))
}

#[cfg(test)]
mod tests {
    use aws_sdk_dynamodb::types::AttributeValue::{N, S};

    use super::*;
    use crate::layout::Item;

    fn at(seconds: u64) -> Mono {
        Mono::from_nanos(seconds * 1_000_000_000)
    }

    fn key(name: &str) -> Key {
        Key::new(name).unwrap()
    }

    fn held(beat: u64, ttl_seconds: Option<u64>) -> StoredLock {
        let numbers = [("hb", Some(beat)), ("tok", Some(1)), ("ld", ttl_seconds.map(|seconds| seconds * 1000))];
        let numbers = numbers.into_iter().filter_map(|(name, value)| Some((name.to_owned(), N(value?.to_string()))));
        let item: Item = numbers.chain([("own".to_owned(), S("7".repeat(32)))]).collect();
        StoredLock::read("locks", "job", Some(&item)).unwrap()
    }

    fn stale_beat(observations: &Observations, key: &Key, now: Mono) -> Option<u64> {
        Some(observations.last(key)?.stale_heartbeat(now)?.count)
    }

    #[test]
    fn a_lock_is_stale_after_one_ttl_without_a_heartbeat() {
        let observations = Observations::default();
        let job = key("job");
        let left =
            |beat, now| observations.record(&job, held(beat, Some(10)), None, at(now)).holders(at(now)).next()?.1;
        assert_eq!(left(1, 1), Some(Duration::from_secs(10)));
        assert_eq!(left(1, 9), Some(Duration::from_secs(2)));
        assert_eq!(left(2, 10), Some(Duration::from_secs(10)), "a new heartbeat must start the ttl again");
        assert_eq!(stale_beat(&observations, &job, at(19)), None);
        assert_eq!(stale_beat(&observations, &job, at(20)), Some(2));
        observations.forget(&job);
        assert_eq!(stale_beat(&observations, &job, at(99)), None);
    }

    #[test]
    fn a_lock_that_never_expires_is_never_stale() {
        let observations = Observations::default();
        let job = key("job");
        observations.record(&job, held(1, None), None, at(1));
        assert_eq!(stale_beat(&observations, &job, Mono::NEVER), None);
    }

    #[test]
    fn the_number_of_observations_is_limited() {
        let observations = Observations::default();
        let item = held(1, Some(10));
        for n in 0..3 * MAX_COUNT as u64 {
            observations.record(&key(&format!("job:{n}")), item.clone(), None, Mono::from_nanos(n));
            assert!(observations.len() <= MAX_COUNT);
        }
        let last = key(&format!("job:{}", 3 * MAX_COUNT - 1));
        assert!(observations.last(&last).is_some(), "the latest observation must remain");
        let late = Mono::from_nanos(0).after(MAX_AGE * 2);
        for n in 0..MAX_COUNT as u64 {
            observations.record(&key(&format!("new:{n}")), item.clone(), None, late);
        }
        assert!(observations.last(&last).is_none(), "unused observations must be forgotten");
    }
}
