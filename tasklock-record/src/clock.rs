//! [`StoreClock`]: what this process knows of the store's time.

use std::time::Duration;

use tasklock_core::backend::{Mono, wall_micros};

use crate::{record::micros, store::StoreTime};

/// The age at which a reading of the store's clock is stale, so that the backend reads that clock again.
const MAX_READING_AGE: Duration = Duration::from_secs(60);
/// The clocks of this process and of the store differ in speed by at most one part in this many.
const DRIFT_DIVISOR: u64 = 1000;

/// An estimate of the store's time: at the local instant `mono`, it is between `earliest` and `latest`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    pub(crate) mono: Mono,
    /// The lower bound, used to decide whether something has expired.
    pub(crate) earliest: u64,
    /// The upper bound, used to calculate a new expiry.
    pub(crate) latest: u64,
    /// Whether the bounds come from the store's clock. If the store has never reported its time, both come from the
    /// wall clock of this machine.
    pub(crate) is_store_time: bool,
}

impl Now {
    fn at(self, mono: Mono) -> Self {
        let passed = micros(mono.since(self.mono));
        let earliest = self.earliest.saturating_add(passed - passed.div_ceil(DRIFT_DIVISOR));
        let latest = self.latest.saturating_add(passed + passed.div_ceil(DRIFT_DIVISOR));
        Now { mono, earliest, latest, ..self }
    }
}

#[derive(Debug, Default)]
pub(crate) struct StoreClock {
    reading: Option<Now>,
}

impl StoreClock {
    /// Updates the estimate with the time in a reply. Returns how far that time exceeds the previous upper bound.
    pub(crate) fn note(&mut self, time: StoreTime, sent: Mono, received: Mono) -> Duration {
        let earliest = micros(time.since_1970);
        let latest = earliest.saturating_add(micros(time.resolution.saturating_add(received.since(sent))));
        let mut reading = Now { mono: received, earliest, latest, is_store_time: true };
        let expected = self.reading.map_or(reading, |last| last.at(received));
        // Readings that agree narrow each other. If they do not, a clock has jumped, or another server has answered.
        if expected.earliest <= latest && earliest <= expected.latest {
            (reading.earliest, reading.latest) = (earliest.max(expected.earliest), latest.min(expected.latest));
        }
        self.reading = Some(reading);
        Duration::from_micros(earliest.saturating_sub(expected.latest))
    }

    pub(crate) fn now(&self, mono: Mono) -> Now {
        let of_this_machine = || {
            let wall = wall_micros();
            Now { mono, earliest: wall, latest: wall, is_store_time: false }
        };
        self.reading.map_or_else(of_this_machine, |reading| reading.at(mono))
    }

    pub(crate) fn is_known(&self) -> bool {
        self.reading.is_some()
    }

    pub(crate) fn is_fresh(&self, mono: Mono) -> bool {
        self.reading.is_some_and(|reading| mono.since(reading.mono) < MAX_READING_AGE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(clock: &mut StoreClock, date: u64, sent_ms: u64, received_ms: u64) -> Duration {
        let time = StoreTime::new(Duration::from_secs(date), Duration::from_secs(1));
        clock.note(time, Mono::from_nanos(sent_ms * 1_000_000), Mono::from_nanos(received_ms * 1_000_000))
    }

    fn millis(clock: &StoreClock, at_ms: u64) -> (u64, u64) {
        let now = clock.now(Mono::from_nanos(at_ms * 1_000_000));
        (now.earliest / 1000, now.latest / 1000)
    }

    #[test]
    fn the_bounds_cover_the_resolution_the_round_trip_and_the_drift() {
        let mut clock = StoreClock::default();
        note(&mut clock, 100, 0, 200);
        assert_eq!(millis(&clock, 200), (100_000, 101_200));
        assert_eq!(millis(&clock, 10_200), (109_990, 111_210));
    }

    #[test]
    fn readings_narrow_each_other_until_the_clock_jumps() {
        let mut clock = StoreClock::default();
        note(&mut clock, 100, 0, 0);
        assert_eq!(note(&mut clock, 101, 100, 100), Duration::ZERO);
        assert_eq!(millis(&clock, 100), (101_000, 101_100));
        assert_eq!(note(&mut clock, 200, 100, 100).as_secs(), 98);
        assert_eq!(millis(&clock, 100), (200_000, 201_000));
        assert_eq!(note(&mut clock, 50, 100, 100), Duration::ZERO);
        assert_eq!(millis(&clock, 100), (50_000, 51_000));
    }
}
