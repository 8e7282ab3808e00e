//! [`PoolStore`], the extension for pools.

use std::sync::Arc;

use super::request::{BoxFuture, StepResult};
use crate::model::{holder::LockState, key::name::Key};

/// Stores the members of pools. A pool is a named set, for example of licences. Each member has at most one holder.
///
/// The store chooses a free member in a single step. A separate lock for each member would need one request per member.
///
/// This trait only changes and lists the members. Members are acquired, renewed and released like any lock:
///
/// - [`try_acquire`](crate::backend::AsyncLock::try_acquire) receives the key of the pool, the mode
///   [`Mode::Member`](crate::backend::Mode::Member) and a [`Choice`](crate::backend::Choice). The grant names the
///   member.
/// - Waiters are served in order. A waiter for a specific member does not delay the waiters behind it.
/// - Fencing tokens rise within the whole pool, not separately for each member.
///
/// A pool needs no creation: it exists while it has members. If it has none, requests for any member wait, as if all
/// members were held. A pool and a lock may have the same name and do not affect each other. [`Key::is_pool`]
/// distinguishes them.
pub trait PoolStore: Send + Sync {
    /// Changes the members of the pool, and notifies the waiters that can have a new member. If a removed member is
    /// held, its holder keeps it until the release.
    ///
    /// Core repeats a change only after an error with [`Applied::No`](crate::backend::Applied::No). A change has no
    /// lease ID, so the store could not distinguish a late repetition from a new change.
    fn change<'a>(&'a self, pool: &'a Key, change: &'a PoolChange) -> BoxFuture<'a, StepResult<()>>;

    /// Returns one page of the member list. `from` is 0 for the first page, then [`Page::next`] of the page before. A
    /// member that stays in the pool during the whole scan appears at least once.
    fn scan<'a>(&'a self, pool: &'a Key, from: u64) -> BoxFuture<'a, StepResult<Page>>;

    /// Returns the holder of each of these members, in the same order. `None`: the pool has no such member.
    fn inspect<'a>(
        &'a self,
        pool: &'a Key,
        members: &'a [Arc<str>],
    ) -> BoxFuture<'a, StepResult<Vec<Option<LockState>>>>;

    /// Counts the held members, the free members and the waiters.
    fn health<'a>(&'a self, pool: &'a Key) -> BoxFuture<'a, StepResult<Health>>;
}

/// A change of the members of a pool. No name appears twice.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum PoolChange {
    /// The pool has exactly these members from now on. Other clients see the old members or the new ones, never a
    /// mixture.
    Assign(Vec<Arc<str>>),
    /// Adds these members. The store may add a long list in several steps.
    Extend(Vec<Arc<str>>),
    /// Removes these members. The store may remove a long list in several steps.
    Shrink(Vec<Arc<str>>),
}

impl PoolChange {
    /// Returns the names in this change.
    #[must_use]
    pub fn members(&self) -> &[Arc<str>] {
        match self {
            PoolChange::Assign(members) | PoolChange::Extend(members) | PoolChange::Shrink(members) => members,
        }
    }
}

/// One page of the member list of a pool.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    /// The names on this page.
    pub members: Vec<Arc<str>>,
    /// Where the next page begins. 0: this is the last page.
    pub next: u64,
}

/// How busy a pool is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Health {
    /// The number of held members.
    pub locked: u64,
    /// The number of free members.
    pub free: u64,
    /// The number of waiters in the store's queue. A process may have more waiters than it has entries there, unless it
    /// uses [`Fairness::Strict`](crate::Fairness::Strict).
    pub waiters: u64,
}

impl Health {
    /// Creates the report from the numbers of held members, free members and waiters.
    #[must_use]
    pub const fn new(locked: u64, free: u64, waiters: u64) -> Self {
        Health { locked, free, waiters }
    }

    /// Returns the number of all members, held or free.
    #[must_use]
    pub const fn members(&self) -> u64 {
        self.locked + self.free
    }
}
