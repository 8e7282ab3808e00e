//! Passes a lock to another lease ID.

use tasklock_core::{
    FencingToken,
    backend::{
        Applied, AsyncLock as _, BoxFuture, Claim, LeaseId, Request, Revoke as _, StepResult, Transfer, TransferReply,
    },
    inspect::LockState,
    keys::Key,
};

use crate::{
    backend::lock::{RedisLock, millis},
    layout::members::Client,
    protocol::step::{Action, LockAnswer},
};

impl Transfer for RedisLock {
    fn transfer<'a>(&'a self, from: &'a Claim, to: &'a Request) -> BoxFuture<'a, StepResult<TransferReply>> {
        Box::pin(async move {
            self.refuse_later_format(&from.key).await?;
            // A parked lease belongs to no client, because after a failover each client releases its own unused leases
            // (`sweep.rs`).
            let client = if to.owner.is_parked() { Client::NOBODY } else { self.client };
            let is_new = !to.owner.is_parked() && self.releases.in_use.add(to.lease_id, to.ttl);
            let action = Action::Transfer {
                from: from.lease_id,
                token: from.token,
                member: client.member(to.lease_id),
                ttl: millis(to.ttl),
                names: self.names_of(&to.owner),
            };
            let step = self.new_step(&from.key, action);
            let slot = step.slot;
            // A transfer ends a lease of this client, as a release does.
            let answer = match self.releases.in_use.has(from.lease_id) {
                true => self.releases.send(from, slot, self.nodes.submit(step)).await,
                false => self.nodes.submit(step).await,
            };
            if answer.is_ok() {
                self.inbox.forget(from.lease_id);
            }
            let has_left_nothing = match &answer {
                Ok(answer) => *answer == LockAnswer::No,
                Err(error) => is_new && error.applied() == Applied::No,
            };
            if has_left_nothing {
                self.releases.in_use.remove(to.lease_id);
            }
            Ok(match answer? {
                LockAnswer::Yes { token } => TransferReply::Transferred(Some(FencingToken::new(token))),
                _ => TransferReply::NotHeld,
            })
        })
    }

    fn inspect_confirmed<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<Option<LockState>>> {
        Box::pin(async move {
            if !self.awaits_replicas {
                return Ok(None);
            }
            // Wait for the replicas by revoking an unused lease ID. This ends no lease, but the replicas must confirm
            // every revocation.
            self.revoke(key, Some(LeaseId::fresh())).await?;
            self.inspect(key).await.map(Some)
        })
    }
}
