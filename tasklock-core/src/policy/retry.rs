//! [`RetryPolicy`]: the backoff between attempts. No other file uses the crate `backoff`.

use std::time::{Duration, Instant};

use backoff::backoff::Backoff as _;

use crate::error::lock_error::InvalidOption;

/// The backoff after failed calls.
pub(crate) const ERROR_BACKOFF: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(20), Duration::from_secs(1));
/// The maximum number of attempts while the store fails, for a call that does not wait.
pub(crate) const TRY_ATTEMPTS: u32 = 3;

/// The backoff of a waiter: the time between its attempts, if its store does not notify waiters.
///
/// A longer backoff means fewer calls to the store, and a longer wait after a release. While the store does not answer,
/// tasklock uses its own backoff.
///
/// If the option [`wait`](crate::LockerBuilder::wait) would end the last waiter of a key during a backoff, that waiter
/// makes one more attempt shortly before its timeout. It skips this attempt if the remaining time is too short for
/// several round trips to the store.
///
/// That attempt precedes the timeout by four round trips and a tenth of the wait (50 to 500 ms), unless the backoff
/// begins later. It does not count for `max_attempts`, and the call still returns `Timeout` if the attempt is delayed
/// or fails transiently. Waits that overlap share one such attempt.
///
/// By default, waiters poll at these intervals, which a later version may change:
///
/// | waiters | poll |
/// |---|---|
/// | that the store notifies | at least every 30 s, or 10 s on Redis, in case a notification is lost |
/// | on Redis without notifications | at least twice per second |
/// | behind a PostgreSQL pooler | every 10 to 900 ms |
/// | on `file:`, and for permits on `socket:` | at least every 100 ms |
/// | in the wait queue of S3 or MySQL | at least once per second |
/// | on a Redis quorum | after 10 ms, and then at intervals that grow to 1 s (`retry`) |
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use std::time::Duration;
/// use tasklock::RetryPolicy;
///
/// let patient = RetryPolicy::exponential(Duration::from_millis(20), Duration::from_secs(2));
/// let steady = RetryPolicy::fixed(Duration::from_millis(250));
/// # let _ = (patient, steady);
/// ```
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct RetryPolicy {
    first: Duration,
    cap: Duration,
    factor: f64,
    jitter: f64,
    attempts: Option<u32>,
}

impl Default for RetryPolicy {
    /// A backoff from 10 ms to 1 s: see [`exponential`](RetryPolicy::exponential).
    fn default() -> Self {
        Self::exponential(Duration::from_millis(10), Duration::from_secs(1))
    }
}

impl RetryPolicy {
    /// A backoff that begins with `first` and grows by half each time, up to `cap`. Each backoff varies at random by up to a
    /// half, so that waiters do not all try at once.
    #[must_use]
    pub const fn exponential(first: Duration, cap: Duration) -> Self {
        RetryPolicy { first, cap, factor: 1.5, jitter: 0.5, attempts: None }
    }

    /// A backoff that is always the same.
    #[must_use]
    pub const fn fixed(backoff: Duration) -> Self {
        RetryPolicy { first: backoff, cap: backoff, factor: 1.0, jitter: 0.0, attempts: None }
    }

    /// Sets the factor from one backoff to the next: 1 to 100.
    #[must_use]
    pub const fn factor(mut self, factor: f64) -> Self {
        self.factor = factor;
        self
    }

    /// Sets how much a backoff varies at random: 0 for not at all, 1 for up to its whole length.
    #[must_use]
    pub const fn jitter(mut self, jitter: f64) -> Self {
        self.jitter = jitter;
        self
    }

    /// Ends the wait with a timeout after this many attempts that found the lock held. There is no limit by default.
    ///
    /// **To limit the time, use the option [`wait`](crate::LockerBuilder::wait) instead.** A store that notifies
    /// waiters ignores the backoffs of this policy, so 10 attempts take over 80 s on Redis and PostgreSQL, even if their
    /// backoffs add up to 1.5 s. tasklock also makes no attempts while a task of the same process holds the lock.
    #[must_use]
    pub const fn max_attempts(mut self, attempts: u32) -> Self {
        self.attempts = Some(attempts);
        self
    }

    pub(crate) fn attempts_allowed(&self) -> u32 {
        self.attempts.unwrap_or(u32::MAX)
    }

    pub(crate) fn check(&self) -> Result<(), InvalidOption> {
        const LONGEST: Duration = Duration::from_secs(3600);
        const BACKOFF: &str = "a backoff must be between 1 ms and 1 h, and the first must not exceed the cap";
        if self.first < Duration::from_millis(1) || self.first > self.cap || self.cap > LONGEST {
            return Err(InvalidOption::new("retry", (self.first, self.cap), BACKOFF));
        }
        if !(1.0..=100.0).contains(&self.factor) {
            return Err(InvalidOption::new("retry factor", self.factor, "must be between 1 and 100"));
        }
        if !(0.0..=1.0).contains(&self.jitter) {
            return Err(InvalidOption::new("retry jitter", self.jitter, "must be between 0 and 1"));
        }
        if self.attempts == Some(0) {
            return Err(InvalidOption::new("max_attempts", 0, "must be at least 1"));
        }
        Ok(())
    }

    /// The backoff after this number of attempts.
    pub(crate) fn backoff(&self, attempts: u32) -> Duration {
        let growth = self.factor.powi(attempts.saturating_sub(1).min(1_000) as i32);
        let grown = (self.first.as_secs_f64() * growth).min(self.cap.as_secs_f64());
        // A seeded test computes its own jitter, because the crate `backoff` cannot be seeded.
        #[cfg(feature = "testing")]
        if crate::runtime::replay::start().is_some() {
            let variation = crate::model::lease_id::LeaseId::counted().jitter() as f64 / 512.0 - 1.0;
            return Duration::from_secs_f64(grown * (1.0 + self.jitter * variation));
        }
        self.backoff_from(Duration::from_secs_f64(grown)).next_backoff().unwrap_or(self.cap)
    }

    fn backoff_from(&self, current_interval: Duration) -> backoff::exponential::ExponentialBackoff<TokioClock> {
        backoff::exponential::ExponentialBackoff {
            current_interval,
            initial_interval: self.first,
            randomization_factor: self.jitter,
            multiplier: self.factor,
            max_interval: self.cap,
            // The default of the crate ends the retries after 15 minutes.
            max_elapsed_time: None,
            start_time: TokioClock.now(),
            clock: TokioClock,
        }
    }
}

/// Tokio's clock, so that pauses also work in tests with paused time.
#[derive(Debug, Default, Clone, Copy)]
struct TokioClock;

impl backoff::Clock for TokioClock {
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }
}

use backoff::Clock as _;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grows_to_its_cap_and_never_ends() {
        let policy =
            RetryPolicy::exponential(Duration::from_millis(10), Duration::from_millis(100)).jitter(0.0).factor(2.0);
        let backoff: Vec<_> = (1..=6).map(|attempt| policy.backoff(attempt).as_millis()).collect();
        assert_eq!(backoff, [10, 20, 40, 80, 100, 100]);
        assert_eq!(policy.backoff(u32::MAX), Duration::from_millis(100));
    }

    #[test]
    fn jitter_spreads() {
        let policy = RetryPolicy::fixed(Duration::from_secs(1)).jitter(0.5);
        let seen: std::collections::HashSet<_> = (0..50).map(|_| policy.backoff(1)).collect();
        assert!(seen.len() > 10);
        assert!(seen.iter().all(|p| (500..=1500).contains(&p.as_millis())));
    }

    #[test]
    fn limits() {
        assert!(RetryPolicy::fixed(Duration::ZERO).check().is_err());
        assert!(RetryPolicy::exponential(Duration::from_secs(2), Duration::from_secs(1)).check().is_err());
        assert!(RetryPolicy::default().factor(f64::NAN).check().is_err());
        assert!(RetryPolicy::default().jitter(1.5).check().is_err());
        assert!(RetryPolicy::default().max_attempts(0).check().is_err());
        assert!(RetryPolicy::default().check().is_ok());
    }
}
