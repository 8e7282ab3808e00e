//! [`Shard`]: what the work of one shard receives.

use std::ops::Deref;

use crate::leaders::term::Term;

/// One shard, for as long as this process owns it. It has the methods of [`Term`] and of [`Lease`](crate::Lease), such
/// as [`fencing_token`](crate::Lease::fencing_token). Cheap to clone.
#[derive(Clone, Debug)]
pub struct Shard {
    pub(super) index: u32,
    pub(super) count: u32,
    pub(super) term: Term,
}

impl Shard {
    /// Returns the number of this shard: from 0 to one less than the [`count`](Shard::count).
    #[must_use]
    pub fn index(&self) -> u32 {
        self.index
    }

    /// Returns the number of all shards.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }
}

impl Deref for Shard {
    type Target = Term;

    fn deref(&self) -> &Term {
        &self.term
    }
}
