//! [`Edge`]: the holder of one lock waits for another lock.

use crate::model::{holder::Blocked, lease_id::LeaseId};

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Edge {
    /// The ID of the wait.
    pub(super) wait: LeaseId,
    /// How often the store has confirmed a write of this edge.
    pub(super) count: u64,
    /// The wait has the option `OnDeadlock::Fail`.
    pub(super) may_fail: bool,
    /// The first limit that ends this edge.
    pub(super) limit: Option<Limit>,
    pub(super) blocked: Blocked,
}

/// A time limit that ends an edge. Earlier limits sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Limit {
    /// Microseconds on the wall clock of the waiter. The number never changes, so all processes agree on the order of
    /// two limits, even with clock skew.
    pub(super) at: u64,
    pub(super) kind: LimitKind,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum LimitKind {
    /// The option `wait` or `max_attempts` ends the wait.
    Wait,
    /// A maximum hold frees the held lock, or cancels the wait.
    MaxHold,
}
