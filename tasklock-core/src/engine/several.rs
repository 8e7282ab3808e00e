//! [`Attempts`]: the rule for acquiring several keys with one call to the store.
//!
//! The engine knows single keys only. So the driver makes this call itself, and passes each grant to the state of its
//! key. After each attempt, this rule says how to go on.

use std::sync::Arc;

use super::{call::Failure, effect::AcquireError};
use crate::{
    policy::{options::Options, retry::TRY_ATTEMPTS, time_limits::TimeLimit},
    runtime::clock::Mono,
};

/// The attempts of one task to acquire all of its keys at once.
#[derive(Clone, Debug)]
pub struct Attempts {
    options: Arc<Options>,
    started: Mono,
    /// When the first attempt was admitted. Patience counts from then, because the wait for admission is not an outage.
    admitted: Mono,
    count: u32,
    in_doubt: bool,
    /// Leases of an earlier attempt may not be released yet.
    has_unused_leases: bool,
}

/// How an attempt has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tried {
    /// The store has granted all keys, and the engine has taken over the leases.
    Granted {
        /// False if a lease ended before the task had all of them. The task has then released the other leases.
        all_held: bool,
    },
    Busy,
    Failed(Failure),
}

/// Whether the task still needs the keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    Waits,
    Cancelled,
    ShutDown,
}

/// What follows an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    /// The task has all keys.
    Keep,
    /// Make another attempt, after the backoff for this number of failures.
    Repeat { failures: u32, new_lease_ids: bool },
    /// Other holders have some keys. The task waits for the keys one by one.
    OneByOne { withdraw: bool },
    /// The task gets no key.
    Fail { error: AcquireError, withdraw: bool },
}

impl Attempts {
    pub fn new(options: Arc<Options>, started: Mono) -> Self {
        Attempts { options, started, admitted: started, count: 0, in_doubt: false, has_unused_leases: false }
    }

    /// Whether an earlier attempt with the present lease IDs may still reach the store.
    pub fn in_doubt(&self) -> bool {
        self.in_doubt
    }

    /// Returns the limit of an attempt that is sent now.
    pub fn time_limit(&self, now: Mono) -> TimeLimit {
        let wait_left = self.options.end_of_wait(self.started).since(now);
        TimeLimit::attempt_for_several_keys(wait_left, self.options.ttl.length())
    }

    /// Records that the first attempt is admitted.
    pub fn admitted(&mut self, now: Mono) {
        self.admitted = now;
    }

    /// Decides what follows an attempt. If the result has `withdraw`, the driver passes the lease IDs to the engine to
    /// withdraw them.
    pub fn attempt_ended(&mut self, now: Mono, tried: Tried, need: Need) -> Next {
        let is_granted = matches!(tried, Tried::Granted { .. });
        self.count += 1;
        self.has_unused_leases |= is_granted;
        // Withdraw for a cancelled task too, because the network may deliver an answered call again.
        let may_arrive = tried == Tried::Failed(Failure::Unknown) || need == Need::Cancelled;
        // After a grant, the engine owns the lease IDs, and withdraws any attempt in doubt.
        self.in_doubt = !is_granted && (self.in_doubt || may_arrive);
        let is_try = self.options.is_try();
        let withdraw = self.in_doubt;
        let failure = match tried {
            // A shutdown ends only the leases that the engine had at its start.
            _ if need == Need::ShutDown => return Next::Fail { error: AcquireError::ShutDown, withdraw },
            Tried::Granted { all_held: true } => return Next::Keep,
            Tried::Busy if !is_try => return Next::OneByOne { withdraw },
            Tried::Busy if !self.has_unused_leases => return Next::Fail { error: AcquireError::Held, withdraw },
            // The task's own unreleased leases may be in the way, which does not count as contention.
            Tried::Busy | Tried::Granted { all_held: false } => Failure::Refused,
            Tried::Failed(failure) => failure,
        };
        let is_late =
            now >= self.options.end_of_wait(self.started) || now.since(self.admitted) >= self.options.patience;
        let is_enough = is_late || is_try && self.count >= TRY_ATTEMPTS;
        match failure == Failure::Fatal || is_enough || need == Need::Cancelled {
            true => Next::Fail { error: AcquireError::Store(failure), withdraw },
            false => Next::Repeat { failures: self.count, new_lease_ids: is_granted },
        }
    }
}
