//! Random choices that a seed repeats.

use std::{ops::Range, time::Duration};

pub(crate) struct Rng(fastrand::Rng);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Rng(fastrand::Rng::with_seed(seed))
    }

    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.0.u64(..limit)
    }

    pub(crate) fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    pub(crate) fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize]
    }

    /// Short times are as frequent as long ones: most bugs need events that are close together.
    pub(crate) fn time(&mut self, micros: Range<u64>) -> Duration {
        let (low, high) = ((micros.start.max(1) as f64).ln(), (micros.end as f64).ln());
        Duration::from_micros((low + (high - low) * self.0.f64()).exp() as u64)
    }
}
