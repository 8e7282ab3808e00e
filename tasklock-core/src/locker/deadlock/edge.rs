//! [`Edge`]: the holder of one lock waits for another lock.

use crate::{holder::Blocked, lease_id::LeaseId};

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Edge {
    /// The ID of the wait.
    pub(super) wait: LeaseId,
    /// How often the store has confirmed the values of this wait.
    pub(super) count: u64,
    /// The wait has the option `OnDeadlock::Fail`.
    pub(super) may_fail: bool,
    pub(super) blocked: Blocked,
}
