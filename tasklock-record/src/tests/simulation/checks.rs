//! [`Checks`]: the guarantees, checked on what tasks rely on and on what the store holds.

use std::collections::{BTreeMap, BTreeSet};

use tasklock_core::backend::{LeaseId, Mode, Mono};

use crate::Record;

#[derive(Default)]
pub(super) struct Checks {
    /// The first one.
    pub(super) violation: Option<String>,
    pub(super) grants: u64,
    pub(super) deletions: u64,
    /// The mode and the deadline of each lease that a task relies on.
    holders: BTreeMap<LeaseId, (Mode, Mono)>,
    released: BTreeSet<LeaseId>,
    highest_token: u64,
    highest_exclusive_token: u64,
    /// The highest value that a holder has stored, and until when it must be there.
    pub(super) value: Option<(u64, Mono)>,
}

impl Checks {
    pub(super) fn require(&mut self, holds: bool, violation: &str) {
        if !holds {
            self.violation.get_or_insert_with(|| violation.to_owned());
        }
    }

    /// A task begins to rely on a lease.
    pub(super) fn granted(&mut self, id: LeaseId, mode: Mode, token: u64, deadline: Mono, now: Mono) {
        self.grants += 1;
        self.holders.retain(|_, (_, deadline)| *deadline > now);
        let fits = match mode {
            Mode::Exclusive => self.holders.is_empty(),
            Mode::Permit { of } if self.holders.len() >= of.get() as usize => false,
            _ => self.holders.values().all(|(other, _)| *other == mode),
        };
        self.require(fits, "two holders");
        self.holders.insert(id, (mode, deadline));
        self.used_token(mode, token);
    }

    /// Holders that share the lock may learn of their tokens in any order.
    pub(super) fn used_token(&mut self, mode: Mode, token: u64) {
        let before = if mode == Mode::Exclusive { self.highest_token } else { self.highest_exclusive_token };
        self.require(token > before, "a token has not risen");
        self.highest_token = self.highest_token.max(token);
        if mode == Mode::Exclusive {
            self.highest_exclusive_token = token;
        }
    }

    pub(super) fn renewed(&mut self, id: LeaseId, mode: Mode, deadline: Mono) {
        self.holders.insert(id, (mode, deadline));
    }

    pub(super) fn ended(&mut self, id: LeaseId) {
        self.holders.remove(&id);
    }

    /// The backend has confirmed the release of a lease ID.
    pub(super) fn released(&mut self, id: LeaseId, record: Option<&Record>) {
        self.released.insert(id);
        self.stored(false, record);
    }

    pub(super) fn stored(&mut self, existed: bool, record: Option<&Record>) {
        let Some(record) = record else {
            self.deletions += u64::from(existed);
            return;
        };
        let mut ids = record.holders.iter().map(|lease| lease.id).chain(record.waiters.iter().map(|waiter| waiter.id));
        let has_ghost = ids.any(|id| self.released.contains(&id.0));
        self.require(!has_ghost, "the record has a lease ID after its release");
    }
}
