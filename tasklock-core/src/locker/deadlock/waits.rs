//! [`Wait`], and the table of the long waits in this process.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::sync::watch;

use super::edge::Edge;
use crate::{
    holder::Blocked,
    key::name::Key,
    lease_id::LeaseId,
    locker::{current::Bodies, locker::Locker},
    mutex::lock,
    options::OnDeadlock,
};

/// How many reported cycles a wait remembers.
const REMEMBERED: usize = 16;

/// The driver and the hash of a held key, and the ID of a wait.
type Entry = (usize, u64, LeaseId);

/// The hash of each key in a cycle, with its holder.
type Locks = Vec<(u64, String)>;

/// One table for all lockers, because a body may wait for a lock of another locker.
static WAITS: Mutex<BTreeMap<Entry, Arc<Wait>>> = Mutex::new(BTreeMap::new());

/// A task inside a body waits for a lock, without a limit.
pub(super) struct Wait {
    pub(super) id: LeaseId,
    pub(super) locker: Locker,
    pub(super) wanted: Key,
    pub(super) bodies: Bodies,
    /// See [`Edge::count`].
    pub(super) count: AtomicU64,
    /// Ends the wait with this cycle. The channel is closed when the wait is over.
    pub(super) verdict: watch::Sender<Option<Arc<[Blocked]>>>,
    reported: Mutex<VecDeque<Locks>>,
}

/// The wait is in the table until this is dropped.
pub(super) struct Entered(Vec<Entry>);

impl Wait {
    pub(super) fn new(locker: &Locker, wanted: &Key, bodies: Bodies) -> Self {
        let (count, verdict, reported) = Default::default();
        Wait { id: LeaseId::fresh(), locker: locker.clone(), wanted: wanted.clone(), bodies, count, verdict, reported }
    }

    pub(super) fn enter(self: &Arc<Self>) -> Entered {
        let entries = self.bodies.kept().map(|(driver, lease)| (driver, lease.key().hash64(), self.id));
        let entered = Entered(entries.collect());
        lock(&WAITS).extend(entered.0.iter().map(|entry| (*entry, self.clone())));
        entered
    }

    /// Returns the edge from the lock `held` of this locker. Once that is `None`, it stays so.
    pub(super) fn edge(&self, locker: &Locker, held: &Key) -> Option<Edge> {
        let goes_on = !self.verdict.is_closed() && self.verdict.borrow().is_none();
        let lease = self.bodies.kept_lease(locker.driver(), held).filter(|_| goes_on)?;
        Some(Edge {
            wait: self.id,
            count: self.count.load(Ordering::Acquire),
            may_fail: self.locker.options().on_deadlock == OnDeadlock::Fail,
            blocked: Blocked { holder: lease.0.owner().to_string(), holds: held.clone(), wants: self.wanted.clone() },
        })
    }
}

/// Returns true once for each cycle of locks, although a body may wait several times at once. `waits` are those of its bodies.
pub(super) fn is_news(waits: &[Arc<Wait>], mut locks: Locks) -> bool {
    locks.sort_unstable();
    // Several watchers may find the cycle at one moment.
    let _table = lock(&WAITS);
    let is_news = !waits.iter().any(|wait| lock(&wait.reported).contains(&locks));
    for mut reported in waits.iter().map(|wait| lock(&wait.reported)).filter(|reported| !reported.contains(&locks)) {
        reported.truncate(REMEMBERED - 1);
        reported.push_front(locks.clone());
    }
    is_news
}

/// Returns the waits in the body that has this lock, each with its edge.
pub(super) fn under(locker: &Locker, held: &Key) -> Vec<(Arc<Wait>, Edge)> {
    let entry = |id| (locker.driver().id(), held.hash64(), LeaseId::from_u128(id));
    let waits: Vec<_> = lock(&WAITS).range(entry(0)..=entry(u128::MAX)).map(|(_, wait)| wait.clone()).collect();
    waits.into_iter().filter_map(|wait| wait.edge(locker, held).map(|edge| (wait, edge))).collect()
}

impl Drop for Entered {
    fn drop(&mut self) {
        let mut waits = lock(&WAITS);
        let removed: Vec<_> = self.0.iter().map(|entry| waits.remove(entry)).collect();
        // The last clone of a locker may run foreign code.
        drop((waits, removed));
    }
}
