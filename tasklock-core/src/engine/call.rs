//! Calls to the store and their answers, as data. They mirror the trait [`AsyncLock`](crate::backend::AsyncLock).

use std::{sync::Arc, time::Duration};

use super::ids::{CallId, TaskId};
use crate::{
    backend::{Grant, Intent, ReservedTokens, Validity},
    model::token::FencingToken,
    policy::{options::Options, time_limits::TimeLimit},
    runtime::{call_context::Priority, clock::Mono},
};

/// The name of a pool's member.
pub type Member = Arc<str>;

/// One call to the store.
#[derive(Clone, Debug)]
pub struct StoreCall {
    pub id: CallId,
    pub call: Call,
    /// The mode, the owner and the member of a pool that the lease is for.
    pub options: Arc<Options>,
    /// The token of the grant.
    pub token: Option<FencingToken>,
    pub member: Option<Member>,
    /// The outcome of an attempt is unknown, and the attempt may still reach the store. A release must withdraw it.
    pub in_doubt: bool,
    /// The task that holds the lease.
    pub holder: Option<TaskId>,
    /// The holder that extends its lease with this renewal.
    pub extends: Option<TaskId>,
    /// How many renewals or releases in a row have failed before this one.
    pub failures: u32,
    /// Without an answer within this limit, the answer is [`Failure::Unknown`]. A plain renewal with a later reply is
    /// answered twice: see [`Input::RenewedLate`](crate::engine::Input::RenewedLate).
    pub limit: TimeLimit,
    /// The last renewal was overdue, or about as slow. `limit` allows for this latency, but the backend's own timeouts
    /// do not.
    pub is_slow: bool,
    pub priority: Priority,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    TryAcquire {
        intent: Intent,
        /// A moment before the first attempt with this lease ID was sent.
        first_sent: Mono,
    },
    /// Ends when the store notifies this waiter. The answer at `until` is [`Answer::Retry`].
    Wait { until: Mono, first_sent: Mono },
    /// A renewal that turns a provisional grant into a lease for the whole ttl. No task has the lock yet.
    Confirm { ttl: Duration },
    /// Sets the ttl of the lease, and reserves tokens for hand-offs.
    Renew { ttl: Duration, reserve: u32 },
    /// Releases the lease. Retried while the store may have the lease: for `ttl` at most.
    Release { ttl: Duration },
}

impl Call {
    /// Returns the name of the call for the log.
    pub fn name(&self) -> &'static str {
        match self {
            Call::TryAcquire { .. } => "acquisition",
            Call::Wait { .. } => "wait",
            Call::Confirm { .. } => "confirmation",
            Call::Renew { .. } => "renewal",
            Call::Release { .. } => "release",
        }
    }
}

#[derive(Clone, Debug)]
pub enum Answer {
    /// Answers an attempt or a wait: the store has granted the lease.
    Granted(Grant),
    /// Answers an attempt: the lock is held.
    Busy {
        /// The longest delay until the next attempt, counted from when this attempt was sent.
        retry_in: Option<Duration>,
        /// The store has a position for this lease in its wait queue. Only a release removes it at once.
        enqueued: bool,
        /// The token of the holder, if the store names it.
        holder: Option<FencingToken>,
        /// `max_attempts` does not count this attempt.
        is_extra: bool,
    },
    /// Answers an attempt: the pool has no member with this name.
    NoMember,
    /// Answers a wait: make the next attempt now. The driver also uses this answer to withdraw an attempt for several
    /// keys.
    Retry,
    /// Answers a confirmation or a renewal that succeeded.
    Renewed(Renewal),
    /// Answers a release that succeeded.
    Released,
    /// Answers a confirmation, a renewal or a release: the store has no lease with this ID.
    NotHeld,
    /// Answers any call that failed.
    Failed(Failure),
}

#[derive(Clone, Copy, Debug)]
pub struct Renewal {
    pub validity: Validity,
    /// How many requests wait at the store.
    pub waiters: u32,
    pub reserved: Option<ReservedTokens>,
}

/// Why a call has no answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The store did not carry out the call. Another attempt may succeed.
    Refused,
    /// The outcome is unknown. The call may take effect later.
    Unknown,
    /// The store did not carry out the call, and never will.
    Fatal,
}
