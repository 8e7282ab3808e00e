//! The wait queue: waiters enter it, and get the lock in order.

use std::time::Duration;

use super::draft::Draft;
use crate::record::{Id, Kind, Lease, Sharing, Waiter, micros};

/// How long the first waiter has to confirm its provisional grant.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between a waiter's heartbeats. It is long, because each write can conflict with a renewal.
const WAITER_HEARTBEAT: Duration = Duration::from_secs(60);
/// The longest time between two attempts of a waiter.
pub(super) const ATTEMPT_INTERVAL: Duration = Duration::from_secs(30);
/// How long a waiter stays in the queue without a heartbeat. Without this limit, killed waiters would pile up behind a
/// leader, and each would delay its successor by `CONFIRM_TIMEOUT`.
const WAITER_TIMEOUT: Duration = Duration::from_secs(180);
/// The maximum number of holders. With names of usual length, this limit and `MAX_WAITERS` keep a record below the 256
/// KiB of a Kubernetes annotation. Further requests poll.
pub(crate) const MAX_HOLDERS: usize = 400;
pub(crate) const MAX_WAITERS: usize = 200;

impl Draft<'_> {
    /// Removes dead holders and waiters, and grants the lock provisionally to the first waiters. `caller` is known to
    /// be alive.
    pub(super) fn settle(&mut self, caller: Option<Id>) {
        let dead_before = self.now.earliest.saturating_sub(micros(WAITER_TIMEOUT));
        self.record.waiters.retain(|waiter| Some(waiter.id) == caller || waiter.seen > dead_before);
        loop {
            // A provisional grant is backdated to when the lock became free. So one attempt skips all waiters that died
            // together with the holder.
            let turn_begins = self.remove_expired(caller).unwrap_or(self.now.latest);
            let waiting = self.record.waiters.len();
            while self.record.waiters.first().is_some_and(|first| self.admits(first.mode)) {
                let waiter = self.record.waiters.remove(0);
                self.admit(waiter, turn_begins);
            }
            if self.record.waiters.len() == waiting {
                return;
            }
        }
    }

    /// Removes the expired leases, except that of `caller`. Returns when the last of them ended.
    fn remove_expired(&mut self, caller: Option<Id>) -> Option<u64> {
        let is_over = |lease: &Lease| Some(lease.id) != caller && self.time_left(lease) == Some(Duration::ZERO);
        let (over, live): (Vec<_>, Vec<_>) = self.record.holders.iter().cloned().partition(is_over);
        self.record.holders = live;
        over.iter().map(|lease| self.removable_at(lease).unwrap_or(u64::MAX).min(self.now.latest)).max()
    }

    /// Returns whether one more holder may join. Each request brings its own number of permits.
    pub(super) fn admits(&self, mode: Sharing) -> bool {
        let holders = &self.record.holders;
        match (holders.first().map(|first| first.mode), mode) {
            _ if holders.len() >= MAX_HOLDERS => false,
            (None, _) | (Some(Sharing::Shared), Sharing::Shared) => true,
            (Some(Sharing::Permit(_)), Sharing::Permit(of)) => holders.len() < of.get() as usize,
            _ => false,
        }
    }

    /// Adds a provisional holder.
    pub(super) fn admit(&mut self, waiter: Waiter, turn_begins: u64) {
        let token = self.take_tokens(1);
        self.record.holders.push(Lease {
            id: waiter.id,
            owner: waiter.owner,
            mode: waiter.mode,
            kind: Kind::Provisional,
            token,
            renewals: 0,
            ttl: Some(micros(CONFIRM_TIMEOUT)),
            since: self.now.latest,
            expires: Some(turn_begins.saturating_add(micros(CONFIRM_TIMEOUT))),
            dated: self.now.is_store_time,
        });
    }

    /// Returns the number of waiters before this one, or `None` if the queue is full.
    pub(super) fn enqueue(&mut self, waiter: Waiter) -> Option<usize> {
        let waiters = &mut self.record.waiters;
        let Some(position) = waiters.iter().position(|other| other.id == waiter.id) else {
            let position = Some(waiters.len()).filter(|waiting| *waiting < MAX_WAITERS)?;
            waiters.push(waiter);
            return Some(position);
        };
        if waiter.seen.saturating_sub(waiters[position].seen) >= micros(WAITER_HEARTBEAT) {
            waiters[position].seen = waiter.seen;
        }
        Some(position)
    }
}
