//! [`BackendError`]: how a backend reports a failed call to its store.

use std::{error::Error, fmt, sync::Arc, time::Duration};

/// The error of a failed call to the store. Core uses [`is_retryable`](BackendError::is_retryable) and
/// [`applied`](BackendError::applied) to decide whether to retry the call.
#[derive(Clone)]
pub struct BackendError(Box<Details>);

/// The fields of a `BackendError`. They are boxed to keep the results of successful calls small.
#[derive(Clone)]
struct Details {
    message: String,
    retryable: bool,
    applied: Applied,
    is_overload: bool,
    /// A time limit of the core has ended the call, so the message names no cause.
    is_own_timeout: bool,
    is_throttled: bool,
    /// The store had reported the lock as held before this error, so the acquisition failed while waiting.
    ends_a_wait: bool,
    /// The store does not meet the locker's `Demand`. Even a job that retries after other permanent errors gives up.
    is_unmet_demand: bool,
    repair: Option<&'static str>,
    quarantine_left: Option<Duration>,
    source: Option<Arc<dyn Error + Send + Sync>>,
}

/// Whether a failed request may have taken effect at the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Applied {
    /// The request did not reach the store, or the store rejected it.
    No,
    /// The reply is missing. The request may have taken effect, or may still do so.
    Unknown,
}

impl BackendError {
    /// Creates a permanent error: the store rejected the request, or sent an invalid reply. A retry does not help.
    #[must_use]
    pub fn fatal(message: impl Into<String>) -> Self {
        Self::new(message.into(), false, Applied::No)
    }

    /// Creates a transient error for a request that did not take effect. A retry can help.
    #[must_use]
    pub fn transient(message: impl Into<String>) -> Self {
        Self::new(message.into(), true, Applied::No)
    }

    /// Creates an error for a request with an unknown outcome. A retry can help.
    #[must_use]
    pub fn unknown(message: impl Into<String>) -> Self {
        Self::new(message.into(), true, Applied::Unknown)
    }

    /// The store may have lost locks, and grants no new one for the time `left`. The request had no effect.
    ///
    /// `cause` says what has happened, and `remedy` which setting would avoid the wait. A try fails with this error, and
    /// other acquisitions wait, whatever their `patience`. Renewals and releases must not return it.
    #[must_use]
    pub fn quarantine(cause: impl fmt::Display, left: Duration, remedy: &'static str) -> Self {
        let seconds = left.as_millis().div_ceil(1000);
        let message = format!("{cause}, so it grants no new lock for another {seconds} s (quarantine); {remedy}");
        let mut error = Self::transient(message).with_repair("wait for the end of the quarantine");
        error.0.quarantine_left = Some(left);
        error
    }

    /// Returns the rest of the quarantine that this error reports.
    #[doc(hidden)]
    #[must_use]
    pub fn quarantine_left(&self) -> Option<Duration> {
        self.0.quarantine_left
    }

    /// Returns this error for a request that may have taken effect, such as a grant that must not be used.
    #[must_use]
    pub fn with_unknown_outcome(mut self) -> Self {
        self.0.applied = Applied::Unknown;
        self
    }

    fn new(message: String, retryable: bool, applied: Applied) -> Self {
        BackendError(Box::new(Details {
            message,
            retryable,
            applied,
            is_overload: false,
            is_own_timeout: false,
            is_throttled: false,
            ends_a_wait: false,
            is_unmet_demand: false,
            repair: None,
            quarantine_left: None,
            source: None,
        }))
    }

    /// Creates a permanent error for stored data in a format that this version does not know.
    #[doc(hidden)]
    #[must_use]
    pub fn later_format(message: String) -> Self {
        Self::fatal(message).with_repair("upgrade tasklock in this program")
    }

    /// Marks the outcome as unknown, and prefixes the message with `what`.
    pub(super) fn put_in_doubt(&mut self, what: &str) {
        self.0.message = format!("{what}: {}", self.0.message);
        self.0.applied = Applied::Unknown;
    }

    pub(crate) fn own_timeout(message: impl Into<String>) -> Self {
        let mut error = Self::unknown(message);
        error.0.is_own_timeout = true;
        error
    }

    pub(crate) fn is_own_timeout(&self) -> bool {
        self.0.is_own_timeout
    }

    /// Returns the store's `earlier` error if `self` is only a timeout of the core, and `self` otherwise. The last
    /// retries before a deadline often have too little time to receive the store's error again. A timeout's outcome
    /// stays unknown.
    pub(crate) fn or_cause_of(self, earlier: Option<BackendError>) -> Self {
        let cause = earlier.filter(|earlier| self.0.is_own_timeout && !earlier.0.is_own_timeout);
        cause.map_or(self, |cause| {
            BackendError(Box::new(Details { retryable: true, applied: Applied::Unknown, ..*cause.0 }))
        })
    }

    pub(crate) fn unmet_demand(message: String) -> Self {
        let mut error = Self::fatal(message);
        error.0.is_unmet_demand = true;
        error
    }

    pub(crate) fn is_unmet_demand(&self) -> bool {
        self.0.is_unmet_demand
    }

    pub(crate) fn overloaded(message: String) -> Self {
        let mut error = Self::transient(message);
        error.0.is_overload = true;
        error
    }

    /// Creates a permanent error with an unknown outcome: a write may have taken effect, and a retry would hide that
    /// from the caller.
    pub(crate) fn abandoned(message: String) -> Self {
        Self::new(message, false, Applied::Unknown)
    }

    pub(crate) fn after_a_wait(mut self, has_waited: bool) -> Self {
        self.0.ends_a_wait = has_waited;
        self
    }

    pub(crate) fn ends_a_wait(&self) -> bool {
        self.0.ends_a_wait
    }

    pub(crate) fn is_overload(&self) -> bool {
        self.0.is_overload
    }

    /// Attaches the underlying error, such as an error of the store's client library.
    #[must_use]
    pub fn with_source(mut self, source: impl Error + Send + Sync + 'static) -> Self {
        self.0.source = Some(Arc::new(source));
        self
    }

    /// Appends a second error or some advice to the message, and leaves the other fields unchanged.
    #[doc(hidden)]
    #[must_use]
    pub fn followed_by(mut self, other: impl fmt::Display) -> Self {
        self.0.message = format!("{self}; {other}");
        self
    }

    /// Sets what `tasklock doctor` advises for this error, in place of its general advice.
    #[doc(hidden)]
    #[must_use]
    pub fn with_repair(mut self, repair: &'static str) -> Self {
        self.0.repair = Some(repair);
        self
    }

    /// Returns the advice of [`with_repair`](BackendError::with_repair).
    #[doc(hidden)]
    #[must_use]
    pub fn repair(&self) -> Option<&'static str> {
        self.0.repair
    }

    /// Notes whether the store has rejected the request because of a limit on its requests or connections.
    #[doc(hidden)]
    #[must_use]
    pub fn throttled_if(mut self, is_throttled: bool) -> Self {
        self.0.is_throttled = is_throttled;
        self
    }

    /// Returns the flag set by [`throttled_if`](BackendError::throttled_if). `tasklock doctor` does not report a
    /// throttled store as broken.
    #[doc(hidden)]
    #[must_use]
    pub fn is_throttled(&self) -> bool {
        self.0.is_throttled
    }

    /// Returns a temporary error with the same cause, for a later request that had no effect.
    #[doc(hidden)]
    #[must_use]
    pub fn to_transient(&self) -> Self {
        let mut error = Self::transient(self.to_string()).throttled_if(self.is_throttled());
        error.0.quarantine_left = self.0.quarantine_left;
        error
    }

    /// Returns whether a retry can help.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        self.0.retryable
    }

    /// Returns whether the request may have taken effect.
    #[must_use]
    pub fn applied(&self) -> Applied {
        self.0.applied
    }
}

impl fmt::Display for BackendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)
    }
}

/// Omits the internal fields, because users see this output when `main` returns the error.
impl fmt::Debug for BackendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Details { message, retryable, applied, .. } = &*self.0;
        f.debug_struct("BackendError")
            .field("message", message)
            .field("retryable", retryable)
            .field("applied", applied)
            .finish()
    }
}

impl Error for BackendError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source.as_deref().map(|e| e as &(dyn Error + 'static))
    }
}
