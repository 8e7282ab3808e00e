//! [`Throttle`]: obeys the header `Retry-After`.

use std::{sync::Mutex, time::Duration};

use http::{HeaderMap, header::RETRY_AFTER};
use tasklock_core::__private::{
    connect::{CallContext, Priority},
    lock,
};
use tokio::time::{Instant, sleep};

/// The API server itself demands at most 32 s.
const LONGEST: Duration = Duration::from_secs(60);
/// A longer pause would end with the time limit of the call, as if the server were silent.
const LONGEST_WAIT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Throttle {
    until: Mutex<Option<Instant>>,
}

impl Throttle {
    /// Notes a refusal, and returns whether it names a pause.
    pub(super) fn note(&self, headers: &HeaderMap) -> bool {
        let seconds = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.trim().parse().ok());
        let until = seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds).min(LONGEST));
        let mut latest = lock(&self.until);
        *latest = until.max(*latest);
        until.is_some()
    }

    /// Waits for the end of a short pause, or returns the rest of a long one. A renewal or a release is worth an early request.
    pub(super) async fn wait(&self) -> Result<(), Duration> {
        let left = lock(&self.until).map(|until| until.saturating_duration_since(Instant::now()));
        let Some(left) = left.filter(|left| !left.is_zero()) else { return Ok(()) };
        if left > LONGEST_WAIT && !matches!(CallContext::current().priority(), Priority::Held | Priority::Ending) {
            return Err(left);
        }
        sleep(left.min(LONGEST_WAIT)).await;
        Ok(())
    }
}
