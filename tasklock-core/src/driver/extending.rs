//! Renewals that a holder requests: another ttl, a value, or a downgrade.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::{driver::Driver, extension_queue::Extension, followup::Followup, hold::Hold};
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
        let (mut followup, now) = (Followup::default(), self.now());
        {
            let mut stripe = self.stripes.at(hold.place.stripe.into());
            if let Some(slot) = stripe.slot(hold.place.slot) {
                if let Some(input) =
                    slot.tasks.extras_mut().extensions.push(Extension { task: hold.task, change, value, reply })
                {
                    stripe.step(&self.services, hold.place, now, input, &mut followup);
                }
            }
        }
        self.finish(&mut followup);
        match extended.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(Some(error))) => Err(error.into()),
            Ok(Err(None)) | Err(_) => Err(hold.lost_error()),
        }
    }
}
