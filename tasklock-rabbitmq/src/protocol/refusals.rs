//! [`Refusals`]: keeps the retries of new keys away from a broker that is at its limit of queues.
//!
//! The broker closes the channel of each refused request. If every retry reached it, a few hundred new keys a second would
//! fill the locker's calls in flight, and the keys that have a queue would starve. So while the broker keeps refusing
//! queues, the retries of a refused key get the same error without a request. Any other key still goes to the broker.

use std::{collections::HashMap, time::Duration};

use tasklock_core::{
    backend::{BackendError, Mono, StepResult},
    keys::Key,
};

/// After this time without a refusal, retries go to the broker again, because it may have room.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// After this time, a refused key goes to the broker in any case, because another client may have created its queue. This
/// is the default `patience`, so that one call makes about one request.
const MEMORY: Duration = Duration::from_secs(10);

/// The keys whose queues the broker has refused lately.
#[derive(Default)]
pub(crate) struct Refusals {
    by_key: HashMap<Key, (Mono, BackendError)>,
    latest: Option<Mono>,
}

impl Refusals {
    pub(crate) fn note(&mut self, key: &Key, error: &BackendError, now: Mono) {
        // Pruning only a full table keeps the cost of a refusal constant.
        if self.by_key.len() == self.by_key.capacity() {
            self.by_key.retain(|_, (at, _)| now.since(*at) < MEMORY);
            self.by_key.reserve(self.by_key.len());
        }
        self.by_key.insert(key.clone(), (now, error.clone()));
        self.latest = Some(now);
    }

    /// Returns the broker's last error for this key, if another request would get it again.
    pub(crate) fn check(&mut self, key: &Key, now: Mono) -> StepResult<()> {
        let Some(latest) = self.latest else { return Ok(()) };
        if now.since(latest) >= MEMORY {
            *self = Refusals::default();
        }
        match self.by_key.get(key) {
            Some((at, error)) if now.since(*at) < MEMORY && now.since(latest) < PROBE_INTERVAL => Err(error.clone()),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> Key {
        Key::new(format!("key-{number}")).unwrap()
    }

    fn at(millis: u64) -> Mono {
        Mono::from_nanos(millis * 1_000_000)
    }

    fn refuse(refusals: &mut Refusals, number: u64, millis: u64) {
        refusals.note(&key(number), &BackendError::transient("at the limit"), at(millis));
    }

    #[test]
    fn only_a_refused_key_stays_away_and_only_while_refusals_continue() {
        let mut refusals = Refusals::default();
        refuse(&mut refusals, 1, 0);
        assert!(refusals.check(&key(2), at(1)).is_ok());
        assert!(refusals.check(&key(1), at(999)).is_err());
        assert!(refusals.check(&key(1), at(1_000)).is_ok());
        refuse(&mut refusals, 2, 9_500);
        assert!(refusals.check(&key(1), at(9_999)).is_err());
        assert!(refusals.check(&key(1), at(10_000)).is_ok());
    }

    #[test]
    fn old_refusals_leave_no_memory_behind() {
        let mut refusals = Refusals::default();
        (0..10_000).for_each(|number| refuse(&mut refusals, number, number * 100));
        assert!(refusals.by_key.capacity() < 1_000, "{}", refusals.by_key.capacity());
        refusals.check(&key(0), at(1_010_000)).unwrap();
        assert_eq!(refusals.by_key.capacity(), 0);
    }
}
