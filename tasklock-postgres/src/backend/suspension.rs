//! [`Suspension`]: how long a form of shared statement stays off after it has failed.
//!
//! A rejection lasts, as a missing permission does. Another failure of joined reads or writes may come from their
//! number, or from a brief fault. They are much slower alone, so that suspension begins short, and doubles.

use std::time::Duration;

use tokio::time::Instant;

const SHORTEST: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(60);

/// The start and the length of the last suspension.
#[derive(Clone, Copy, Default)]
pub(super) struct Suspension(Option<(Instant, Duration)>);

impl Suspension {
    pub(super) fn lasts(self) -> bool {
        self.0.is_some_and(|(start, length)| start.elapsed() < length)
    }

    /// Begins the longest suspension, and returns its length.
    pub(super) fn after_rejection(&mut self) -> Duration {
        self.begin(LONGEST)
    }

    /// Begins a suspension after a statement that `took` this long to fail, and returns its length.
    pub(super) fn after_failure(&mut self, took: Duration) -> Duration {
        let previous = match self.0 {
            // Concurrent statements fail together.
            Some((_, length)) if self.lasts() => return length,
            Some((start, length)) if start.elapsed() < length + LONGEST => length,
            _ => Duration::ZERO,
        };
        self.begin((previous.max(took) * 2).clamp(SHORTEST, LONGEST))
    }

    fn begin(&mut self, length: Duration) -> Duration {
        self.0 = Some((Instant::now(), length));
        length
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_suspension_doubles_until_the_failures_stop() {
        let mut suspension = Suspension::default();
        for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
            let length = Duration::from_secs(seconds);
            assert_eq!([(); 2].map(|()| suspension.after_failure(Duration::ZERO)), [length; 2]);
            assert!(suspension.lasts());
            advance(length).await;
            assert!(!suspension.lasts());
        }
        advance(LONGEST).await;
        assert_eq!(suspension.after_failure(Duration::from_secs(5)), Duration::from_secs(10));
    }
}
