//! What the driver knows of its keys: additions to an inspection, and [`Stats`].

use std::sync::{Arc, atomic::Ordering};

use super::driver::Driver;
use crate::model::{
    holder::{Holder, LockState},
    key::name::Key,
    mode::Mode,
};

impl Driver {
    /// Adds what the store does not know: the waiters of this process, and the task that has its lock now.
    pub(crate) fn complete(&self, key: &Key, mut state: LockState) -> LockState {
        let mut stripe = self.stripes.of(key);
        let Some(number) = stripe.find(key) else { return state };
        let Some(slot) = stripe.slot(number) else { return state };
        let unseen = slot.tasks.waiting().saturating_sub(slot.state.enqueued());
        state.waiters = state.waiters.map(|seen| seen.saturating_add(unseen as u64));
        if let Some(holder) = &mut state.holder {
            let task = holder.token.and_then(|granted| slot.state.holder(granted));
            if let Some((hold, _)) = slot.tasks.holds().find(|(hold, _)| Some(hold.task) == task) {
                let held = self.now().since(hold.acquired);
                *holder = Arc::new(Holder { token: Some(hold.token), held: Some(held), ..Holder::clone(holder) });
            }
        }
        state
    }

    /// Ends all leases of `key`, as if the store had lost them.
    #[cfg(feature = "testing")]
    pub(crate) fn lose_all(self: &Arc<Self>, key: &Key, reason: crate::model::ending::LossReason) -> usize {
        let mut lost = 0;
        for place in self.in_use() {
            let leases: Vec<_> = match self.stripes.at(place.stripe.into()).slot(place.slot) {
                Some(slot) if slot.tasks.key == *key => slot.tasks.holds().map(|(_, lease)| lease).collect(),
                _ => continue,
            };
            lost += leases.len();
            leases.into_iter().for_each(|lease| self.input(place, crate::engine::Input::Lost(lease, reason)));
        }
        lost
    }

    /// Whether tasks of this process wait for this lock, or hold it.
    pub(crate) fn is_in_use(&self, key: &Key) -> bool {
        let mut stripe = self.stripes.of(key);
        stripe.find(key).and_then(|slot| stripe.slot(slot)).is_some_and(|slot| slot.is_in_use())
    }

    /// Whether a new waiter in this mode would have to wait, as far as this process knows.
    pub(super) fn is_known_as_held(&self, key: &Key, mode: Mode) -> bool {
        let mut stripe = self.stripes.of(key);
        let Some(slot) = stripe.find(key).and_then(|slot| stripe.slot(slot)) else { return false };
        // Test this first, because the search for a holder visits all waiters if there is none.
        if slot.state.is_held() {
            // A semaphore or a pool that was full has room again after any release.
            return slot.state.is_held_exclusively() || !matches!(mode, Mode::Permit { .. } | Mode::Member);
        }
        // All holders have the same mode, so one of them is enough.
        let live_hold = slot.tasks.holds().find(|(hold, _)| hold.is_before_deadline());
        live_hold.is_some_and(|(hold, _)| hold.mode().excludes(mode))
    }

    /// Whether a task of this process is known to hold this lock.
    pub(crate) fn holds(&self, key: &Key) -> bool {
        let mut stripe = self.stripes.of(key);
        stripe.find(key).and_then(|slot| stripe.slot(slot)).is_some_and(|slot| slot.tasks.holds().next().is_some())
    }

    /// The holder of a lock that tasks of this process wait for, as far as it is known without a call to the store.
    pub(crate) fn known_holder(&self, key: &Key) -> Option<Arc<Holder>> {
        let mut stripe = self.stripes.of(key);
        let slot = stripe.find(key)?;
        stripe.slot(slot)?.tasks.known_holder(self.now())
    }

    pub(crate) fn stats(&self) -> Stats {
        let background = self.services.closing.background.load(Ordering::Acquire);
        let mut stats = Stats { background, queued_calls: self.services.admission.queued(), ..Stats::default() };
        for stripe in self.stripes.iter() {
            for (_, slot) in stripe.in_use() {
                stats.held += slot.tasks.holds().count() + slot.state.deferred();
                stats.queued_keys += usize::from(slot.tasks.waiting() > 0);
                let dropped = slot.tasks.extras.as_ref().map_or(0, |extras| extras.extensions.dropped());
                stats.background += slot.state.ending().count() + dropped;
            }
        }
        stats
    }
}

/// The numbers that [`Locker::stats`](crate::Locker::stats) returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Stats {
    /// The number of locks held.
    pub held: usize,
    /// The number of keys with waiters in the queue of this process.
    pub queued_keys: usize,
    /// The number of calls that run in the background: releases, and calls whose futures were dropped.
    pub background: usize,
    /// The number of calls that wait because of [`max_in_flight`](crate::LockerBuilder::max_in_flight). The tasks of
    /// one key share a call.
    pub queued_calls: usize,
}
