//! The pools of [`MemoryLock`].

use std::sync::Arc;

use super::{KeyEntry, LockTable, MemoryLock, entry::LockEntry};
use crate::{
    backend::{BoxFuture, Page, PoolChange, PoolStore, StepResult, pool_store::Health},
    model::{holder::LockState, key::name::Key, stripes::shrink_if_sparse},
};

impl PoolStore for MemoryLock {
    fn change<'a>(&'a self, pool: &'a Key, change: &'a PoolChange) -> BoxFuture<'a, StepResult<()>> {
        Box::pin(async move {
            let now = self.now();
            let mut stripe = self.store.stripes.of(pool);
            let LockTable { slots, token } = &mut *stripe;
            let slot = slots.entry(pool.hash64(), |slot| slot.key == *pool, |slot| slot.key.hash64());
            let mut found = slot.or_insert_with(|| KeyEntry { key: pool.clone(), entry: LockEntry::pool() });
            let entry = &mut found.get_mut().entry;
            if let Some(members) = &mut entry.members {
                members.change(change);
            }
            let after = entry.settle(token, None, now);
            if entry.is_unused() {
                found.remove();
                shrink_if_sparse(slots, |slot| slot.key.hash64());
            }
            drop(stripe);
            after.run();
            Ok(())
        })
    }

    fn scan<'a>(&'a self, pool: &'a Key, _: u64) -> BoxFuture<'a, StepResult<Page>> {
        Box::pin(async move {
            let all = |entry: &LockEntry| entry.members.iter().flat_map(|members| members.iter().cloned()).collect();
            Ok(Page { members: self.with_entry(pool, all).unwrap_or_default(), next: 0 })
        })
    }

    fn inspect<'a>(
        &'a self,
        pool: &'a Key,
        members: &'a [Arc<str>],
    ) -> BoxFuture<'a, StepResult<Vec<Option<LockState>>>> {
        Box::pin(async move {
            let now = self.now();
            let states = |entry: &LockEntry| {
                let state = |member: &Arc<str>| {
                    let held = entry.holder_of(member)?.and_then(|lease_id| entry.holders.get(lease_id));
                    let held = held.filter(|held| held.expires > now);
                    Some(LockState::new(held.map(|held| Arc::new(held.holder(now))), None))
                };
                members.iter().map(state).collect()
            };
            Ok(self.with_entry(pool, states).unwrap_or_else(|| members.iter().map(|_| None).collect()))
        })
    }

    fn health<'a>(&'a self, pool: &'a Key) -> BoxFuture<'a, StepResult<Health>> {
        Box::pin(async move {
            let now = self.now();
            let health = |entry: &LockEntry| {
                let members = entry.members.as_ref()?;
                let live = entry.holders.live(now).filter_map(|held| members.member_of(held.lease_id));
                let locked = live.filter(|member| members.holder(member).is_some()).count();
                Some(Health::new(locked as u64, (members.len() - locked) as u64, entry.waiters.len() as u64))
            };
            Ok(self.with_entry(pool, health).flatten().unwrap_or_default())
        })
    }
}
