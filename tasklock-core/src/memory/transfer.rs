//! Passes a lock to another lease ID.

use super::{LockTable, MemoryLock, holders::MemoryLease};
use crate::backend::{BoxFuture, Claim, Request, StepResult, Transfer, TransferReply};

impl MemoryLock {
    fn replace(&self, from: &Claim, to: &Request) -> TransferReply {
        let now = self.now();
        let mut stripe = self.store.stripes.of(&from.key);
        let LockTable { slots, token } = &mut *stripe;
        let slot = slots.find_mut(from.key.hash64(), |slot| slot.key == from.key);
        let Some(held) = slot.and_then(|slot| slot.entry.exclusive_holder(now)) else { return TransferReply::NotHeld };
        if held.lease_id == from.lease_id && from.matches_token(held.token) {
            *held = MemoryLease::new(token, to.lease_id, to.owner.clone(), now, to.until(now));
        }
        if held.lease_id == to.lease_id { TransferReply::Transferred(Some(held.token)) } else { TransferReply::NotHeld }
    }
}

impl Transfer for MemoryLock {
    fn transfer<'a>(&'a self, from: &'a Claim, to: &'a Request) -> BoxFuture<'a, StepResult<TransferReply>> {
        Box::pin(async move { Ok(self.replace(from, to)) })
    }
}
