//! [`Owners`]: the guards that the tasks of one owner share.

use std::{
    collections::HashMap,
    future::Future,
    sync::{Arc, Mutex, Weak},
};

use tokio::sync::watch;

use super::guard::Guard;
use crate::{model::key::name::Key, runtime::mutex::lock};

/// What each owner holds. An entry exists while an [`OwnerShare`] uses it.
#[derive(Debug, Default)]
pub(crate) struct Owners(Mutex<HashMap<(Key, Arc<str>), Owned>>);

#[derive(Debug, Default)]
struct Owned {
    held: Arc<watch::Sender<Weak<Guard>>>,
    shares: usize,
}

/// One guard of an owner, or one acquisition that is not finished.
pub(crate) struct OwnerShare {
    owners: Arc<Owners>,
    of: (Key, Arc<str>),
    /// The guard that the owner's tasks share. A change wakes the tasks that wait for the lock.
    held: Arc<watch::Sender<Weak<Guard>>>,
}

impl OwnerShare {
    pub(crate) fn take(owners: &Arc<Owners>, key: &Key, owner: &Arc<str>) -> Self {
        let of = (key.clone(), owner.clone());
        let mut owned = lock(&owners.0);
        let owned = owned.entry(of.clone()).or_default();
        owned.shares += 1;
        OwnerShare { owners: owners.clone(), of, held: owned.held.clone() }
    }

    pub(crate) fn there(&self) -> Option<Arc<Guard>> {
        self.held.borrow().upgrade()
    }

    /// Shares this guard with the owner's other tasks. If they still have guards of a lost lease, that lease stays.
    pub(crate) fn hold(&self, guard: Guard) -> Arc<Guard> {
        let guard = Arc::new(guard);
        let mut there = None;
        self.held.send_if_modified(|held| {
            there = held.upgrade();
            if there.is_none() {
                *held = Arc::downgrade(&guard);
            }
            there.is_none()
        });
        there.unwrap_or(guard)
    }

    /// Returns when another task of this owner has acquired the lock.
    pub(crate) fn entered(&self) -> impl Future<Output = Arc<Guard>> + Send + use<> {
        let mut news = self.held.subscribe();
        async move {
            while news.changed().await.is_ok() {
                let there = news.borrow().upgrade();
                if let Some(guard) = there {
                    return guard;
                }
            }
            // Never reached: the share keeps the sender alive.
            std::future::pending().await
        }
    }
}

impl Drop for OwnerShare {
    fn drop(&mut self) {
        let mut owners = lock(&self.owners.0);
        if let Some(owned) = owners.get_mut(&self.of) {
            owned.shares -= 1;
            if owned.shares == 0 {
                owners.remove(&self.of);
            }
        }
        if owners.capacity() > ROOM_KEPT && owners.len() < owners.capacity() / 8 {
            owners.shrink_to(ROOM_KEPT / 2);
        }
    }
}

/// A nearly empty table shrinks if its capacity is above this.
const ROOM_KEPT: usize = 256;
