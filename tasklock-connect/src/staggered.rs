//! Tries several hosts or addresses, so that an unresponsive one does not use up the time of the others.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::timeout;

/// The head start for an attempt that only opens a TCP connection, as RFC 8305 recommends.
pub const TCP_HEAD_START: Duration = Duration::from_millis(250);
/// The head start for a login. It is longer, because a further login costs the server much more than a handshake.
pub const LOGIN_HEAD_START: Duration = Duration::from_secs(2);

/// Returns the first success of these attempts, or all their errors.
///
/// The next attempt begins when one fails, or after `head_start`. A slow attempt continues meanwhile, so each one needs
/// its own time limit. A denial at a later address is therefore reported only when the earlier attempts have ended.
pub async fn first_success<T, E>(
    head_start: Duration,
    mut attempts: impl Iterator<Item: Future<Output = Result<T, E>> + Send> + Send,
) -> Result<T, Vec<E>>
where
    E: Send,
{
    let mut running = FuturesUnordered::new();
    let mut errors = Vec::new();
    loop {
        running.extend(attempts.next());
        match timeout(head_start, running.next()).await {
            Ok(Some(Ok(success))) => return Ok(success),
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) => return Err(errors),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Each attempt takes some seconds, and succeeds or fails with its index. Also returns the seconds of all.
    async fn outcome(attempts: &[(u64, bool)]) -> (Result<usize, Vec<usize>>, u64) {
        let start = Instant::now();
        let attempts = attempts.iter().copied().enumerate().map(|(index, (seconds, succeeds))| async move {
            sleep(Duration::from_secs(seconds)).await;
            if succeeds { Ok(index) } else { Err(index) }
        });
        let attempts: Vec<_> = attempts.collect();
        (first_success(LOGIN_HEAD_START, attempts.into_iter()).await, start.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_attempt_begins_after_a_failure_or_the_head_start() {
        assert_eq!(outcome(&[(1, true), (0, true)]).await, (Ok(0), 1));
        assert_eq!(outcome(&[(1, false), (0, true)]).await, (Ok(1), 1));
        assert_eq!(outcome(&[(60, false), (1, true)]).await, (Ok(1), 3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_attempt_continues() {
        assert_eq!(outcome(&[(5, true), (0, false)]).await, (Ok(0), 5));
        assert_eq!(outcome(&[(5, false), (0, false)]).await, (Err(vec![1, 0]), 5));
    }
}
