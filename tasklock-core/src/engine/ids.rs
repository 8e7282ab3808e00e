//! What identifies tasks, and calls to the store.

use crate::model::lease_id::LeaseId;

/// Identifies one acquisition by one task, from the wait to the release. A later acquisition has a higher ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct TaskId(pub u64);

/// Matches an answer with its call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CallId {
    pub lease: LeaseId,
    /// The calls for a lease are numbered from 1.
    pub number: u32,
}
