//! Renewals that a holder requests: another ttl, a value, or a downgrade.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::{after::After, driver::Driver, extension_queue::Extension, hold::Hold};
use crate::{engine::Change, error::LockError, options::Ttl};

impl Driver {
    /// Renews the lease now, with this change.
    pub(crate) async fn extend(
        self: &Arc<Self>,
        hold: &Hold,
        change: Change,
        value: Option<(String, Ttl)>,
    ) -> Result<(), LockError> {
        let (reply, extended) = oneshot::channel();
        let (mut after, now) = (After::default(), self.now());
        {
            let mut shard = self.shards.at(hold.place.shard.into());
            if let Some(slot) = shard.slot(hold.place.slot) {
                if let Some(input) =
                    slot.tasks.with_rare().extensions.push(Extension { task: hold.task, change, value, reply })
                {
                    shard.step(&self.services, hold.place, now, input, &mut after);
                }
            }
        }
        self.finish(&mut after);
        match extended.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(Some(error))) => Err(error.into()),
            Ok(Err(None)) | Err(_) => Err(hold.lost_error()),
        }
    }
}
