//! The keys whose leases this client has ended recently.

use std::mem;

use hashbrown::HashMap;
use tasklock_core::{backend::Mono, keys::Key};

use crate::layout::slot::Slot;

/// Maximum number of targets in one generation of the history.
const GENERATION_CAPACITY: usize = 16_384;

/// A lock, pool or lease to check after a failover, because the new master may have missed a release or revocation.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) enum SweepTarget {
    /// Any lease of this client on this lock.
    Lock(Key),
    /// Any lease of this client in this pool.
    Pool(Key),
    /// The lease with this ID, which may belong to another client.
    Revoked(Key, String),
}

impl SweepTarget {
    pub(super) fn key(&self) -> &Key {
        let (SweepTarget::Lock(key) | SweepTarget::Pool(key) | SweepTarget::Revoked(key, _)) = self;
        key
    }
}

/// Remembers each target until its leases would have expired.
///
/// Targets are kept in two generations. The older generation is dropped as a whole when all its leases would have
/// expired, or when the newer generation is full.
#[derive(Default)]
pub(super) struct History {
    newer: Generation,
    older: Generation,
    forgotten: Option<Forgotten>,
}

#[derive(Default)]
struct Generation {
    /// The slot of each target, and when its last lease would have expired.
    targets: HashMap<SweepTarget, (Option<Slot>, Mono)>,
    last_end: Option<Mono>,
}

/// A summary of the targets that were evicted because the history was full.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Forgotten {
    /// The longest common prefix of the evicted keys.
    pub(super) begin: String,
    /// When their last lease would have expired.
    pub(super) last_end: Mono,
}

impl History {
    pub(super) fn add(&mut self, target: SweepTarget, slot: Option<Slot>, lease_end: Mono, now: Mono) {
        if self.newer.targets.len() >= GENERATION_CAPACITY || self.older.last_end <= Some(now) {
            let dropped = mem::replace(&mut self.older, mem::take(&mut self.newer));
            self.forgotten.take_if(|forgotten| forgotten.last_end <= now);
            for (target, (_, end)) in dropped.targets.iter().filter(|(_, (_, end))| *end > now) {
                self.forget(target.key().as_str(), *end);
            }
        }
        let (_, end) = self.newer.targets.entry(target).or_insert((slot, lease_end));
        *end = lease_end.max(*end);
        self.newer.last_end = self.newer.last_end.max(Some(lease_end));
    }

    fn forget(&mut self, key: &str, last_end: Mono) {
        let forgotten = self.forgotten.get_or_insert_with(|| Forgotten { begin: key.to_owned(), last_end });
        forgotten.last_end = last_end.max(forgotten.last_end);
        while !key.starts_with(&forgotten.begin) {
            forgotten.begin.pop();
        }
    }

    /// Returns each target with its slot, and the end of its leases. A target may appear twice.
    pub(super) fn targets(&self) -> impl Iterator<Item = (&SweepTarget, Option<Slot>, Mono)> {
        self.older.targets.iter().chain(&self.newer.targets).map(|(target, (slot, end))| (target, *slot, *end))
    }

    pub(super) fn forgotten(&self, now: Mono) -> Option<Forgotten> {
        self.forgotten.clone().filter(|forgotten| forgotten.last_end > now)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tasklock_core::backend::Clock;

    use super::*;

    const TTL: Duration = Duration::from_secs(30);

    fn add(history: &mut History, number: usize, now: Mono) {
        history.add(SweepTarget::Lock(Key::new(format!("app:{number}")).unwrap()), None, now.after(TTL), now);
    }

    #[tokio::test]
    async fn memory_follows_the_keys_and_not_the_releases() {
        let mut history = History::default();
        let start = Clock::current().now();
        (0..GENERATION_CAPACITY * 3).for_each(|number| add(&mut history, number % 100, start));
        assert!(history.targets().count() <= 200 && history.forgotten(start).is_none());
        for round in 1..=2 {
            add(&mut history, 0, start.after(TTL * round));
        }
        assert_eq!((history.targets().count(), history.forgotten(start)), (2, None), "the leases have expired");
    }

    #[tokio::test]
    async fn too_many_keys_leave_their_common_beginning() {
        let mut history = History::default();
        let now = Clock::current().now();
        (0..GENERATION_CAPACITY * 3).for_each(|number| add(&mut history, number, now));
        assert!((GENERATION_CAPACITY..=GENERATION_CAPACITY * 2).contains(&history.targets().count()));
        assert_eq!(history.forgotten(now), Some(Forgotten { begin: "app:".to_owned(), last_end: now.after(TTL) }));
        assert_eq!(history.forgotten(now.after(TTL)), None);
    }
}
