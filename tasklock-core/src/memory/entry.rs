//! One key: its holders, and its wait queue.

use std::{collections::VecDeque, task::Waker, time::Duration};

use super::{
    holders::{Holders, MemoryLease},
    members::Members,
};
use crate::{
    backend::{Grant, Request},
    model::{
        holder::Owner,
        lease_id::LeaseId,
        mode::{Choice, Mode},
        token::FencingToken,
    },
    policy::options::Ttl,
    runtime::clock::Mono,
};

/// How long a provisional grant lasts.
pub(super) const PROVISIONAL: Duration = Duration::from_secs(1);
/// A waiter loses its position if it has not polled for this time.
const WAITER_LEASE: Duration = Duration::from_secs(30);

pub(super) struct LockEntry {
    pub(super) holders: Holders,
    /// The mode of all holders.
    mode: Mode,
    pub(super) waiters: VecDeque<MemoryWaiter>,
    /// Only pools have members.
    pub(super) members: Option<Box<Members>>,
}

pub(super) struct MemoryWaiter {
    pub(super) lease_id: LeaseId,
    mode: Mode,
    ttl: Ttl,
    owner: Owner,
    /// Which member of a pool the waiter needs.
    choice: Choice,
    /// The last poll of the waiter.
    pub(super) seen: Mono,
    pub(super) waker: Option<Waker>,
}

impl LockEntry {
    pub(super) fn new(held: MemoryLease, mode: Mode) -> Self {
        LockEntry { holders: Holders::One(held), mode, ..Self::free() }
    }

    pub(super) fn pool() -> Self {
        LockEntry { mode: Mode::Member, members: Some(Box::new(Members::none())), ..Self::free() }
    }

    pub(super) fn free() -> Self {
        LockEntry { holders: Holders::None, mode: Mode::Exclusive, waiters: VecDeque::new(), members: None }
    }

    /// Returns the lease with this ID, unless it has expired.
    pub(super) fn held_by(&mut self, lease_id: LeaseId, now: Mono) -> Option<&mut MemoryLease> {
        self.holders.get_mut(lease_id).filter(|held| held.expires > now)
    }

    /// Returns the lease of an exclusive lock, unless it has expired.
    pub(super) fn exclusive_holder(&mut self, now: Mono) -> Option<&mut MemoryLease> {
        match &mut self.holders {
            Holders::One(held) if self.mode == Mode::Exclusive && held.expires > now => Some(held),
            _ => None,
        }
    }

    pub(super) fn grant(&self, lease_id: LeaseId) -> Option<Grant> {
        let grant = self.holders.get(lease_id)?.grant();
        let member = self.members.as_ref().and_then(|members| members.member_of(lease_id));
        Some(member.cloned().map_or(grant.clone(), |member| grant.of_member(member)))
    }

    /// Returns the lease ID that holds this member. The outer `None` means that the pool has no such member.
    pub(super) fn holder_of(&self, member: &str) -> Option<Option<LeaseId>> {
        self.members.as_ref()?.holder(member)
    }

    /// Downgrades a write lock to a read lock if `to` is `Mode::Shared`. Returns whether the mode has changed.
    pub(super) fn downgrade(&mut self, to: Mode) -> bool {
        let downgrades = (self.mode, to) == (Mode::Exclusive, Mode::Shared);
        if downgrades {
            self.mode = to;
        }
        downgrades
    }

    /// Ends the lease with this ID. Returns its token, if there was one.
    pub(super) fn remove(&mut self, lease_id: LeaseId) -> Option<FencingToken> {
        if let Some(members) = &mut self.members {
            members.release(lease_id);
        }
        self.holders.remove(lease_id)
    }

    pub(super) fn remove_waiter(&mut self, lease_id: LeaseId) -> Option<MemoryWaiter> {
        let place = self.waiters.iter().position(|waiter| waiter.lease_id == lease_id)?;
        self.waiters.remove(place)
    }

    pub(super) fn is_unused(&self) -> bool {
        let members = self.members.as_ref().is_some_and(|members| !members.is_empty());
        self.holders.len() == 0 && self.waiters.is_empty() && !members
    }

    pub(super) fn enqueue(&mut self, request: &Request, now: Mono) {
        // Search from the back, where the newest waiters are.
        match self.waiters.iter_mut().rev().find(|waiter| waiter.lease_id == request.lease_id) {
            Some(waiter) => waiter.seen = now,
            None => self.waiters.push_back(MemoryWaiter {
                lease_id: request.lease_id,
                mode: request.mode,
                ttl: request.ttl,
                owner: request.owner.clone(),
                choice: request.choice.clone(),
                seen: now,
                waker: None,
            }),
        }
    }

    /// Admits waiters from the head of the queue, as many as may hold the lock together, and drops those that no longer
    /// poll.
    ///
    /// The caller gets its full ttl. Other waiters get a provisional grant. The order is FIFO, except that a pool skips
    /// a waiter whose requested member is held.
    pub(super) fn settle(&mut self, token: &mut u64, mut caller: Option<&Request>, now: Mono) -> After {
        let mut after = After::default();
        self.holders.expired(now).into_iter().for_each(|lease_id| _ = self.remove(lease_id));
        let mut next = 0;
        while let Some(waiter) = self.waiters.get(next) {
            let is_caller = caller.is_some_and(|caller| caller.lease_id == waiter.lease_id);
            let is_stale = !is_caller && now.since(waiter.seen) >= WAITER_LEASE;
            if !is_stale && !self.admits(waiter.mode, &waiter.choice) {
                if self.members.as_ref().is_some_and(|members| members.any_free()) {
                    next += 1;
                    continue;
                }
                return after;
            }
            let Some(mut waiter) = self.waiters.remove(next) else { return after };
            if is_stale {
                after.gone.push(waiter);
                continue;
            }
            let full = caller.take_if(|_| is_caller).map(|caller| caller.until(now));
            let claim = || now.after(waiter.ttl.duration().unwrap_or(PROVISIONAL).min(PROVISIONAL));
            after.woken.extend(waiter.waker.take().filter(|_| !is_caller));
            let held = MemoryLease::new(token, waiter.lease_id, waiter.owner.clone(), now, full.unwrap_or_else(claim));
            self.admit(held, waiter.mode, &waiter.choice);
        }
        if let Some(caller) = caller.filter(|caller| self.admits(caller.mode, &caller.choice)) {
            let held = MemoryLease::new(token, caller.lease_id, caller.owner.clone(), now, caller.until(now));
            self.admit(held, caller.mode, &caller.choice);
        }
        after
    }

    /// Returns whether one more holder may join. A semaphore's limit comes from each request, and is not fixed by the
    /// store.
    fn admits(&self, mode: Mode, choice: &Choice) -> bool {
        if let Some(members) = &self.members {
            return mode == Mode::Member && members.offers(choice);
        }
        match (self.holders.len(), self.mode, mode) {
            (_, _, Mode::Member) => false,
            (0, _, _) | (_, Mode::Shared, Mode::Shared) => true,
            (holders, Mode::Permit { .. }, Mode::Permit { of }) => holders < of.get() as usize,
            _ => false,
        }
    }

    fn admit(&mut self, held: MemoryLease, mode: Mode, choice: &Choice) {
        self.mode = mode;
        if let Some(members) = &mut self.members {
            members.take(held.lease_id, choice, held.since);
        }
        self.holders.push(held);
    }
}

/// Work that is deferred until the stripe is unlocked, because waking or dropping a waker runs foreign code.
#[derive(Default)]
pub(super) struct After {
    woken: Vec<Waker>,
    pub(super) gone: Vec<MemoryWaiter>,
}

impl After {
    pub(super) fn run(self) {
        self.woken.into_iter().for_each(Waker::wake);
    }
}
