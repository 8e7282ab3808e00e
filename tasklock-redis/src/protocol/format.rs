//! Rejects a store whose locks have a later format. That format uses different keys, so an old and a new client could
//! hold the same lock.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use redis::Value;
use tasklock_core::{
    __private::lock,
    backend::{Advice, BackendError, Clock, Mono, StepResult},
    keys::Key,
};

use crate::{
    error::{self, rights},
    layout::keys::{Marker, prefix_of},
};

/// The key prefix that a locker uses by default.
pub(crate) const DEFAULT_PREFIX: &str = "tasklock";
/// Time until the next attempt to read a marker that was [`Reading::Unreachable`].
const BACKOFF: Duration = Duration::from_secs(60);

/// The result of reading the marker of a later format.
#[derive(Debug)]
pub(crate) enum Reading {
    Absent,
    Present,
    /// The user may not read the marker. Locks still work, because they have never required this permission.
    Forbidden(BackendError),
    /// The master of the marker is down. Locks on the other masters of the cluster must still work.
    Unreachable(BackendError),
}

impl Reading {
    /// Reads the answer to `GET`.
    pub(crate) fn of(answer: StepResult<Value>) -> StepResult<Self> {
        match answer {
            Ok(Value::Nil) => Ok(Reading::Absent),
            Ok(_) => Ok(Reading::Present),
            Err(error) if error::is_refused(&error) => Ok(Reading::Forbidden(error)),
            // No step was sent, so the outcome of the caller's step is known.
            Err(error) if error.is_retryable() => Err(error.to_transient().with_source(error)),
            Err(error) => Err(error),
        }
    }
}

/// Reads the marker of each prefix once.
///
/// Each prefix has its own marker, because a user may be limited to the keys of one prefix. A backend learns the prefix
/// from its address, or else from the first key.
#[derive(Debug)]
pub(crate) struct FormatCheck {
    clock: Clock,
    /// When the marker of each prefix must be read again.
    due: Mutex<BTreeMap<String, Mono>>,
    /// The prefixes whose markers the user may not read.
    forbidden: Mutex<BTreeSet<String>>,
}

impl FormatCheck {
    pub(crate) fn new(clock: Clock) -> Self {
        FormatCheck { clock, due: Mutex::default(), forbidden: Mutex::default() }
    }

    /// Checks the marker while connecting, and fails only if it exists. If the read fails, the first step reads the
    /// marker again.
    pub(crate) async fn at_connect<F>(&self, prefix: &str, read: impl FnOnce(Marker) -> F) -> StepResult<()>
    where
        F: Future<Output = StepResult<Reading>>,
    {
        read(Marker::of(prefix)).await.map_or(Ok(()), |reading| self.note(prefix, reading))
    }

    /// Checks the marker of this key's prefix, if a check is due. Call this before each step that grants a lock or uses
    /// a value.
    pub(crate) async fn before_step<F>(&self, key: &Key, read: impl FnOnce(Marker) -> F) -> StepResult<()>
    where
        F: Future<Output = StepResult<Reading>>,
    {
        let prefix = prefix_of(key);
        if !self.is_due(prefix) {
            return Ok(());
        }
        // The box keeps the future of each step small.
        self.note(prefix, Box::pin(read(Marker::of(prefix))).await?)
    }

    fn is_due(&self, prefix: &str) -> bool {
        match self.due().get_mut(prefix) {
            None => true,
            Some(due) if *due == Mono::NEVER || *due > self.clock.now() => false,
            Some(due) => {
                // Postpone the next check now, so that only this step waits for a master that may still be down.
                *due = self.clock.now().after(BACKOFF);
                true
            }
        }
    }

    fn note(&self, prefix: &str, reading: Reading) -> StepResult<()> {
        let (due, failure) = match reading {
            Reading::Absent => (Mono::NEVER, None),
            Reading::Forbidden(error) => {
                self.forbidden().insert(prefix.to_owned());
                (Mono::NEVER, Some(with_rule(error, prefix)))
            }
            Reading::Unreachable(error) => (self.clock.now().after(BACKOFF), Some(error)),
            Reading::Present => {
                self.due().remove(prefix);
                return Err(BackendError::later_format(format!(
                    "redis: the key `{}` marks a newer format, and this program supports only format 1: upgrade tasklock in this \
                     program, and do not remove the marker",
                    Marker::of(prefix)
                )));
            }
        };
        let is_first = self.due().insert(prefix.to_owned(), due).is_none();
        if let Some(error) = failure.filter(|_| is_first) {
            tracing::warn!(target: "tasklock", backend = "redis", prefix, "cannot check the format of the store: {error}");
        }
        Ok(())
    }

    /// Returns advice about each marker that the user may not read. Retries each read, because the permission may have
    /// been granted since.
    pub(crate) async fn advice<F>(&self, read: impl Fn(Marker) -> F) -> StepResult<Vec<Advice>>
    where
        F: Future<Output = StepResult<Reading>>,
    {
        let prefixes = self.forbidden().clone();
        let mut advice = Vec::new();
        for prefix in prefixes {
            match read(Marker::of(&prefix)).await? {
                Reading::Forbidden(error) => {
                    let found =
                        format!("the user may not read `{}`, the marker of a later format", Marker::of(&prefix));
                    advice.push(Advice::new(found, with_rule(error, &prefix).to_string()));
                }
                reading => {
                    self.forbidden().remove(&prefix);
                    self.note(&prefix, reading)?;
                }
            }
        }
        Ok(advice)
    }

    /// Returns a marker that the user may read, if any is known.
    pub(crate) fn readable_marker(&self) -> Option<Marker> {
        self.due().keys().find(|prefix| !self.forbidden().contains(*prefix)).map(|prefix| Marker::of(prefix))
    }

    fn forbidden(&self) -> MutexGuard<'_, BTreeSet<String>> {
        lock(&self.forbidden)
    }

    fn due(&self) -> MutexGuard<'_, BTreeMap<String, Mono>> {
        lock(&self.due)
    }
}

fn with_rule(error: BackendError, prefix: &str) -> BackendError {
    rights::explain(error, &format!("{prefix}:"))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_marker_is_read_again_after_a_backoff() {
        let check = FormatCheck::new(Clock::current());
        let key = Key::new("job").expect("a key");
        let step = async |reading| check.before_step(&key, |_| ready(Ok(reading))).await.is_ok();
        assert!(step(Reading::Unreachable(BackendError::transient("down"))).await);
        assert!(step(Reading::Present).await, "the marker was read during the backoff");
        tokio::time::sleep(BACKOFF).await;
        assert!(!step(Reading::Present).await && !step(Reading::Present).await);
        assert!(step(Reading::Absent).await);
        tokio::time::sleep(BACKOFF * 2).await;
        assert!(step(Reading::Present).await, "the marker was read again");
    }
}
