//! [`Throttle`]: obeys the header `Retry-After`.

use std::{sync::Mutex, time::Duration};

use http::{HeaderMap, header::RETRY_AFTER};
use tasklock_core::__private::{CallContext, Priority, lock};
use tokio::time::{Instant, sleep};

/// The cap on `Retry-After`. The API server itself demands at most 32 s.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);
/// The longest time that one request sleeps. A longer sleep would run into the call's time limit, as if the server were
/// unresponsive.
const MAX_WAIT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Throttle {
    until: Mutex<Option<Instant>>,
}

impl Throttle {
    /// Records the reply's `Retry-After`, and returns whether it had a valid one.
    pub(super) fn note(&self, headers: &HeaderMap) -> bool {
        let seconds = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.trim().parse().ok());
        let until = seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds).min(MAX_RETRY_AFTER));
        let mut latest = lock(&self.until);
        *latest = until.max(*latest);
        until.is_some()
    }

    /// Sleeps until a short pause ends. For a long pause, returns the remaining time as an error. Renewals and releases
    /// instead sleep for `MAX_WAIT`, because they are important enough to be sent early.
    pub(super) async fn wait(&self) -> Result<(), Duration> {
        let left = lock(&self.until).map(|until| until.saturating_duration_since(Instant::now()));
        let Some(left) = left.filter(|left| !left.is_zero()) else { return Ok(()) };
        if left > MAX_WAIT && !matches!(CallContext::current().priority(), Priority::Held | Priority::Ending) {
            return Err(left);
        }
        sleep(left.min(MAX_WAIT)).await;
        Ok(())
    }
}
