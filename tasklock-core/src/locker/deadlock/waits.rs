//! [`BodyWait`], and the table of the long waits in this process.
//!
//! The table leads from a held key to its body, and from the body to its waits. So its size is the sum of keys and
//! waits, although each pair of them is an edge.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex},
};

use tokio::sync::watch;

use super::edge::{Edge, Limit, LimitKind};
use crate::{
    driver::waiting::Wanted,
    locker::{
        current::{Bodies, BodyId, Keeper},
        locker::Locker,
    },
    model::{holder::Blocked, key::name::Key, lease_id::LeaseId},
    policy::options::OnDeadlock,
    runtime::{
        clock::{Mono, wall_micros},
        mutex::lock,
    },
};

/// One table for all lockers, because a body may wait for a lock of another locker.
static TABLE: Mutex<Table> = Mutex::new(Table { held: BTreeSet::new(), bodies: BTreeMap::new() });

/// The ID of a driver, and the hash of a key.
type HeldKey = (usize, u64);

struct Table {
    held: BTreeSet<(HeldKey, BodyId)>,
    bodies: BTreeMap<BodyId, Body>,
}

/// A body with at least one wait. That wait keeps the [`BodyId`] in use.
struct Body {
    keys: Vec<HeldKey>,
    waits: BTreeMap<LeaseId, Arc<BodyWait>>,
    /// The hashes in the signatures of the reported cycles.
    reported: BTreeSet<u64>,
}

/// The hashes by which a cycle is recognized.
pub(super) struct Signature {
    pub(super) by_bodies: u64,
    /// For each edge of the cycle, one hash per parallel wait. Each hash combines that wait with all locks of the
    /// cycle.
    pub(super) by_locks: Vec<Vec<u64>>,
}

/// A wait for a lock by a task inside a body.
pub(super) struct BodyWait {
    pub(super) id: LeaseId,
    pub(super) locker: Locker,
    pub(super) wanted: Key,
    pub(super) bodies: Bodies,
    /// Ends the wait. The channel is closed when the wait is over.
    pub(super) verdict: watch::Sender<Option<Resolution>>,
    /// When the wait ends with `Timeout`.
    times_out: Mono,
    /// When the maximum hold of an earlier key ends the call of `all`.
    cancelled: Mono,
    /// The wall clock minus the monotonic clock, in microseconds.
    clock_offset: i128,
    /// The [`Edge::count`] of each held key whose edge was sent to the store.
    counts: Mutex<HashMap<Key, u64>>,
}

/// How a wait ends a deadlock.
#[derive(Clone)]
pub(super) enum Resolution {
    Timeout,
    Deadlock(Arc<[Blocked]>),
}

/// The wait is in the table until this is dropped.
pub(super) struct Entered {
    wait: LeaseId,
    bodies: Vec<BodyId>,
}

impl BodyWait {
    pub(super) fn new(locker: &Locker, wanted: Wanted<'_>, bodies: Bodies) -> Self {
        // With `max_attempts`, the end of the wait is unknown. Treat it as the earliest limit: the caller expects a
        // `Timeout` anyway.
        let counts_attempts = wanted.options.retry.attempts_allowed() < u32::MAX;
        let times_out = if counts_attempts { wanted.since } else { wanted.options.end_of_wait(wanted.since) };
        // The wall clock does not follow paused time. All lockers of such a test share the monotonic clock instead.
        let clock = locker.driver().clock();
        let clock_offset = if clock.is_paused() { 0 } else { i128::from(wall_micros()) - micros(clock.now()) };
        BodyWait {
            id: locker.driver().new_id(),
            locker: locker.clone(),
            wanted: wanted.key.clone(),
            bodies,
            verdict: watch::Sender::default(),
            times_out,
            cancelled: wanted.part.max_hold_left.map_or(Mono::NEVER, |left| wanted.since.after(left.duration())),
            clock_offset,
            counts: Mutex::default(),
        }
    }

    pub(super) fn enter(self: &Arc<Self>) -> Entered {
        let mut entered = Entered { wait: self.id, bodies: Vec::new() };
        let Table { held, bodies } = &mut *lock(&TABLE);
        for keeper in self.bodies.keepers() {
            let body = bodies.entry(keeper.id).or_insert_with(|| {
                let keys: Vec<_> = keeper.keys().map(|key| (keeper.driver, key.hash64())).collect();
                held.extend(keys.iter().map(|key| (*key, keeper.id)));
                Body { keys, waits: BTreeMap::new(), reported: BTreeSet::new() }
            });
            body.waits.insert(self.id, self.clone());
            entered.bodies.push(keeper.id);
        }
        entered
    }

    /// Whether the wait is for a lock of this locker.
    pub(super) fn is_at(&self, locker: &Locker) -> bool {
        self.locker.driver().id() == locker.driver().id()
    }

    /// Returns the bodies that hold locks of the wait's own locker. Only their edges can go to its store.
    pub(super) fn own_keepers(&self) -> impl Iterator<Item = Keeper<'_>> {
        self.bodies.keepers().filter(|keeper| keeper.driver == self.locker.driver().id())
    }

    /// Returns this wait's edge from the lock `held` of `locker`. After returning `None` once, it always returns `None`
    /// for that lock.
    pub(super) fn edge(&self, locker: &Locker, held: &Key) -> Option<Edge> {
        if self.verdict.is_closed() || self.verdict.borrow().is_some() {
            return None;
        }
        let (keeper, lease) = self.bodies.keeper_of(locker.driver(), held)?;
        let max_hold = lease.0.max_until().min(keeper.cancelled).min(self.cancelled);
        let at = self.times_out.min(max_hold);
        let kind = if self.times_out <= max_hold { LimitKind::Wait } else { LimitKind::MaxHold };
        let on_wall_clock = u64::try_from(micros(at) + self.clock_offset).unwrap_or(0);
        Some(Edge {
            wait: self.id,
            count: lock(&self.counts).get(held).copied().unwrap_or(0),
            may_fail: self.locker.options().on_deadlock == OnDeadlock::Fail,
            limit: (at != Mono::NEVER).then_some(Limit { at: on_wall_clock, kind }),
            blocked: Blocked { holder: lease.0.owner().to_string(), holds: held.clone(), wants: self.wanted.clone() },
        })
    }

    /// The edge from `held` is about to be written.
    pub(super) fn note_sent(&self, held: &Key) {
        lock(&self.counts).entry(held.clone()).or_default();
    }

    /// The store has confirmed the write of the edge from `held`.
    pub(super) fn note_confirmed(&self, held: &Key) {
        *lock(&self.counts).entry(held.clone()).or_default() += 1;
    }

    /// Returns the held keys whose edges were sent to the store.
    pub(super) fn sent(&self) -> Vec<Key> {
        lock(&self.counts).keys().cloned().collect()
    }

    pub(super) fn has_sent(&self) -> bool {
        !lock(&self.counts).is_empty()
    }
}

fn micros(time: Mono) -> i128 {
    i128::from(time.as_nanos() / 1_000)
}

/// Returns the waits in the body that has this lock, each with its edge. They are in the order of their IDs.
pub(super) fn under(locker: &Locker, held: &Key) -> Vec<(Arc<BodyWait>, Edge)> {
    let key = (locker.driver().id(), held.hash64());
    let mut waits = BTreeMap::new();
    {
        let table = lock(&TABLE);
        // Several nested bodies can hold the same reentrant lock.
        let bodies = table.held.range((key, BodyId::MIN)..=(key, BodyId::MAX));
        for body in bodies.filter_map(|(_, id)| table.bodies.get(id)) {
            waits.extend(body.waits.iter().map(|(id, wait)| (*id, wait.clone())));
        }
    }
    waits.into_values().filter_map(|wait| wait.edge(locker, held).map(|edge| (wait, edge))).collect()
}

/// Returns whether these bodies have not reported this deadlock yet, and records it as reported.
pub(super) fn is_unreported(bodies: &[BodyId], signature: &Signature) -> bool {
    // Check and record under one lock, because several searchers may find the cycle at the same time.
    let mut table = lock(&TABLE);
    let reports = || bodies.iter().filter_map(|id| table.bodies.get(id)).map(|body| &body.reported);
    let is_known = |hash| reports().any(|reported| reported.contains(hash));
    let has_same_locks = signature.by_locks.iter().all(|of_step| of_step.iter().any(is_known));
    // A new body with the keys of an earlier one has the same hash, but has reported nothing.
    let has_same_bodies = reports().all(|reported| reported.contains(&signature.by_bodies));
    for id in bodies {
        if let Some(body) = table.bodies.get_mut(id) {
            body.reported.insert(signature.by_bodies);
            body.reported.extend(signature.by_locks.iter().flatten());
        }
    }
    !has_same_locks && !has_same_bodies
}

impl Drop for Entered {
    fn drop(&mut self) {
        // Dropped after the table is unlocked, because the last clone of a locker may run foreign code.
        let mut removed = Vec::new();
        let Table { held, bodies } = &mut *lock(&TABLE);
        for id in &self.bodies {
            let Some(body) = bodies.get_mut(id) else { continue };
            removed.push(body.waits.remove(&self.wait));
            if body.waits.is_empty() {
                for key in &body.keys {
                    held.remove(&(*key, *id));
                }
                bodies.remove(id);
            }
        }
    }
}
