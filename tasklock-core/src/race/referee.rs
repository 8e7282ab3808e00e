//! [`Referee`]: compares each grant with the other leases of its lock.
//!
//! Scheduling delays must not cause a false violation, so the referee does not compare timestamps. It calls `is_held`
//! on the new lease, and then on each earlier lease. A lease that has ended is never held again, so all leases that
//! return `true` were valid together at the time of the first call. A holder calls `leave` before it releases its lock.

use std::collections::HashMap;

use super::report::ViolationKind;
use crate::{
    backend::capabilities::Fencing,
    locker::lease::Lease,
    model::{mode::Mode, token::FencingToken},
};

pub(super) struct Referee {
    fencing: Fencing,
    /// The state of each lock, by the name of its key or pool member.
    locks: HashMap<String, Lock>,
}

#[derive(Default)]
struct Lock {
    /// The leases, by the index of their client.
    holders: HashMap<usize, Lease>,
    highest: Option<FencingToken>,
    highest_exclusive: Option<FencingToken>,
}

impl Referee {
    pub(super) fn new(fencing: Fencing) -> Self {
        Referee { fencing, locks: HashMap::new() }
    }

    /// Records a grant. If the grant is a violation, returns its kind and a description.
    pub(super) fn enter(&mut self, client: usize, lease: &Lease) -> Option<(ViolationKind, String)> {
        if !lease.is_held() {
            return None;
        }
        let name = name_of(lease);
        let lock = self.locks.entry(name.clone()).or_default();
        let token = lease.fencing_token();
        let conflicts = lock.in_conflict_with(lease);
        let earlier = if is_exclusive(lease) { lock.highest } else { lock.highest_exclusive };
        lock.add(client, lease);

        let grant = format!("client {client} got {name:?} with token {token}");
        if !conflicts.is_empty() {
            return Some((ViolationKind::SecondHolder, format!("{grant} while {} held it", conflicts.join(" and "))));
        }
        let earlier = earlier.filter(|earlier| self.fencing == Fencing::Strong && token <= *earlier)?;
        Some((ViolationKind::StaleToken, format!("{grant} after an earlier holder had token {earlier}")))
    }

    pub(super) fn leave(&mut self, client: usize, lease: &Lease) {
        if let Some(lock) = self.locks.get_mut(&name_of(lease)) {
            lock.holders.remove(&client);
        }
    }
}

impl Lock {
    /// Describes each current holder that conflicts with `lease`. The list is empty if there is no conflict.
    fn in_conflict_with(&self, lease: &Lease) -> Vec<String> {
        let mut others: Vec<_> = self.holders.iter().filter(|(_, other)| other.is_held()).collect();
        match lease.0.mode() {
            Mode::Shared => others.retain(|(_, other)| is_exclusive(other)),
            Mode::Permit { of } if others.len() < of.get() as usize => others.clear(),
            Mode::Permit { .. } | Mode::Exclusive | Mode::Member => {}
        }
        others.sort_by_key(|(client, _)| **client);
        others.iter().map(|(client, other)| format!("client {client} (token {})", other.fencing_token())).collect()
    }

    fn add(&mut self, client: usize, lease: &Lease) {
        self.holders.insert(client, lease.clone());
        let token = Some(lease.fencing_token());
        // Overwrite rather than take the maximum, so that a reset of the store's tokens is reported once, not for every
        // later grant.
        if is_exclusive(lease) {
            self.highest = token;
            self.highest_exclusive = token;
        } else {
            self.highest = self.highest.max(token);
        }
    }
}

fn is_exclusive(lease: &Lease) -> bool {
    matches!(lease.0.mode(), Mode::Exclusive | Mode::Member)
}

pub(super) fn name_of(lease: &Lease) -> String {
    let key = lease.key().name();
    lease.member().map_or_else(|| key.to_owned(), |member| format!("{key}/{member}"))
}
