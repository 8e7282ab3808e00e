//! Ends the leases of other holders.

use tasklock_core::{
    backend::{BoxFuture, LeaseId, Revoke, StepResult},
    keys::Key,
};

use crate::{backend::lock::RedisLock, protocol::step::Action};

impl Revoke for RedisLock {
    fn revoke<'a>(&'a self, key: &'a Key, seen: Option<LeaseId>) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(async move {
            let step = self.new_step(key, Action::Revoke { lease_id: seen.map(|lease_id| lease_id.to_string()) });
            self.releases.send_revocation(key, step.slot, self.nodes.submit(step)).await
        })
    }
}
