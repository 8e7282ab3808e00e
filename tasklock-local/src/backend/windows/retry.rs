//! Retries a step while another handle blocks it. That handle may belong to a process that holds the gate, to a virus
//! scanner or to an indexer.
//!
//! Windows reports such a handle as a sharing violation (error 32). If the file is also marked for deletion, or is to
//! be replaced, Windows denies access (error 5). A missing permission also causes error 5, and differs only in that it
//! persists.

use std::{error::Error as _, time::Duration};

use tasklock_core::{__private::Backoff, backend::StepResult};
use tokio::time::Instant;

use crate::error::LocalError;

const ERROR_ACCESS_DENIED: i32 = 5;
/// How long a step is retried.
const PATIENCE: Duration = Duration::from_secs(1);
/// The least number of tries, because a busy machine or a pause of this process can use up `PATIENCE`.
const MIN_TRIES: u32 = 45;
/// The range of the random backoffs. They stay short, because a process that backs off longer than the others keeps losing
/// the gate to them.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(3));

/// Runs `step`, and retries it while another handle blocks it. A failed `step` must have no effect. Returns a permanent
/// error if Windows has denied access in every try.
pub(super) async fn with_retries<T>(step: impl Fn() -> StepResult<T>) -> StepResult<T> {
    let mut violation = None;
    let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
    let start = Instant::now();
    let mut tries = 0;
    loop {
        let error = match step() {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        match error.source().and_then(|source| source.downcast_ref()) {
            Some(LocalError::Replaced { .. }) => violation = Some(error.clone()),
            Some(LocalError::Io { source, .. }) if source.raw_os_error() == Some(ERROR_ACCESS_DENIED) => {}
            _ => return Err(error),
        }
        tries += 1;
        if tries >= MIN_TRIES && start.elapsed() >= PATIENCE {
            return Err(violation.unwrap_or(error));
        }
        backoff.wait().await;
    }
}
