//! Signs a request again if AWS rejects its date.
//!
//! A process may be frozen between signing and sending, and its clock may need a moment to catch up after the thaw.
//! Such a request had no effect, so even a write is safe to retry.

use std::time::Duration;

use tasklock_core::__private::Backoff;

/// The maximum number of attempts. If all are rejected, the clock is really wrong.
const ATTEMPTS: u32 = 4;

/// Calls `sign_and_send` again while its error `is_clock_error`, for less than a second.
pub async fn with_fresh_signature<T, E, F>(
    is_clock_error: fn(&E) -> bool,
    sign_and_send: impl Fn() -> F,
) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(300));
    let mut attempt = 1;
    loop {
        // The future of a request is large, and each async layer would keep a copy.
        match Box::pin(sign_and_send()).await {
            Err(error) if is_clock_error(&error) && attempt < ATTEMPTS => attempt += 1,
            reply => return reply,
        }
        backoff.wait().await;
    }
}
