//! The lease IDs on which tasks of this client may still rely.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use hashbrown::HashMap;
use tasklock_core::{
    __private::lock,
    Ttl,
    backend::{Clock, LeaseId, Mono},
};

/// How long a lease ID stays in the table after its ttl. This is longer than a waiter keeps its queue position without
/// polling.
const MARGIN: Duration = Duration::from_secs(60);
/// Below this number of entries, the table is neither searched for expired entries nor shrunk.
const SMALL: usize = 256;

/// Tracks each lease ID from before its first request until the reply to its release.
///
/// If a server has a lease of this client whose ID is not tracked, the client can safely release that lease.
#[derive(Debug)]
pub(crate) struct InUse {
    clock: Clock,
    table: Mutex<LeaseTable>,
}

#[derive(Debug, Default)]
struct LeaseTable {
    leases: HashMap<LeaseId, Usage>,
    /// The number of entries after the last removal of expired ones, or the lowest number since.
    kept: usize,
}

#[derive(Debug)]
struct Usage {
    /// When the entry expires. Entries need an expiry, because core never releases a lease that is lost or is meant to
    /// expire.
    end: Mono,
    is_lost: bool,
}

impl InUse {
    pub(crate) fn new(clock: Clock) -> Self {
        InUse { clock, table: Mutex::default() }
    }

    /// Tracks the lease ID, and returns whether it is new. Call this before a request that may grant a lease.
    pub(crate) fn add(&self, lease_id: LeaseId, ttl: Ttl) -> bool {
        let end = self.end_of(ttl);
        let mut table = self.table();
        if table.leases.len() >= SMALL.max(table.kept * 2) {
            let now = self.clock.now();
            table.leases.retain(|_, usage| usage.end > now);
            table.kept = table.leases.len();
        }
        let count = table.leases.len();
        let end = table.leases.get(&lease_id).map_or(end, |usage| end.max(usage.end));
        table.leases.insert(lease_id, Usage { end, is_lost: false });
        table.leases.len() > count
    }

    /// Extends the entry to cover `ttl` before a renewal. Never shortens it, because the holder still relies on the
    /// previous ttl if the renewal fails.
    pub(crate) fn extend_to_cover(&self, lease_id: LeaseId, ttl: Ttl) {
        let end = self.end_of(ttl);
        self.table().leases.entry(lease_id).and_modify(|usage| usage.end = end.max(usage.end));
    }

    /// Notes the ttl that the server has confirmed.
    pub(crate) fn lasts(&self, lease_id: LeaseId, ttl: Ttl) {
        let end = self.end_of(ttl);
        self.table().leases.entry(lease_id).and_modify(|usage| usage.end = end);
    }

    /// Marks the lease as lost. The entry stays for `MARGIN`, because a waiter that has lost a provisional grant keeps
    /// using its ID.
    pub(crate) fn note_loss(&self, lease_id: LeaseId) {
        let end = self.end_of(Ttl::For(Duration::ZERO));
        self.table().leases.entry(lease_id).and_modify(|usage| *usage = Usage { end, is_lost: true });
    }

    pub(crate) fn remove(&self, lease_id: LeaseId) {
        let mut table = self.table();
        table.leases.remove(&lease_id);
        let count = table.leases.len();
        table.kept = table.kept.min(count);
        if table.leases.capacity() > SMALL.max(count) * 8 {
            table.leases.shrink_to(count * 2);
        }
    }

    pub(crate) fn has(&self, lease_id: LeaseId) -> bool {
        self.table().leases.contains_key(&lease_id)
    }

    /// Whether core is going to release this lease ID, or is doing so now.
    pub(crate) fn awaits_release(&self, lease_id: LeaseId) -> bool {
        self.table().leases.get(&lease_id).is_some_and(|usage| !usage.is_lost)
    }

    fn end_of(&self, ttl: Ttl) -> Mono {
        ttl.duration().map_or(Mono::NEVER, |ttl| self.clock.now().after(ttl.saturating_add(MARGIN)))
    }

    fn table(&self) -> MutexGuard<'_, LeaseTable> {
        lock(&self.table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(30);

    #[tokio::test(start_paused = true)]
    async fn only_leases_that_have_ended_are_forgotten() {
        let in_use = InUse::new(Clock::current());
        let [expired, renewed, not_shortened, lost] = [(); 4].map(|()| LeaseId::fresh());
        for (lease_id, ttl) in [(expired, TTL.into()), (renewed, TTL.into()), (not_shortened, Ttl::Never)] {
            assert!(in_use.add(lease_id, ttl) && !in_use.add(lease_id, TTL.into()));
        }
        in_use.extend_to_cover(renewed, Ttl::Never);
        in_use.extend_to_cover(not_shortened, TTL.into());
        in_use.add(lost, Ttl::Never);
        in_use.note_loss(lost);
        tokio::time::advance(TTL + MARGIN).await;
        (0..SMALL).for_each(|_| assert!(in_use.add(LeaseId::fresh(), TTL.into())));
        assert_eq!([expired, renewed, not_shortened, lost].map(|id| in_use.has(id)), [false, true, true, false]);
    }
}
