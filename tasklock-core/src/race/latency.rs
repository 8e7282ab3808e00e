//! [`Latency`], and a histogram whose size does not grow with the length of a race.

use std::{collections::BTreeMap, time::Duration};

/// How long the answered attempts of a contest took, including their wait for the lock. Percentiles are rounded up by
/// at most 7 %.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Latency {
    /// Half of the attempts took at most this long.
    pub median: Duration,
    /// 99 % of the attempts took at most this long.
    pub p99: Duration,
    /// The slowest attempt.
    pub max: Duration,
}

#[derive(Default)]
pub(super) struct Histogram {
    /// The number of attempts, by the upper end of their bucket.
    buckets: BTreeMap<Duration, u64>,
    max: Duration,
}

impl Histogram {
    pub(super) fn add(&mut self, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX / 2);
        // 16 to 32 buckets for each power of two.
        let width = (micros.next_power_of_two() / 32).max(1);
        *self.buckets.entry(Duration::from_micros(micros.next_multiple_of(width))).or_default() += 1;
        self.max = self.max.max(time);
    }

    pub(super) fn latency(&self) -> Latency {
        Latency { median: self.percentile(50), p99: self.percentile(99), max: self.max }
    }

    fn percentile(&self, percent: u64) -> Duration {
        let rank = (self.buckets.values().sum::<u64>() * percent).div_ceil(100);
        let mut seen = 0;
        for (time, count) in &self.buckets {
            seen += count;
            if seen >= rank {
                return self.max.min(*time);
            }
        }
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_at_most_seven_percent_too_high() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.latency(), Latency::default());
        (1..=10_000).for_each(|millis| histogram.add(Duration::from_millis(millis)));
        let Latency { median, p99, max } = histogram.latency();
        assert!((5_000..=5_350).contains(&median.as_millis()), "{median:?}");
        assert!((9_900..=10_000).contains(&p99.as_millis()), "{p99:?}");
        assert_eq!(max, Duration::from_secs(10));
        assert!(histogram.buckets.len() < 250, "{}", histogram.buckets.len());
    }
}
