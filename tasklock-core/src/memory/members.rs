//! The members of a pool: which are free, and which lease has which member.

use std::{
    collections::{BTreeMap, HashMap, HashSet, hash_map},
    sync::Arc,
    time::Duration,
};

use crate::{
    backend::PoolChange,
    model::{lease_id::LeaseId, mode::Choice},
    runtime::clock::Mono,
};

/// How long the store remembers which member it last granted to a name, for `Choice::Last`.
const LAST_MEMBER_TTL: Duration = Duration::from_secs(24 * 3600);
/// `last_members` is swept for expired names whenever it has doubled, but only above this size.
const MIN_NAMES_TO_SWEEP: usize = 1024;

pub(super) struct Members {
    all: HashMap<Arc<str>, MemberState>,
    /// The free members, in the order in which they became free.
    free: BTreeMap<u64, Arc<str>>,
    last_freed: u64,
    /// The member of each lease, including members that were removed from the pool while they were held.
    held: HashMap<LeaseId, Arc<str>>,
    /// For each name of `Choice::Last`, the member that it was last granted, and when this entry expires.
    last_members: HashMap<Arc<str>, (Arc<str>, Mono)>,
    forget_at: usize,
}

#[derive(Clone, Copy)]
enum MemberState {
    /// The key of the member in `free`.
    Free(u64),
    Held(LeaseId),
}

impl Members {
    pub(super) fn none() -> Self {
        Members {
            all: HashMap::new(),
            free: BTreeMap::new(),
            last_freed: 0,
            held: HashMap::new(),
            last_members: HashMap::new(),
            forget_at: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn any_free(&self) -> bool {
        !self.free.is_empty()
    }

    /// Returns whether a member that fits this choice is free.
    pub(super) fn offers(&self, choice: &Choice) -> bool {
        choice.named().map_or(self.any_free(), |member| self.free_since(member).is_some())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<str>> {
        self.all.keys()
    }

    /// Returns the holder of this member. The outer `None` means that the pool has no such member.
    pub(super) fn holder(&self, member: &str) -> Option<Option<LeaseId>> {
        self.all.get(member).map(|place| match place {
            MemberState::Free(_) => None,
            MemberState::Held(lease_id) => Some(*lease_id),
        })
    }

    pub(super) fn member_of(&self, lease_id: LeaseId) -> Option<&Arc<str>> {
        self.held.get(&lease_id)
    }

    /// Grants a free member to `lease_id`. The caller has checked that there is one.
    pub(super) fn take(&mut self, lease_id: LeaseId, choice: &Choice, now: Mono) {
        let wanted = match choice {
            Choice::Any => None,
            Choice::Last(name) => {
                self.last_members.get(name).filter(|(_, until)| *until > now).map(|(member, _)| member)
            }
            Choice::Named(member) => Some(member),
        };
        let taken = match wanted.and_then(|member| self.free_since(member)) {
            Some(since) => self.free.remove(&since),
            None => self.free.pop_first().map(|(_, member)| member),
        };
        let Some(member) = taken else { return };
        if let Choice::Last(name) = choice {
            self.remember(name, member.clone(), now);
        }
        self.all.insert(member.clone(), MemberState::Held(lease_id));
        self.held.insert(lease_id, member);
    }

    /// Frees the member of `lease_id`, unless the member was removed from the pool.
    pub(super) fn release(&mut self, lease_id: LeaseId) {
        let Some(member) = self.held.remove(&lease_id) else { return };
        match self.all.get(&member) {
            Some(MemberState::Held(holder)) if *holder == lease_id => self.insert_free(member),
            _ => {}
        }
    }

    pub(super) fn change(&mut self, change: &PoolChange) {
        match change {
            PoolChange::Extend(members) => self.extend(members),
            PoolChange::Shrink(members) => members.iter().for_each(|member| self.remove(member)),
            PoolChange::Assign(members) => {
                let stay: HashSet<&Arc<str>> = members.iter().collect();
                let go: Vec<Arc<str>> = self.all.keys().filter(|member| !stay.contains(member)).cloned().collect();
                go.iter().for_each(|member| self.remove(member));
                self.extend(members);
            }
        }
    }

    fn free_since(&self, member: &str) -> Option<u64> {
        match self.all.get(member) {
            Some(MemberState::Free(since)) => Some(*since),
            _ => None,
        }
    }

    fn extend(&mut self, members: &[Arc<str>]) {
        // A member that was removed and is now added again may still be held.
        let held: HashMap<Arc<str>, LeaseId> =
            self.held.iter().map(|(lease_id, member)| (member.clone(), *lease_id)).collect();
        for member in members {
            if let hash_map::Entry::Vacant(vacant) = self.all.entry(member.clone()) {
                match held.get(member) {
                    Some(lease_id) => drop(vacant.insert(MemberState::Held(*lease_id))),
                    None => self.insert_free(member.clone()),
                }
            }
        }
    }

    fn remove(&mut self, member: &Arc<str>) {
        if let Some(MemberState::Free(since)) = self.all.remove(member) {
            self.free.remove(&since);
        }
    }

    fn insert_free(&mut self, member: Arc<str>) {
        self.last_freed += 1;
        self.free.insert(self.last_freed, member.clone());
        self.all.insert(member, MemberState::Free(self.last_freed));
    }

    fn remember(&mut self, name: &Arc<str>, member: Arc<str>, now: Mono) {
        self.last_members.insert(name.clone(), (member, now.after(LAST_MEMBER_TTL)));
        if self.last_members.len() > self.forget_at.max(MIN_NAMES_TO_SWEEP) {
            self.last_members.retain(|_, (_, until)| *until > now);
            self.forget_at = self.last_members.len() * 2;
        }
    }
}
