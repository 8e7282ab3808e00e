//! [`Draft`]: the next state of a record, and when its leases end.

use std::time::Duration;

use tasklock_core::{FencingToken, backend::LeaseId, inspect::Holder};

use super::observations::Observations;
use crate::{
    clock::Now,
    options::RecordOptions,
    record::{Id, Kind, Lease, Record, micros},
};

/// By how much a writer may overestimate the store's time: whole seconds, and a round trip.
const ROUNDING: Duration = Duration::from_secs(2);

/// A copy of a record, to which steps are applied.
#[derive(Clone, Debug)]
pub(crate) struct Draft<'a> {
    base: &'a Record,
    pub(super) record: Record,
    pub(super) now: Now,
    pub(super) options: &'a RecordOptions,
    observations: &'a Observations,
    /// Whether the record must get a new version even without a change.
    pub(super) must_write: bool,
    /// Whether the draft renews or transfers a lease, so that a holder's deadline depends on the write.
    pub(crate) has_renewal: bool,
    /// Whether a holder will rely on an expiry that the draft has calculated.
    pub(crate) has_new_expiry: bool,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(base: &'a Record, now: Now, options: &'a RecordOptions, observations: &'a Observations) -> Self {
        let record = base.clone();
        Draft { base, record, now, options, observations, must_write: false, has_renewal: false, has_new_expiry: false }
    }

    pub(crate) fn needs_write(&self) -> bool {
        self.must_write || self.record != *self.base
    }

    /// Returns the record to write. It differs from all earlier ones, so that no old version is ever valid again.
    pub(crate) fn finish(mut self) -> Record {
        self.remove_expired_value();
        self.record.remember_write();
        (self.record.write, self.record.written) = (Id(LeaseId::fresh()), self.now.latest);
        self.record
    }

    /// Takes `count` tokens, and returns the first. The time keeps tokens rising after the record was deleted.
    pub(super) fn take_tokens(&mut self, count: u32) -> u64 {
        let first = self.record.token.saturating_add(1).max(self.now.earliest);
        self.record.token = first.saturating_add(u64::from(count) - 1);
        first
    }

    /// Returns the store's time from which a lease may be removed without observing its holder first.
    pub(super) fn removable_at(&self, lease: &Lease) -> Option<u64> {
        let margin = if lease.kind == Kind::Provisional { 0 } else { micros(self.options.clock_margin) };
        let expires = lease.expires.filter(|_| lease.dated && self.now.is_store_time)?;
        Some(expires.saturating_add(margin))
    }

    /// Returns the time until this process may remove a lease, or `None` if the lease never expires.
    pub(super) fn time_left(&self, lease: &Lease) -> Option<Duration> {
        let observed = lease.ttl()?.saturating_sub(self.observations.silence(lease, self.now.mono));
        let dated = self.removable_at(lease).map(|end| Duration::from_micros(end.saturating_sub(self.now.earliest)));
        Some(dated.map_or(observed, |dated| dated.min(observed)))
    }

    /// Describes a holder for users.
    pub(super) fn describe(&self, lease: &Lease) -> Holder {
        let owner = lease.owner.owner();
        let is_overdue =
            lease.expires.is_some_and(|expires| expires < self.now.earliest) || self.has_implausible_expiry(lease);
        let mut holder = Holder::new(owner).remaining(self.time_left(lease)).overdue(is_overdue);
        if lease.kind == Kind::Confirmed {
            let held = Duration::from_micros(self.now.earliest.saturating_sub(lease.since));
            holder = holder.held(held).token(FencingToken::new(lease.token));
            holder.lease_id = Some(lease.id.0);
        }
        holder
    }

    /// Returns whether a lease expires later than its ttl allows. The expiry then comes from a clock that was ahead, so
    /// the lease can only expire by observation.
    fn has_implausible_expiry(&self, lease: &Lease) -> bool {
        let latest = self.now.latest.saturating_add(micros(self.options.clock_margin.saturating_add(ROUNDING)));
        lease.expires.zip(lease.ttl).is_some_and(|(expires, ttl)| expires > latest.saturating_add(ttl))
    }

    pub(super) fn remove_expired_value(&mut self) {
        let now = self.now.earliest;
        self.record.value.take_if(|value| value.expires.is_some_and(|expires| expires <= now));
    }
}
