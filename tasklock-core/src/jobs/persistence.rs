//! How long jobs, leaders and standbys repeat a call to a store that fails or refuses.

use std::{future::Future, time::Duration};

use tokio::time::{Instant, sleep};

use crate::{error::LockError, locker::guard::Guard, locks::keyed::KeyLock, options::Wait, retry::ERROR_PAUSES};

/// How long a store that has worked may refuse. Rights vanish for a moment when they are deployed again, and so does a bucket while
/// its gateway restarts.
pub(super) const LONGEST_REFUSAL: Duration = Duration::from_secs(120);

/// Receives a warning for the operator.
pub(crate) type Warn<'a> = &'a (dyn Fn(String) + Sync);

/// Decides whether a failed call is repeated.
pub struct Persistence<'a> {
    /// Until then, a refusal is a mistake in the set-up, and ends the call at once.
    has_worked: bool,
    longest_refusal: Duration,
    warn: Warn<'a>,
    refused_since: Option<Instant>,
    failures: u32,
}

impl<'a> Persistence<'a> {
    /// `warn` learns of each refusal that begins.
    pub fn new(has_worked: bool, warn: Warn<'a>) -> Self {
        Persistence { has_worked, longest_refusal: LONGEST_REFUSAL, warn, refused_since: None, failures: 0 }
    }

    /// For a step whose refusal probably lasts, and loses nothing.
    pub(super) fn refused_for_at_most(self, longest_refusal: Duration) -> Self {
        Persistence { longest_refusal, ..self }
    }

    /// Repeats a call during a refusal, and for up to `outage` while the store fails. The call must do no harm if it happens twice.
    pub(super) async fn repeat<T, F: Future<Output = Result<T, LockError>>>(
        mut self,
        outage: Duration,
        mut call: impl FnMut() -> F,
    ) -> Result<T, LockError> {
        let start = Instant::now();
        loop {
            match call().await {
                Err(error) if self.goes_on(&error, start.elapsed() < outage) => self.pause().await,
                outcome => return outcome,
            }
        }
    }

    /// Acquires a lock, and repeats the acquisition during a refusal.
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire`].
    pub async fn acquire(&mut self, lock: &KeyLock) -> Result<Guard, LockError> {
        let (start, wait, mut lock) = (Instant::now(), lock.wanted()?.1.wait, lock.clone());
        loop {
            let error = match lock.acquire().await {
                Ok(guard) => {
                    self.worked();
                    return Ok(guard);
                }
                Err(error) => error,
            };
            if matches!(&error, LockError::Backend(error) if error.ends_a_wait()) {
                self.worked();
            }
            if matches!(wait, Wait::For(wait) if start.elapsed() >= wait) || !self.goes_on(&error, false) {
                return Err(error);
            }
            self.pause().await;
            if let Wait::For(wait) = wait {
                lock = lock.wait(wait.saturating_sub(start.elapsed()));
            }
        }
    }

    /// For a caller that repeats its call by itself: returns whether it should, after this error.
    pub(super) fn outlasts(&mut self, error: &LockError) -> bool {
        self.goes_on(error, true) || error.is_retryable()
    }

    pub(super) fn worked(&mut self) {
        (self.has_worked, self.refused_since, self.failures) = (true, None, 0);
    }

    fn goes_on(&mut self, error: &LockError, outlasts_outage: bool) -> bool {
        let LockError::Backend(error) = error else { return false };
        if error.is_retryable() {
            self.refused_since = None;
            // After overload, the call has waited in the queue for as long as its options allow.
            return outlasts_outage && !error.is_overload();
        }
        if self.has_worked && self.refused_since.is_none() {
            (self.warn)(format!(
                "the store refuses, and tasklock keeps trying for {:?}: {error}",
                self.longest_refusal
            ));
            self.refused_since = Some(Instant::now());
        }
        self.refused_since.is_some_and(|since| since.elapsed() <= self.longest_refusal)
    }

    async fn pause(&mut self) {
        self.failures = self.failures.saturating_add(1);
        sleep(ERROR_PAUSES.pause(self.failures)).await;
    }
}

impl std::fmt::Debug for Persistence<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Persistence").field("has_worked", &self.has_worked).finish_non_exhaustive()
    }
}
