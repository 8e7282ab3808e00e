//! [`Contest`]: the kinds of locks that a race tries.

use std::{fmt, time::Duration};

use crate::locker::locker::Locker;

/// One part of a race. Each contest has its own keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum Contest {
    /// All clients try one free lock at the same moment.
    Lock,
    /// All clients write one value at the same moment, on a condition that only the first write can meet.
    Value,
    /// On each of 16 keys, one client keeps the lock while another tries to get it. This finds a store that forgets a
    /// lease. In a Redis Cluster, each master has at least four of these keys, so there may be more of them.
    Held,
    /// The clients wait for one lock.
    Queue,
    /// Readers and writers share a read-write lock.
    ReadWrite,
    /// The clients share a semaphore with two permits.
    Semaphore,
    /// The clients acquire two keys together, and name them in different orders.
    All,
    /// The clients acquire one of two keys.
    Any,
    /// The clients share a pool with two members.
    Pool,
    /// Like [`Held`](Contest::Held), but after about half a second the holder renews its lease once and then releases
    /// it. So at any failover there are recent leases that a lagging replica lacks, and their holders keep them through
    /// the outage.
    Fresh,
}

impl Contest {
    /// The contests of a short race.
    pub(super) const SHORT: &[Contest] = &[Contest::Lock, Contest::Value];
    pub(super) const ALL: &[Contest] = &[
        Contest::Lock,
        Contest::Value,
        Contest::Held,
        Contest::Queue,
        Contest::ReadWrite,
        Contest::Semaphore,
        Contest::All,
        Contest::Any,
        Contest::Pool,
        Contest::Fresh,
    ];

    pub(super) fn is_supported_by(self, locker: &Locker) -> bool {
        let extensions = locker.driver().backend().extensions();
        match self {
            Contest::Lock | Contest::Held | Contest::Fresh | Contest::Queue | Contest::All | Contest::Any => true,
            Contest::Value => extensions.values.is_some(),
            Contest::ReadWrite => locker.capabilities().shared,
            Contest::Semaphore => locker.capabilities().permits,
            Contest::Pool => extensions.pools.is_some(),
        }
    }

    /// How long an attempt waits for its lock. Only attempts that do not wait can measure an outage.
    pub(super) fn wait(self) -> Duration {
        match self {
            Contest::Lock | Contest::Value | Contest::Held | Contest::Fresh => Duration::ZERO,
            _ => Duration::from_secs(5),
        }
    }

    /// The interval after each attempt. It limits the load on a production store, and the cost if the store bills per
    /// request.
    pub(super) fn interval(self) -> Duration {
        Duration::from_millis(if self.has_many_keys() { 250 } else { 50 })
    }

    /// Whether the contest has many keys, with two clients on each.
    pub(super) fn has_many_keys(self) -> bool {
        matches!(self, Contest::Held | Contest::Fresh)
    }
}

/// A short name, such as `rw`.
impl fmt::Display for Contest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Contest::Lock => "lock",
            Contest::Value => "value",
            Contest::Held => "held",
            Contest::Queue => "queue",
            Contest::ReadWrite => "rw",
            Contest::Semaphore => "semaphore",
            Contest::All => "all",
            Contest::Any => "any",
            Contest::Pool => "pool",
            Contest::Fresh => "fresh",
        })
    }
}
