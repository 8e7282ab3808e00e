//! [`Report`]: what a race has seen.

use std::time::{Duration, SystemTime};

use super::{contest::Contest, latency::Latency};
use crate::{error::lock_error::LockError, model::ending::LossReason};

/// What a [`Race`](super::Race) has seen so far.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// How long the race has run.
    pub length: Duration,
    /// The number of clients.
    pub clients: usize,
    /// The counts of each contest that the store supports.
    pub scores: Vec<Score>,
    /// The first 100 violations.
    pub violations: Vec<Violation>,
    /// The number of all violations.
    pub violation_count: u64,
    /// The first 100 locks that their holders lost. A loss alone is safe, because the holder knows of it.
    pub losses: Vec<Loss>,
    /// The number of all lost locks.
    pub loss_count: u64,
    /// The longest outage, if there was one.
    pub longest_outage: Option<Outage>,
    /// The longest wait for an answer, even if it was too short to count as an outage. It shows whether a fault
    /// affected the race.
    pub slowest_moment: Option<Stall>,
    /// The reasons why the race is inconclusive, such as failed calls. Must be empty for [`Verdict::NoViolation`].
    pub gaps: Vec<String>,
}

impl Report {
    /// Returns the result of the race. A violation counts even if the race is otherwise inconclusive.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        if self.violation_count > 0 {
            Verdict::Unsafe
        } else if self.gaps.is_empty() {
            Verdict::NoViolation
        } else {
            Verdict::Unchecked
        }
    }
}

/// The result of a race.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Every contest has run, and the store has kept its promises in this run.
    NoViolation,
    /// The store has broken a promise: see [`Report::violations`].
    Unsafe,
    /// There was no violation, but the race is inconclusive: see [`Report::gaps`].
    Unchecked,
}

/// The counts of one contest.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Score {
    /// The contest.
    pub contest: Contest,
    /// The attempts that got the lock, or wrote the value.
    pub won: u64,
    /// The attempts that the store rejected, because another client was first.
    pub rejected: u64,
    /// The calls that failed.
    pub errors: u64,
    /// The error of the last call that failed.
    pub last_error: Option<LockError>,
    /// The latency of the attempts that won or were rejected.
    pub latency: Latency,
}

/// A promise that the store has broken.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Violation {
    /// When a client saw it, by the clock of this machine.
    pub at: SystemTime,
    /// The contest in which it happened.
    pub contest: Contest,
    /// Which promise was broken.
    pub kind: ViolationKind,
    /// A sentence that names the clients, the key and the fencing tokens.
    pub description: String,
}

/// The promises that a race checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ViolationKind {
    /// A lock had more valid leases at one moment than it allows.
    SecondHolder,
    /// A fencing token was not higher than an earlier one. The race checks this only with
    /// [`Fencing::Strong`](crate::Fencing::Strong).
    StaleToken,
    /// Several conditional writes succeeded, although each of them excluded the others.
    SecondWriter,
    /// The store lost a lease before the lease's deadline, so it could have granted the lock again.
    ForgottenLease,
}

/// A lock that its holder has lost.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Loss {
    /// When the holder learned of the loss, by the clock of this machine.
    pub at: SystemTime,
    /// The contest in which it happened.
    pub contest: Contest,
    /// The reason.
    pub reason: LossReason,
}

/// A time in which the attempts of one client on one key failed, or got no answer for more than 2 s.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Outage {
    /// When the first of these attempts began, by the clock of this machine.
    pub at: SystemTime,
    /// The time until the store answered an attempt again, or until the report.
    pub length: Duration,
    /// Whether the store has answered again.
    pub is_over: bool,
}

/// A time in which one client got no answer to its attempts on one key. Waiting for another holder does not count.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Stall {
    /// When the first of these attempts began, by the clock of this machine.
    pub at: SystemTime,
    /// The time until the store answered, or until the report.
    pub length: Duration,
}
