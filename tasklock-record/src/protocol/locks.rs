//! The steps that acquire, renew, transfer, release, break and inspect a lock.

use std::{sync::Arc, time::Duration};

use tasklock_core::{
    FencingToken,
    backend::{
        AcquireReply, BackendError, Busy, Claim, Grant, Intent, LeaseId, Mode, ReleaseReply, RenewReply, Request,
        ReservedTokens, StepResult, TransferReply, Validity,
    },
    inspect::{Holder, LockState},
};

use super::{draft::Draft, queue::ATTEMPT_INTERVAL};
use crate::record::{Id, Kind, Lease, Process, Sharing, Waiter, micros};

/// How long a record must be unused before the sweep deletes it. This exceeds the lifetime of any request, and any
/// clock skew within a store.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

impl Draft<'_> {
    pub(crate) fn acquire(&mut self, request: &Request) -> StepResult<AcquireReply> {
        let id = Id(request.lease_id);
        let mode = sharing(request.mode)?;
        let waiter = Waiter { id, owner: Process::of(&request.owner), mode, seen: self.now.latest };
        self.settle(Some(id));
        if self.index_of(id).is_none() && self.record.waiters.is_empty() && self.admits(mode) {
            self.admit(waiter.clone(), self.now.latest);
        }
        let Some(index) = self.index_of(id) else {
            let enqueues = request.intent != Intent::Try && self.options.queue;
            let position = if enqueues { self.enqueue(waiter) } else { None };
            return Ok(AcquireReply::Busy(self.busy(position)));
        };
        let lease = &self.record.holders[index];
        let mut ttl = request.ttl.duration();
        if lease.kind == Kind::Confirmed {
            // A late repeat of the first request must not shorten the lease.
            ttl = ttl.zip(lease.ttl()).map(|(requested, present)| requested.max(present));
        }
        let token = self.begin_ttl(index, ttl);
        Ok(AcquireReply::Granted(Grant::new(Some(token), Validity::Until(request.until(self.now.mono)))))
    }

    /// Renews a lease. That also works for an expired lease that is still in the record, because it has had no
    /// successor.
    pub(crate) fn renew(&mut self, claim: &Claim) -> RenewReply {
        let id = Id(claim.lease_id);
        let stored = self.index_of(id).map(|index| FencingToken::new(self.record.holders[index].token));
        if !stored.is_some_and(|token| claim.matches_token(token)) {
            return RenewReply::NotHeld;
        }
        self.settle(Some(id));
        let Some(index) = self.index_of(id) else { return RenewReply::NotHeld };
        self.has_renewal = true;
        let token = self.begin_ttl(index, claim.ttl.duration());
        let reserved = claim
            .reserve
            .map(|count| ReservedTokens { first: FencingToken::new(self.take_tokens(count.get())), count });
        let lease = &mut self.record.holders[index];
        if (lease.mode, claim.mode) == (Sharing::Exclusive, Mode::Shared) {
            lease.mode = Sharing::Shared;
            self.settle(Some(id));
        }
        let until = claim.ttl.duration().unwrap_or(Duration::MAX);
        let reply = RenewReply::held(Validity::Until(self.now.mono.after(until)), Some(token)).with_reserved(reserved);
        reply.with_waiters(u32::try_from(self.record.waiters.len()).unwrap_or(u32::MAX))
    }

    pub(crate) fn release(&mut self, claim: &Claim) -> ReleaseReply {
        let id = Id(claim.lease_id);
        // A withdrawal always writes, so that an attempt that is still in flight fails with a conflict.
        self.must_write |= claim.in_doubt;
        self.record.waiters.retain(|waiter| waiter.id != id);
        self.settle(Some(id));
        let lease = self.index_of(id).map(|index| self.record.holders.remove(index));
        self.settle(None);
        ReleaseReply::of(claim, lease.map(|lease| FencingToken::new(lease.token)))
    }

    /// Transfers an exclusive lease to `to`. As in `renew`, the lease may have expired: while it is in the record, it
    /// has had no successor.
    pub(crate) fn transfer(&mut self, from: &Claim, to: &Request) -> TransferReply {
        let id = Id(to.lease_id);
        let is_claimed = |lease: &Lease| {
            let is_the_grant = lease.id == Id(from.lease_id) && from.matches_token(FencingToken::new(lease.token));
            is_the_grant && lease.mode == Sharing::Exclusive
        };
        if let Some(index) = self.record.holders.iter().position(is_claimed) {
            self.record.holders.remove(index);
            let successor =
                Waiter { id, owner: Process::of(&to.owner), mode: Sharing::Exclusive, seen: self.now.latest };
            self.admit(successor, self.now.latest);
        }
        let Some(index) = self.index_of(id) else { return TransferReply::NotHeld };
        self.has_renewal = true;
        TransferReply::Transferred(Some(self.begin_ttl(index, to.ttl.duration())))
    }

    pub(crate) fn revoke(&mut self, seen: Option<LeaseId>) -> bool {
        self.settle(None);
        let holders = self.record.holders.len();
        self.record.holders.retain(|lease| seen.is_some_and(|seen| seen != lease.id.0));
        let is_revoked = self.record.holders.len() < holders;
        self.settle(None);
        is_revoked
    }

    /// Returns the state as the next attempt would find it. Changes nothing, so it needs no right to write.
    pub(crate) fn inspect(&self) -> LockState {
        let mut settled = self.clone();
        settled.settle(None);
        let mut holders = settled.record.holders.iter().map(|lease| Arc::new(settled.describe(lease)));
        LockState::new(holders.next(), Some(settled.record.waiters.len() as u64)).shared_with(holders.collect())
    }

    /// Returns the exclusive holder, even if its lease has expired.
    pub(crate) fn stored_holder(&self) -> Option<Holder> {
        self.record.holders.iter().find(|lease| lease.mode == Sharing::Exclusive).map(|lease| self.describe(lease))
    }

    /// Returns whether the record can be deleted: nothing in it is alive, and the store's time has long passed its last
    /// token.
    pub(crate) fn is_idle(&self) -> bool {
        let last_use = self.record.written.max(self.record.token);
        let mut settled = self.clone();
        settled.settle(None);
        settled.remove_expired_value();
        // Never sweep a record with `written == 0`: another program, such as an adapter's tests, wrote it.
        let is_dated = self.now.is_store_time && self.record.written > 0;
        is_dated && settled.record.is_unused() && last_use.saturating_add(micros(IDLE_TIMEOUT)) <= self.now.earliest
    }

    /// Confirms a lease, and lets its ttl begin now.
    fn begin_ttl(&mut self, index: usize, ttl: Option<Duration>) -> FencingToken {
        let lease = &mut self.record.holders[index];
        (lease.kind, lease.ttl, lease.dated) = (Kind::Confirmed, ttl.map(micros), self.now.is_store_time);
        lease.renewals = lease.renewals.wrapping_add(1);
        lease.expires = lease.ttl.map(|ttl| self.now.latest.saturating_add(ttl));
        self.has_new_expiry = true;
        FencingToken::new(lease.token)
    }

    /// Builds the reply for a held lock. The reply names the holder whose lease expires first.
    fn busy(&self, position: Option<usize>) -> Busy {
        let first = self.record.holders.iter().min_by_key(|lease| self.time_left(lease).unwrap_or(Duration::MAX));
        let holder = first.map(|lease| Arc::new(self.describe(lease)));
        let left = first.and_then(|lease| self.time_left(lease));
        // Only an attempt writes the heartbeat that keeps a waiter in the queue.
        let mut busy =
            Busy::new(holder, if position.is_some() { left.map(|left| left.min(ATTEMPT_INTERVAL)) } else { left });
        busy.position = position.and_then(|position| u32::try_from(position).ok());
        busy
    }

    fn index_of(&self, id: Id) -> Option<usize> {
        self.record.holders.iter().position(|lease| lease.id == id)
    }
}

fn sharing(mode: Mode) -> StepResult<Sharing> {
    match mode {
        Mode::Exclusive => Ok(Sharing::Exclusive),
        Mode::Shared => Ok(Sharing::Shared),
        Mode::Permit { of } => Ok(Sharing::Permit(of)),
        _ => Err(BackendError::fatal("this store does not support pools: choose Redis")),
    }
}

/// Fuzz check: decodes `bytes` as a record and runs the steps on it. The record must survive a round trip through its
/// encoding, before and after the steps.
#[cfg(any(test, fuzzing))]
pub fn fuzz(bytes: &[u8]) {
    use tasklock_core::{__private::stored_key, backend::Mono, inspect::Owner};

    use crate::{clock::Now, options::RecordOptions, record::Record};

    const MICROS: u64 = 1_800_000_000_000_000;
    let Ok(record) = Record::decode(bytes) else { return };
    assert_eq!(Record::decode(record.encode().as_bytes()).ok().as_ref(), Some(&record));

    let now = Now { mono: Mono::from_nanos(0), earliest: MICROS, latest: MICROS + 1, is_store_time: true };
    let options = RecordOptions::default();
    let observations = super::observations::Observations::default();
    let mut draft = Draft::new(&record, now, &options, &observations);
    _ = (draft.inspect(), draft.is_idle(), draft.value());
    let lease_id = LeaseId::from_u128(1);
    let owner = Owner::recorded("name", "host", 1, "application");
    let request = Request::new(stored_key(record.key()), lease_id, IDLE_TIMEOUT.into(), Intent::Try, owner, now.mono);
    _ = draft.acquire(&request);
    _ = draft.renew(&Claim::of(&request));
    _ = draft.release(&Claim::of(&request));
    let changed = draft.finish();
    assert_eq!(Record::decode(changed.encode().as_bytes()).ok(), Some(changed));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_store_with_pools_is_recommended() {
        let error = sharing(Mode::Member).unwrap_err().to_string();
        assert!(error.ends_with("choose Redis"), "{error}");
    }
}
