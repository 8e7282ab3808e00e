//! [`Pauses`]: exponential backoff between attempts to reconnect.

use std::time::Duration;

use crate::policy::retry::RetryPolicy;

/// Pauses that double up to a cap. Each is shortened at random by up to a half, so that the clients of a restarted
/// server do not all return at once.
#[derive(Clone, Debug)]
pub struct Pauses {
    policy: RetryPolicy,
    failures: u32,
}

impl Pauses {
    /// Begins with `first`. No pause is longer than `cap`.
    #[must_use]
    pub fn new(first: Duration, cap: Duration) -> Self {
        // Scaling by 3/4 with a jitter of ±1/3 gives 50 % to 100 % of the nominal pause.
        let policy = RetryPolicy::exponential(first * 3 / 4, cap * 3 / 4).factor(2.0).jitter(1.0 / 3.0);
        Pauses { policy, failures: 0 }
    }

    /// Sleeps for the next pause in the sequence.
    pub async fn wait(&mut self) {
        self.failures = self.failures.saturating_add(1);
        tokio::time::sleep(self.policy.pause(self.failures)).await;
    }

    /// Begins with the first pause again, after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pauses_double_up_to_the_cap_and_vary() {
        let mut pauses = Pauses::new(Duration::from_millis(100), Duration::from_secs(1));
        let mut seen = BTreeSet::new();
        for _ in 0..10 {
            for longest in [100, 200, 400, 800, 1000, 1000] {
                let start = tokio::time::Instant::now();
                pauses.wait().await;
                let pause = start.elapsed().as_millis();
                assert!((longest / 2..=longest + 1).contains(&pause), "{pause} of {longest}");
                seen.insert(pause);
            }
            pauses.reset();
        }
        assert!(seen.len() > 20, "{seen:?}");
    }
}
