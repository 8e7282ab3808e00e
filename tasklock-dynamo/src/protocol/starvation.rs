//! [`Reign`]: recognizes an owner that acquires a lock again before any poll can find it free.
//!
//! A marked lock stays unused until its waiter polls. So the rule is narrow, and leaves ordinary contention alone.

use std::time::Duration;

use tasklock_core::backend::Mono;

use crate::layout::StoredLock;

/// How long a waiter must have seen one owner, and no other.
const STARVED_AFTER: Duration = Duration::from_secs(5);
/// The waiter stops marking this long after the owner's last new grant, because each mark is a billed write.
const MARKS_END_AFTER: Duration = Duration::from_secs(60);

/// The time for which this client has seen only the present owner, and never a free lock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reign {
    since: Mono,
    /// For each of the owner's last two new grants: when this client last saw the grant before it.
    new_grants: [Option<Mono>; 2],
}

impl Reign {
    pub(super) fn begin(now: Mono) -> Self {
        Reign { since: now, new_grants: [None; 2] }
    }

    /// Continues this reign, if the lock that was seen `before` at `last_seen` still has the same exclusive owner.
    pub(super) fn continued(self, before: &StoredLock, last_seen: Mono, lock: &StoredLock) -> Option<Self> {
        let (old, new) = before.lease.as_ref().zip(lock.lease.as_ref())?;
        let new_grants = if old.token == new.token { self.new_grants } else { [self.new_grants[1], Some(last_seen)] };
        // Each renewal of a ticket is a new grant, but never leaves a turn to claim.
        let can_loop = lock.group.is_none() && !new.owner.is_parked();
        (old.owner == new.owner && can_loop).then_some(Reign { new_grants, ..self })
    }

    /// Whether this reign starves a request that has waited since `first_sent`.
    pub(super) fn starves(self, first_sent: Mono, now: Mono) -> bool {
        let [Some(earlier), Some(last)] = self.new_grants else { return false };
        let has_lasted = now.since(self.since.max(first_sent)) >= STARVED_AFTER;
        has_lasted && earlier >= first_sent && now.since(last) < MARKS_END_AFTER
    }
}
