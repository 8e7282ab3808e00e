//! [`RetryRule`]: whether jobs, leaders, shards and the CLI retry a call that has failed, and after which backoff.
//!
//! | error | retried |
//! |---|---|
//! | a permanent error, before the store has ever worked | never: the set-up is wrong |
//! | a later permanent error, or any that a leader, schedule or shard gets after an offline start | for 2 min, with one warning |
//! | an outage | for the time of [`for_outage`](RetryRule::for_outage): by default not at all, because the call has had its `patience` |
//! | a quarantine | as an outage; but the CLI outlasts the first one in any case, so that cron loses no job |
//! | overload, contention or a lost lock | only if outages are retried without a time limit |

use std::{fmt, future::Future, time::Duration};

use tokio::time::{Instant, sleep};

use crate::{
    error::lock_error::LockError,
    kinds::keyed::KeyLock,
    locker::guard::Guard,
    policy::{options::Wait, retry::ERROR_BACKOFF},
    runtime::clock::rounded,
};

/// How long to retry permanent errors from a store that has worked before. Permissions can vanish briefly while they
/// are redeployed, and so can a bucket while its gateway restarts.
pub(super) const REJECTION_TIMEOUT: Duration = Duration::from_secs(120);
/// The most outage time that one failed call can count for. The call may have spent the rest of its time waiting for a
/// held lock.
const OUTAGE_OF_ONE_CALL: Duration = Duration::from_secs(10);
/// The backoff after a failure that the user is shown.
const ANNOUNCED_BACKOFF: Duration = Duration::from_secs(5);

/// The CLI's backoff between two attempts in a quarantine.
const QUARANTINE_BACKOFF: Duration = Duration::from_millis(500);
/// How far the end of a quarantine may move after its first error, because stores count in seconds.
const QUARANTINE_MARGIN: Duration = Duration::from_secs(2);

/// Receives a warning for the operator.
pub(crate) type Warn<'a> = &'a (dyn Fn(String) + Sync);
/// Receives an error that is retried, and the time left for retries. [`Duration::MAX`] means unlimited.
type Announce<'a> = &'a (dyn Fn(&LockError, Duration) + Sync);

/// Decides whether a failed call is retried.
pub struct RetryRule<'a> {
    has_worked: bool,
    rejection_timeout: Duration,
    rejected_since: Option<Instant>,
    /// The remaining time for retries during outages. `None` means unlimited.
    outage_left: Option<Duration>,
    /// The end of the first quarantine that the CLI has met.
    quarantine_ends: Option<Instant>,
    call_began: Instant,
    failures: u32,
    warn: Warn<'a>,
    announce: Option<Announce<'a>>,
}

impl<'a> RetryRule<'a> {
    /// Creates the rule for the first calls to a store. `warn` is called once for each series of permanent errors that
    /// is retried.
    pub fn at_start(warn: Warn<'a>) -> Self {
        RetryRule {
            has_worked: false,
            rejection_timeout: REJECTION_TIMEOUT,
            rejected_since: None,
            outage_left: Some(Duration::ZERO),
            quarantine_ends: None,
            call_began: Instant::now(),
            failures: 0,
            warn,
            announce: None,
        }
    }

    /// Creates the rule for the first calls of a leader, a schedule or shards.
    ///
    /// After an offline start, permanent errors are retried too, because the store may come up before its schema or its
    /// permissions.
    pub(crate) fn at_start_of_service(lock: &KeyLock, warn: Warn<'a>) -> Self {
        RetryRule { has_worked: has_started_offline(lock), ..Self::at_start(warn) }
    }

    /// Creates the rule for a store that has worked before, whose permanent errors are retried for a while.
    pub(crate) fn after_success(warn: Warn<'a>) -> Self {
        RetryRule { has_worked: true, ..Self::at_start(warn) }
    }

    /// Never retries a permanent error, and logs nothing.
    #[must_use]
    pub fn fail_fast() -> Self {
        Self::at_start(&drop)
    }

    /// Retries until the store has been failing for `time` in total. [`Duration::MAX`] means unlimited.
    #[must_use]
    pub fn for_outage(self, time: Duration) -> Self {
        RetryRule { outage_left: (time != Duration::MAX).then_some(time), ..self }
    }

    /// Sets how long permanent errors are retried. Use it where such an error probably persists, and giving up loses
    /// nothing.
    pub(super) fn for_rejection(self, rejection_timeout: Duration) -> Self {
        RetryRule { rejection_timeout, ..self }
    }

    /// For the CLI: passes each temporary error that is retried to `announce`, and then sleeps for 5 s. Also outlasts one
    /// quarantine.
    #[must_use]
    pub fn announcing(self, announce: Announce<'a>) -> Self {
        RetryRule { announce: Some(announce), ..self }
    }

    /// Sleeps before the next call.
    ///
    /// # Errors
    ///
    /// Returns `error` if it must not be retried.
    pub async fn back_off_or_fail(&mut self, error: LockError) -> Result<(), LockError> {
        if let (Some(left), Some(announce)) = (self.rest_of_first_quarantine(&error), self.announce) {
            announce(&error, left.max(self.outage_left()));
            sleep(QUARANTINE_BACKOFF).await;
            self.call_began = Instant::now();
            return Ok(());
        }
        if !self.allows(&error) {
            return Err(error);
        }
        self.back_off(Some(&error)).await;
        Ok(())
    }

    /// Returns how long the CLI still waits for a quarantine, whatever its flags say.
    fn rest_of_first_quarantine(&mut self, error: &LockError) -> Option<Duration> {
        let left = error.quarantine_left().filter(|_| self.announce.is_some())?;
        let end = self.quarantine_ends.get_or_insert_with(|| Instant::now() + left + QUARANTINE_MARGIN);
        end.checked_duration_since(Instant::now())
    }

    /// Retries `call` for as long as this rule allows. The call must be idempotent.
    pub(crate) async fn repeat<T, F: Future<Output = Result<T, LockError>>>(
        mut self,
        mut call: impl FnMut() -> F,
    ) -> Result<T, LockError> {
        loop {
            match call().await {
                Ok(value) => return Ok(value),
                Err(error) => self.back_off_or_fail(error).await?,
            }
        }
    }

    /// Acquires a lock, with retries. No retry begins after the lock's `wait` has elapsed.
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire`].
    pub async fn acquire(&mut self, lock: &KeyLock) -> Result<Guard, LockError> {
        let start = Instant::now();
        let wait = lock.wanted()?.1.wait;
        let mut lock = lock.clone();
        loop {
            let error = match lock.acquire().await {
                Ok(guard) => {
                    self.worked();
                    return Ok(guard);
                }
                Err(error) => error,
            };
            // The store reported the lock as held before it failed, so it counts as having worked.
            if matches!(&error, LockError::Backend(error) if error.ends_a_wait()) {
                self.worked();
            }
            let is_wait_over = matches!(wait, Wait::For(wait) if start.elapsed() >= wait);
            if is_wait_over && self.rest_of_first_quarantine(&error).is_none() {
                return Err(error);
            }
            self.back_off_or_fail(error).await?;
            if let Wait::For(wait) = wait {
                lock = lock.wait(wait.saturating_sub(start.elapsed()));
            }
        }
    }

    pub(super) fn outage_left(&self) -> Duration {
        self.outage_left.unwrap_or(Duration::MAX)
    }

    pub(crate) fn worked(&mut self) {
        self.has_worked = true;
        self.rejected_since = None;
        self.failures = 0;
    }

    /// Returns whether to retry after this error.
    pub(crate) fn allows(&mut self, error: &LockError) -> bool {
        let is_outage = match error {
            LockError::Backend(error) if error.is_unmet_demand() => return false,
            LockError::Backend(error) if !error.is_retryable() => return self.may_retry_rejection(error),
            LockError::Backend(error) => {
                self.rejected_since = None;
                // Overload is not an outage: the call has already waited for admission for as long as its options
                // allow.
                !error.is_overload()
            }
            _ => false,
        };
        if is_outage { self.may_retry_outage() } else { error.is_retryable() && self.outage_left.is_none() }
    }

    /// Deducts the duration of the last call from `outage_left`. Returns whether time is left for a retry.
    pub(super) fn may_retry_outage(&mut self) -> bool {
        self.spend(self.call_began.elapsed().min(OUTAGE_OF_ONE_CALL));
        self.outage_left != Some(Duration::ZERO)
    }

    /// Sleeps before the next retry. `error` is `None` if the caller reports the failure itself.
    pub(crate) async fn back_off(&mut self, error: Option<&LockError>) {
        self.failures = self.failures.saturating_add(1);
        let is_permanent = error.is_some_and(|error| !error.is_retryable());
        let mut backoff = ERROR_BACKOFF.backoff(self.failures);
        if let Some(announce) = self.announce.filter(|_| !is_permanent) {
            if let Some(error) = error {
                announce(error, self.outage_left());
            }
            backoff = ANNOUNCED_BACKOFF.min(self.outage_left());
        }
        sleep(backoff).await;
        if !is_permanent {
            self.spend(backoff);
        }
        self.call_began = Instant::now();
    }

    fn spend(&mut self, time: Duration) {
        self.outage_left = self.outage_left.map(|left| left.saturating_sub(time));
    }

    fn may_retry_rejection(&mut self, error: &impl fmt::Display) -> bool {
        if self.has_worked && self.rejected_since.is_none() {
            let time = self.rejection_timeout;
            (self.warn)(format!("the store rejected the call; retrying for {:?}: {error}", rounded(time)));
            self.rejected_since = Some(Instant::now());
        }
        self.rejected_since.is_some_and(|since| since.elapsed() <= self.rejection_timeout)
    }
}

pub(super) fn has_started_offline(lock: &KeyLock) -> bool {
    lock.locker().is_ok_and(|locker| locker.driver().has_started_offline)
}

impl fmt::Debug for RetryRule<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RetryRule").field("has_worked", &self.has_worked).finish_non_exhaustive()
    }
}
