//! [`Stopwatch`]: measures elapsed time, allowing for jumps of the wall clock that a server on this machine uses.
//!
//! The wall clock can step ahead, and the server then ends a lease that much earlier. The clock may also step back
//! before the check, so a thread samples it.

use std::{
    fmt,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use crate::runtime::{
    clock::{Clock, Mono, boot_time, wall_micros},
    mutex::lock,
};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(1);

/// Tracks elapsed time on the monotonic clock and on the wall clock. `Display` shows both.
#[derive(Debug)]
pub struct Stopwatch {
    clock: Clock,
    start: Mono,
    wall_start: u64,
    offset: Arc<Mutex<Offset>>,
}

/// The history of the wall clock minus the monotonic clock, in microseconds.
#[derive(Debug)]
struct Offset {
    lowest: i128,
    largest_rise: u64,
}

impl Stopwatch {
    /// Starts to sample both clocks, until the value is dropped.
    #[must_use]
    pub fn start() -> Self {
        let offset = Arc::new(Mutex::new(Offset::new()));
        lock(&offset).sample();
        let sampled = Arc::downgrade(&offset);
        thread::spawn(move || {
            while let Some(offset) = sampled.upgrade() {
                lock(&offset).sample();
                thread::sleep(SAMPLE_INTERVAL);
            }
        });
        let clock = Clock::current();
        Stopwatch { clock, start: clock.now(), wall_start: wall_micros(), offset }
    }

    /// Returns the wall clock's largest gain on the monotonic clock, between any two moments since the start.
    #[must_use]
    pub fn wall_gain(&self) -> Duration {
        let mut offset = lock(&self.offset);
        offset.sample();
        Duration::from_micros(offset.largest_rise)
    }

    /// Returns the longest time that a server can have measured since the start.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.clock.now().since(self.start) + self.wall_gain()
    }
}

impl Offset {
    fn new() -> Self {
        Offset { lowest: i64::MAX.into(), largest_rise: 0 }
    }

    fn sample(&mut self) {
        let monotonic = || boot_time().as_micros() as i128;
        // Add 1 µs to the upper bound, because each reading is rounded down.
        self.record(monotonic(), wall_micros().into(), monotonic() + 1);
    }

    /// Records a sample. `before` and `after` are monotonic readings around `wall`, so that a thread pause is not taken
    /// for a clock jump.
    fn record(&mut self, before: i128, wall: i128, after: i128) {
        let rise = u64::try_from(wall - after - self.lowest).unwrap_or(0);
        self.largest_rise = self.largest_rise.max(rise);
        self.lowest = self.lowest.min(wall - before);
    }
}

impl fmt::Display for Stopwatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let monotonic = self.clock.now().since(self.start);
        let wall = (wall_micros() as f64 - self.wall_start as f64) / 1e6;
        let gain = self.wall_gain();
        write!(
            f,
            "after {monotonic:?} by the monotonic clock, and {wall}s by the wall clock, which gained up to {gain:?}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn largest_rise(samples: &[[i128; 3]]) -> u64 {
        let mut offset = Offset::new();
        samples.iter().for_each(|[before, wall, after]| offset.record(*before, *wall, *after));
        offset.largest_rise
    }

    #[test]
    fn only_a_step_ahead_is_allowed_for() {
        assert_eq!(largest_rise(&[[0, 100, 0], [10, 129, 10], [20, 120, 20]]), 19, "ahead, and back");
        assert_eq!(largest_rise(&[[0, 100, 0], [10, 105, 10], [20, 120, 20]]), 5, "back, and ahead");
        assert_eq!(largest_rise(&[[0, 100, 0], [10, 105, 10]]), 0, "only back");
        assert_eq!(largest_rise(&[[0, 100, 50], [60, 190, 90]]), 0, "a paused thread");
    }
}
