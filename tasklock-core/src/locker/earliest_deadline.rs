//! [`EarliestDeadline`]: checks the deadlines of many leases in constant time.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use super::lease::Lease;
use crate::runtime::clock::Mono;

/// A time before which none of some leases reaches its deadline.
///
/// After a pause of the process, a task may run before the renewer has notified it, so each poll must read the clock.
/// But work may be polled once for each of very many keys. So the deadlines are read again only at this time. A lease
/// lowers it if its own deadline moves earlier.
pub(super) struct EarliestDeadline(Arc<AtomicU64>);

impl EarliestDeadline {
    pub(super) fn of<'a>(leases: impl IntoIterator<Item = &'a Lease>) -> Self {
        let bound = Arc::default();
        leases.into_iter().for_each(|Lease(hold)| hold.add_deadline_bound(&bound));
        EarliestDeadline(bound)
    }

    /// Returns whether one of the leases has reached its deadline. They must be the leases that [`of`](Self::of) has
    /// received.
    pub(super) fn has_passed<'a>(&self, leases: impl IntoIterator<Item = &'a Lease>) -> bool {
        let mut leases = leases.into_iter().peekable();
        let Some(now) = leases.peek().map(|Lease(first)| first.clock.now()) else { return false };
        if now < self.get() {
            return false;
        }
        // Reset the bound first, so that a deadline that is shortened concurrently still lowers it.
        self.0.swap(Mono::NEVER.as_nanos(), Ordering::AcqRel);
        let earliest = leases.map(|Lease(hold)| hold.deadline()).min().unwrap_or(Mono::NEVER);
        self.0.fetch_min(earliest.as_nanos(), Ordering::AcqRel);
        now >= self.get()
    }

    fn get(&self) -> Mono {
        Mono::from_nanos(self.0.load(Ordering::Acquire))
    }
}
