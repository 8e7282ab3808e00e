//! The clock of one process. Clocks start at different times and run at slightly different speeds.

use std::time::Duration;

use tasklock_core::backend::Mono;

/// Nanoseconds since the start of the world. No process can read this time.
pub(crate) type TrueTime = u64;

pub(crate) fn later(time: TrueTime, by: Duration) -> TrueTime {
    time.saturating_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX))
}

#[derive(Clone, Copy)]
pub(crate) struct Clock {
    pub(crate) offset: u64,
    /// How much too fast the clock runs, in parts per million.
    pub(crate) drift: i64,
}

impl Clock {
    pub(crate) fn at(self, time: TrueTime) -> Mono {
        let drift = i128::from(time) * i128::from(self.drift) / 1_000_000;
        Mono::from_nanos((self.offset + time).saturating_add_signed(drift as i64))
    }

    /// The first moment at which the clock shows `mono` or later.
    pub(crate) fn when(self, mono: Mono) -> TrueTime {
        if mono == Mono::NEVER {
            return TrueTime::MAX;
        }
        let shown = i128::from(mono.as_nanos()) - i128::from(self.offset);
        let mut time = (shown * 1_000_000 / (1_000_000 + i128::from(self.drift))).max(0) as u64;
        while self.at(time) < mono {
            time += 1;
        }
        time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_may_be_years_away() {
        let clock = Clock { offset: 7, drift: 4_000 };
        let time = later(0, Duration::from_secs(10 * 365 * 24 * 3600));
        assert_eq!(clock.when(clock.at(time)), time);
    }
}
