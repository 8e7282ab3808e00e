//! [`Owned`]: the shards of this instance, each with its task.

use std::{
    collections::BTreeMap,
    future::{Future, pending},
    panic::resume_unwind,
    sync::Arc,
};

use tokio::{sync::watch, task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::{settings::Settings, shard::Shard};
use crate::{
    jobs::term::{BETWEEN_TERMS, Term},
    key::name::Key,
    locker::{guard::Guard, locker::Locker, running, scope},
    report::observer::Observed,
};

pub(super) struct Owned<'a, F> {
    settings: &'a Settings,
    key: &'a Key,
    work: F,
    slots: BTreeMap<u32, Slot>,
    /// Each task returns the number of its shard.
    tasks: JoinSet<u32>,
    stop: &'a CancellationToken,
}

struct Slot {
    /// Cancelled when the shard is to move.
    stop: CancellationToken,
    /// The work has ended, and begins again at this time. Meanwhile, the lock is free.
    restart: Option<Instant>,
    /// The shard belongs to the share of another instance, which does not take it.
    is_adopted: bool,
}

/// Shows a shard in the status and the gauge, until this is dropped.
struct Shown {
    status: Arc<watch::Sender<Vec<Shard>>>,
    locker: Locker,
    key: Key,
    shard: Shard,
}

impl<'a, F, Fut> Owned<'a, F>
where
    F: FnMut(Shard) -> Fut,
    Fut: Future<Output = ()> + Send + 'static,
{
    pub(super) fn new(settings: &'a Settings, key: &'a Key, stop: &'a CancellationToken, work: F) -> Self {
        Owned { settings, key, work, slots: BTreeMap::new(), tasks: JoinSet::new(), stop }
    }

    /// Whether the shard has a task here, or is about to get one.
    pub(super) fn has(&self, index: u32) -> bool {
        self.slots.contains_key(&index)
    }

    /// Returns the number of shards that count for the share of this instance.
    pub(super) fn count(&self) -> usize {
        self.slots.values().filter(|slot| slot.counts()).count()
    }

    pub(super) fn start(&mut self, index: u32, guard: Guard, is_adopted: bool) {
        let Ok(locker) = self.settings.lock.locker() else { return };
        let shard = Shard { index, count: self.settings.count, term: Term::new(guard.lease().clone()) };
        let (stop, grace, ending) = (self.stop.child_token(), self.settings.grace, self.settings.lock.ending());
        self.slots.insert(index, Slot { stop: stop.clone(), restart: None, is_adopted });
        let shown = Shown::new(self.settings.status.clone(), locker.clone(), self.key.clone(), shard.clone());
        let work = (self.work)(shard.clone());
        let task = async move {
            _ = running::run(guard, ending, |_| shard.limit(work, &stop, grace, || drop(shown))).await;
            index
        };
        self.tasks.spawn(scope::carried(task).in_current_span());
    }

    /// Lets shards move until at most `share` remain. Shards that have no work at the moment move first.
    pub(super) fn shrink_to(&mut self, share: usize) {
        let surplus = self.count().saturating_sub(share);
        let mut slots: Vec<_> = self.slots.values().rev().filter(|slot| slot.counts()).collect();
        slots.sort_by_key(|slot| slot.restart.is_none());
        slots.iter().take(surplus).for_each(|slot| slot.stop.cancel());
        self.slots.retain(|_, slot| slot.restart.is_none() || !slot.stop.is_cancelled());
    }

    /// From now on, the adopted shards count for the share.
    pub(super) fn end_adoptions(&mut self) {
        self.slots.values_mut().for_each(|slot| slot.is_adopted = false);
    }

    pub(super) fn next_restart(&self) -> Option<Instant> {
        self.slots.values().filter_map(|slot| slot.restart).min()
    }

    /// Removes the shards whose work is to begin again. Returns their numbers, and whether they are adopted.
    pub(super) fn take_due(&mut self) -> Vec<(u32, bool)> {
        let is_due = |slot: &Slot| slot.restart.is_some_and(|restart| restart <= Instant::now());
        let due = self.slots.iter().filter(|(_, slot)| is_due(slot)).map(|(index, slot)| (*index, slot.is_adopted));
        let due: Vec<_> = due.collect();
        due.iter().for_each(|(index, _)| _ = self.slots.remove(index));
        due
    }

    /// Waits for the end of one task.
    ///
    /// # Cancel safety
    ///
    /// No end is lost if this future is dropped.
    pub(super) async fn ended(&mut self) {
        let index = match self.tasks.join_next().await {
            Some(Ok(index)) => index,
            Some(Err(error)) if error.is_panic() => resume_unwind(error.into_panic()),
            // The runtime ends.
            Some(Err(_)) => return,
            None => pending().await,
        };
        match self.slots.get_mut(&index).filter(|slot| !slot.stop.is_cancelled()) {
            Some(slot) => slot.restart = Some(Instant::now() + BETWEEN_TERMS),
            None => _ = self.slots.remove(&index),
        }
    }

    pub(super) async fn all_ended(&mut self) {
        while !self.tasks.is_empty() {
            self.ended().await;
        }
    }
}

impl Slot {
    fn counts(&self) -> bool {
        !self.is_adopted && !self.stop.is_cancelled()
    }
}

impl Shown {
    fn new(status: Arc<watch::Sender<Vec<Shard>>>, locker: Locker, key: Key, shard: Shard) -> Self {
        let (index, token) = (shard.index, shard.fencing_token());
        locker.driver().reporter().audience.observe(&Observed::ShardStarted { key: &key, index, token });
        status.send_modify(|owned| owned.insert(owned.partition_point(|other| other.index < index), shard.clone()));
        Shown { status, locker, key, shard }
    }
}

impl Drop for Shown {
    fn drop(&mut self) {
        let Shown { status, locker, key, shard } = &*self;
        let ended = Observed::ShardEnded { key, index: shard.index, owned: shard.held() };
        locker.driver().reporter().audience.observe(&ended);
        status.send_modify(|owned| owned.retain(|other| other.end != shard.end));
    }
}
