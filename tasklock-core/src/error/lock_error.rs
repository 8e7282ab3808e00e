//! [`LockError`] and its parts. Contention, a lost lock, an outage and misuse of the API are distinct errors.

use std::{fmt, sync::Arc, time::Duration};

use super::backend_error::{Applied, BackendError};
use crate::model::{
    ending::{LossReason, explain},
    holder::{Blocked, Holder, describe},
    key::name::{InvalidKey, Key},
    token::FencingToken,
};

/// The missing features that [`LockError::Unsupported`] names in several places, or for which it has advice.
pub(crate) mod missing {
    pub(crate) const SHARED: &str = "shared locks";
    pub(crate) const PERMITS: &str = "permits";
    pub(crate) const POOLS: &str = "pools";
    pub(crate) const SHARDS: &str = "shards";
    pub(crate) const SIGNS_OF_LIFE: &str = "detecting stale holders";
    pub(crate) const BREAK_BY_TOKEN: &str = "breaking a lock by its token";
    pub(crate) const VALUES: &str = "values";
    pub(crate) const LIST: &str = "listing locks";
    pub(crate) const DOWNGRADE: &str = "a downgrade of a semaphore or a pool";
    pub(crate) const VALUE_OF_MEMBER: &str = "values on pool members";
    pub(crate) const TICKETS: &str = "tickets";
    pub(crate) const SHARED_TICKET: &str = "a ticket for a lock with several holders or guards";
}

/// Suggests the closest alternative to the unsupported feature `what`.
fn alternative_to(what: &str) -> &'static str {
    match what {
        missing::SHARED => "let readers take the plain lock, or choose another store",
        missing::PERMITS => "use `any` with one key for each permit, or choose another store",
        missing::POOLS => "use `any` with one key for each member, or choose another store",
        missing::SHARDS => "use one `leader` for each shard, or choose another store",
        missing::SIGNS_OF_LIFE => "use `inspect` and `break_lock`, or choose another store",
        missing::BREAK_BY_TOKEN => "leave out `--if-token`, or choose another store",
        missing::VALUES => "run jobs under a `leader` and keep their state in your database, or choose another store",
        missing::LIST => "use `inspect_all` with the keys that you know, or choose another store",
        missing::DOWNGRADE => "only the writer of `rw` can become a reader",
        missing::VALUE_OF_MEMBER => "use `Locker::value` with a key of its own",
        missing::TICKETS => {
            "choose Redis without a quorum, PostgreSQL from revision 5 of its schema (run `tasklock schema --apply`, and then \
             restart this process), DynamoDB, Kubernetes, S3, MySQL or etcd"
        }
        missing::SHARED_TICKET => "park the only guard of an exclusive lock",
        _ => "choose another store",
    }
}

/// The error of every call on a lock. The manual's page "Messages" says what to do about each message.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// Another holder has the lock, and the call does not wait.
    #[error("{:?} is held{}", key.name(), by(.holder))]
    #[non_exhaustive]
    Held {
        /// The lock.
        key: Key,
        /// The holder, if the store knows it.
        holder: Option<Arc<Holder>>,
    },
    /// The lock was not free within `wait`, or within the allowed attempts.
    #[error("{:?} was not free within {waited:.1?}: held{}", key.name(), by(.holder))]
    #[non_exhaustive]
    Timeout {
        /// The lock.
        key: Key,
        /// The time from the call to the timeout.
        waited: Duration,
        /// The last known holder, if the store knows it.
        holder: Option<Arc<Holder>>,
    },
    /// The caller no longer has the lock.
    #[error("lost {:?} (token {token}): {}", key.name(), explain(*.reason, .cause.as_ref()))]
    #[non_exhaustive]
    Lost {
        /// The lock.
        key: Key,
        /// The fencing token of the lease. A database that checks tokens rejects it as soon as the next holder has
        /// written.
        token: FencingToken,
        /// The reason of the loss.
        reason: LossReason,
        /// What has kept the lease from being renewed, if that is known. The message shows it in place of `reason`.
        cause: Option<Arc<str>>,
    },
    /// The calling body already holds the lock, and would wait for itself.
    #[error("this task already holds {:?} and would wait for itself forever: lock it only in the outermost call", key.name())]
    #[non_exhaustive]
    WouldDeadlock {
        /// The lock.
        key: Key,
    },
    /// Bodies wait for each other's locks, and this call was chosen to break the cycle: see
    /// [`OnDeadlock::Fail`](crate::OnDeadlock::Fail).
    ///
    /// Return from the calling body, so that its locks are released. A retry inside that body deadlocks again.
    #[error("{}", describe(cycle, Key::to_string))]
    #[non_exhaustive]
    Deadlock {
        /// The lock that the call has waited for.
        key: Key,
        /// The bodies that wait for each other, beginning with the body that made this call.
        cycle: Arc<[Blocked]>,
    },
    /// The pool has no member with this name.
    #[error("the pool {:?} has no member {member:?}: `Pool::extend` adds one", pool.name())]
    #[non_exhaustive]
    NoMember {
        /// The pool.
        pool: Key,
        /// The name of the missing member.
        member: Arc<str>,
    },
    /// The store failed or did not answer, or this process [is overloaded](LockError::is_overloaded). Another holder is
    /// never the cause.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// The key is invalid.
    #[error(transparent)]
    InvalidKey(#[from] InvalidKey),
    /// An option is out of range.
    #[error(transparent)]
    InvalidOption(#[from] InvalidOption),
    /// The address of the store is invalid, or has an unknown parameter.
    #[error(transparent)]
    InvalidUrl(#[from] InvalidUrl),
    /// The backend does not support the call, or does not meet the [`Demand`](crate::Demand) of the locker.
    #[error("the {backend} store does not support {what}: {}", alternative_to(.what))]
    #[non_exhaustive]
    Unsupported {
        /// The name of the backend.
        backend: &'static str,
        /// The missing feature.
        what: String,
    },
    /// A `#[synchronized]` function ran without a locker.
    #[error(
        "no locker is configured: call `tasklock::install_default`, or write `lock = …`. In a test, wrap the call in \
         `tasklock::scope`, and each spawned task, too"
    )]
    NoLocker,
    /// [`install_default`](crate::install_default) was called twice, and the runtime of the first locker still runs.
    /// Parallel tests can share one locker: copy `shared_locker` from the manual's page "Locks".
    #[error(
        "a default locker is already installed; only the application should install one, and only once; for tests, copy \
         `shared_locker` from the manual's page \"Locks\""
    )]
    DefaultInstalled,
    /// The locker was shut down, or its runtime has ended.
    #[error("the locker is shut down")]
    ShutDown,
    /// There is no tokio runtime, or it has no timers. Also the error of a call in the destructor of a thread-local
    /// value, if tokio's own values are already destroyed.
    #[error("a locker needs a tokio runtime with timers (`enable_time`); in synchronous code use `tasklock::blocking`")]
    NoRuntime,
    /// A blocking call was made on a thread that runs tokio tasks.
    #[error(
        "a blocking call here would stall other tasks: await `{instead}`, or make the call in `tokio::task::spawn_blocking`"
    )]
    #[non_exhaustive]
    BlockingInAsync {
        /// The asynchronous call to use instead.
        instead: &'static str,
    },
    /// The [ticket](crate::Ticket) does not hold this lock, and cannot regain it.
    #[error("the ticket for {:?} has ended: it has expired, was released or broken, or belongs to another lock", key.name())]
    #[non_exhaustive]
    TicketEnded {
        /// The lock.
        key: Key,
    },
    /// The string is not a valid ticket.
    #[error(transparent)]
    InvalidTicket(#[from] InvalidTicket),
}

impl LockError {
    /// Returns whether another holder has the lock. This is not a failure: try again later.
    #[must_use]
    pub fn is_contended(&self) -> bool {
        matches!(self, LockError::Held { .. } | LockError::Timeout { .. })
    }

    /// Returns whether the call timed out because this process has too many concurrent calls, to the store or for this key.
    /// The lock may be free. See [`max_in_flight`](crate::LockerBuilder::max_in_flight).
    #[must_use]
    pub fn is_overloaded(&self) -> bool {
        matches!(self, LockError::Backend(error) if error.is_overload())
    }

    /// Returns whether the store grants no new lock for a while, because a restart, a failover or an eviction may have
    /// lost some. [`retry_after`](LockError::retry_after) has the rest of that *quarantine*.
    #[must_use]
    pub fn is_quarantined(&self) -> bool {
        self.quarantine_left().is_some()
    }

    pub(crate) fn quarantine_left(&self) -> Option<Duration> {
        if let LockError::Backend(error) = self { error.quarantine_left() } else { None }
    }

    /// Returns whether a retry can help: after contention, a loss, a deadlock, overload or a temporary outage.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            LockError::Held { .. }
            | LockError::Timeout { .. }
            | LockError::Lost { .. }
            | LockError::Deadlock { .. } => true,
            LockError::Backend(e) => e.is_retryable(),
            _ => false,
        }
    }

    /// Returns the holder that has the lock, if it is known.
    #[must_use]
    pub fn holder(&self) -> Option<&Holder> {
        match self {
            LockError::Held { holder, .. } | LockError::Timeout { holder, .. } => holder.as_deref(),
            _ => None,
        }
    }

    /// Returns the time until the holder's lease expires without a renewal, if it is known. In a
    /// [quarantine](LockError::is_quarantined), returns the time until it ends.
    ///
    /// The lock of a dead holder is free by then. A living holder releases it much earlier, or renews its lease. So cap
    /// this time at a few seconds for the HTTP header `Retry-After`.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        self.quarantine_left().or_else(|| self.holder()?.remaining)
    }

    /// Marks a backend error as having an unknown outcome, and prefixes its message with `what`. Used if a step fails
    /// after an earlier step of the same call may have taken effect.
    pub(crate) fn in_doubt(mut self, what: &str) -> Self {
        if let LockError::Backend(error) = &mut self {
            error.put_in_doubt(what);
        }
        self
    }

    /// Whether the failed call may have taken effect at the store.
    pub(crate) fn is_in_doubt(&self) -> bool {
        matches!(self, LockError::Backend(error) if error.applied() == Applied::Unknown)
    }

    pub(crate) fn has_overdue_holder(&self) -> bool {
        self.holder().is_some_and(|holder| holder.overdue)
    }
}

fn by(holder: &Option<Arc<Holder>>) -> String {
    holder.as_ref().map_or_else(String::new, |h| format!(" by {h}"))
}

/// The address of a store is invalid. The message shows no secrets.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub struct InvalidUrl {
    /// The address without its user, its password and the values of its parameters.
    pub url: String,
    /// What is wrong, and how to correct it.
    pub reason: String,
}

/// The placeholder for an address that may contain a password. The `reason` then continues the sentence: "the address
/// is empty".
pub const HIDDEN_ADDRESS: &str = "the address";

impl fmt::Display for InvalidUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let InvalidUrl { url, reason } = self;
        if url == HIDDEN_ADDRESS {
            return write!(f, "{url} {reason}");
        }
        let continues_sentence = reason.starts_with("is ");
        write!(f, "`{url}`{} {reason}", if continues_sentence { "" } else { ":" })
    }
}

impl InvalidUrl {
    /// Creates the error. `url` must not contain secrets.
    #[must_use]
    pub fn new(url: impl Into<String>, reason: impl Into<String>) -> Self {
        InvalidUrl { url: url.into(), reason: reason.into() }
    }
}

/// The string is not a valid [`Ticket`](crate::Ticket). The message omits the string, which may be a real ticket with a
/// typo.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub struct InvalidTicket {
    pub(crate) bytes: usize,
}

impl fmt::Display for InvalidTicket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bytes {
            0 => {
                f.write_str("the ticket is empty: check that the step that creates it has succeeded, and passes it on")
            }
            bytes => write!(
                f,
                "invalid {bytes}-byte ticket: pass the ticket unchanged; it consists of 32 lower-case hexadecimal digits, `-` and its ttl"
            ),
        }
    }
}

/// An option is out of range.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{option} = {value}: {limit}")]
#[non_exhaustive]
pub struct InvalidOption {
    /// The name of the option.
    pub option: &'static str,
    /// The invalid value.
    pub value: String,
    /// The range of valid values.
    pub limit: String,
}

impl InvalidOption {
    /// Creates the error.
    #[must_use]
    pub fn new(option: &'static str, value: impl fmt::Debug, limit: impl Into<String>) -> Self {
        InvalidOption { option, value: format!("{value:?}"), limit: limit.into() }
    }
}
