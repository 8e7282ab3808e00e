//! [`Backoff`]: exponential backoff between attempts to reconnect.

use std::time::Duration;

use crate::policy::retry::RetryPolicy;

/// A backoff that doubles up to a cap. Each wait is shortened at random by up to a half, so that the clients of a restarted
/// server do not all return at once.
#[derive(Clone, Debug)]
pub struct Backoff {
    policy: RetryPolicy,
    failures: u32,
}

impl Backoff {
    /// Begins with `first`. No backoff is longer than `cap`.
    #[must_use]
    pub fn new(first: Duration, cap: Duration) -> Self {
        // Scaling by 3/4 with a jitter of ±1/3 gives 50 % to 100 % of the nominal backoff.
        let policy = RetryPolicy::exponential(first * 3 / 4, cap * 3 / 4).factor(2.0).jitter(1.0 / 3.0);
        Backoff { policy, failures: 0 }
    }

    /// Sleeps for the next backoff in the sequence.
    pub async fn wait(&mut self) {
        self.failures = self.failures.saturating_add(1);
        tokio::time::sleep(self.policy.backoff(self.failures)).await;
    }

    /// Begins with the first backoff again, after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn backoffs_double_up_to_the_cap_and_vary() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
        let mut seen = BTreeSet::new();
        for _ in 0..10 {
            for longest in [100, 200, 400, 800, 1000, 1000] {
                let start = tokio::time::Instant::now();
                backoff.wait().await;
                let backoff = start.elapsed().as_millis();
                assert!((longest / 2..=longest + 1).contains(&backoff), "{backoff} of {longest}");
                seen.insert(backoff);
            }
            backoff.reset();
        }
        assert!(seen.len() > 20, "{seen:?}");
    }
}
