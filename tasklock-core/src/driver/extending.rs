//! Renewals that a holder requests: another ttl, a value, or a downgrade.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::{driver::Driver, extension_queue::Extension, hold::Hold};
use crate::{engine::Change, error::lock_error::LockError, policy::options::Ttl};

impl Driver {
    /// Renews the lease now, with this change.
    pub(crate) async fn extend(
        self: &Arc<Self>,
        hold: &Hold,
        change: Change,
        value: Option<(String, Ttl)>,
    ) -> Result<(), LockError> {
        let (reply, extended) = oneshot::channel();
        let extension = Extension { task: hold.task, change, value, reply };
        self.input_with(hold.place, |slot, _, _| slot.tasks.extras_mut().extensions.push(extension));
        match extended.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(Some(error))) => Err(error.into()),
            Ok(Err(None)) | Err(_) => Err(hold.lost_error()),
        }
    }
}
