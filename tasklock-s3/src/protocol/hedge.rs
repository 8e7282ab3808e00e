//! Hedges a write: sends copies of it while it gets no reply.
//!
//! A dead connection would use up the whole time limit of a try. But a dead connection looks like a slow server, so the
//! first request is not cancelled. All copies have the same condition, so at most one takes effect. After a conflict,
//! the backend reads the record and recognizes its own write.

use std::time::Duration;

use futures_util::future::{Either, select};
use tasklock_core::backend::{Applied, BackendError, StepResult};
use tokio::time::timeout;

/// The backoff after a failed copy. Some services accept one write a second for each object.
const BACKOFF: Duration = super::THROTTLE_BACKOFF;

/// Returns the first reply to `first` or to a copy. Sends one copy at a time, while `first` is unanswered and no copy
/// has failed permanently.
///
/// An error has an unknown outcome if any of the requests may take effect, so that core withdraws the attempt.
pub(super) async fn first_reply<T, F>(mut first: F, send_copy: impl Fn() -> F) -> StepResult<T>
where
    F: Future<Output = StepResult<T>> + Unpin,
{
    let mut failed_copies = None;
    loop {
        let error = match select(&mut first, send_copy()).await {
            Either::Left((Ok(reply), _)) | Either::Right((Ok(reply), _)) => return Ok(reply),
            Either::Left((Err(error), copy)) => {
                let error = worse(error, failed_copies);
                return copy.await.map_err(|of_copy| worse(error, Some(of_copy)));
            }
            Either::Right((Err(error), _)) => error,
        };
        let backoff = if error.is_retryable() { BACKOFF } else { Duration::MAX };
        failed_copies = Some(worse(error, failed_copies));
        if let Ok(reply) = timeout(backoff, &mut first).await {
            return reply.map_err(|error| worse(error, failed_copies));
        }
    }
}

/// Prefers an unknown outcome to a permanent error, and that to a transient one.
fn worse(error: BackendError, other: Option<BackendError>) -> BackendError {
    let severity = |error: &BackendError| (error.applied() == Applied::Unknown, !error.is_retryable());
    other.filter(|other| severity(other) > severity(&error)).unwrap_or(error)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_util::FutureExt as _;
    use tokio::time::sleep;

    use super::*;

    /// A request ends after this many seconds, in this way.
    type Planned = (u64, &'static str);

    async fn request((seconds, end): Planned) -> StepResult<&'static str> {
        sleep(Duration::from_secs(seconds)).await;
        match end {
            "unknown" => Err(BackendError::unknown(end)),
            "transient" => Err(BackendError::transient(end)),
            "permanent" => Err(BackendError::fatal(end)),
            reply => Ok(reply),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn any_reply_counts_and_an_error_covers_all_requests() {
        let cases: [(Planned, &[Planned], &str); 11] = [
            ((60, "first"), &[(0, "transient"), (0, "unknown"), (0, "copy")], "copy"),
            ((2, "first"), &[(0, "unknown"), (60, "copy")], "first"),
            ((1, "first"), &[(0, "transient")], "first"),
            ((1, "unknown"), &[(5, "copy")], "copy"),
            ((1, "unknown"), &[(5, "permanent")], "unknown"),
            ((1, "permanent"), &[(5, "transient")], "permanent"),
            ((1, "transient"), &[(0, "transient")], "transient"),
            ((1, "transient"), &[(0, "unknown")], "unknown"),
            ((3, "transient"), &[(0, "unknown"), (5, "transient")], "unknown"),
            ((60, "first"), &[(0, "permanent")], "first"),
            ((60, "transient"), &[(0, "permanent")], "permanent"),
        ];
        for (first, copies, expected) in cases {
            let unsent = RefCell::new(copies.iter());
            let send_copy = || request(*unsent.borrow_mut().next().expect("no further copy")).boxed();
            let outcome = match first_reply(request(first).boxed(), send_copy).await {
                Ok(reply) => reply,
                Err(error) if error.applied() == Applied::Unknown => "unknown",
                Err(error) if error.is_retryable() => "transient",
                Err(_) => "permanent",
            };
            assert_eq!(outcome, expected, "{first:?}, {copies:?}");
            assert_eq!(unsent.borrow().len(), 0, "{first:?}, {copies:?}");
        }
    }
}
