//! Reads and changes the values attached to locks.

use aws_sdk_dynamodb::types::CancellationReason;
use tasklock_core::{
    Ttl,
    backend::{Claim, LeaseId, RenewReply, Validity, ValueChange},
    keys::Key,
};

use super::{Locks, transaction::Outcome};
use crate::{
    connection::{Snapshot, Written},
    error::DynamoError,
    layout::{
        Change,
        stamp::StampCheck,
        value::{self, StoredValue},
    },
};

impl Locks {
    pub(crate) async fn value(&self, key: &Key) -> Result<Option<String>, DynamoError> {
        Ok(self.stored_value(&value::key(key)).await?.text().map(str::to_owned))
    }

    pub(crate) async fn change_value(&self, key: &Key, change: &ValueChange) -> Result<bool, DynamoError> {
        let key = value::key(key);
        let revision = LeaseId::fresh();
        loop {
            // This read also replaces a dead connection. The write could not, because it is not retried.
            let seen = self.stored_value(&key).await?;
            if seen.was_written_as(revision) {
                // The previous write succeeded, but a proxy sent it twice and reported the failure of the copy.
                return Ok(true);
            }
            if !change.when.holds(seen.text()) {
                return Ok(false);
            }
            let write = match &change.to {
                Some((text, keep)) => Change::set_value(text, *keep, revision),
                None if seen.text().is_none() => return Ok(false),
                None => Change::delete_value(revision),
            };
            match self.connection.write_at_most_once(&key, write.if_unchanged(&seen)).await {
                Ok(Written::Done(_)) => return Ok(true),
                // Another client has changed the value since the read.
                Ok(Written::Refused(_)) | Err(DynamoError::Conflict { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Renews a lease and sets the value in one transaction.
    pub(crate) async fn renew_with_value(
        &self,
        claim: &Claim,
        text: &str,
        keep: Ttl,
    ) -> Result<RenewReply, DynamoError> {
        let key = value::key(&claim.key);
        let mut seen = self.observations.last(&claim.key);
        // Retry after a conflict. Another client may write one of the items concurrently, for example to try to acquire
        // the lock.
        let is_refused = |key: &str, reason: &CancellationReason| match self.is_refused(key, reason) {
            Err(DynamoError::Conflict { .. }) => Ok(false),
            refused => refused,
        };
        loop {
            let sent = self.now();
            let (renewal, stamp) = self.renewal(claim, seen.as_deref());
            let writes = vec![
                self.transaction_item(claim.key.as_str(), renewal)?,
                self.transaction_item(&key, Change::set_value(text, keep, LeaseId::fresh()))?,
            ];
            let (mut reasons, time) = match self.send_transaction(writes).await {
                Ok(Outcome::Committed(time)) => {
                    return self.value_written(claim, stamp.check(claim.ttl.duration(), sent, time)).await;
                }
                Ok(Outcome::Cancelled(reasons, time)) => (reasons.into_iter(), time),
                Err(DynamoError::Conflict { .. }) => continue,
                Err(error) => return Err(error),
            };
            if let Some(reason) = reasons.next()
                && is_refused(claim.key.as_str(), &reason)?
            {
                let item = reason.item.map(|item| Snapshot { item, time });
                let Some(present) = self.item_if_held(claim, item).await? else { return Ok(RenewReply::NotHeld) };
                seen = Some(present);
            } else if let Some(reason) = reasons.next()
                && is_refused(&key, &reason)?
            {
                // The value has a newer format, so this read returns the matching error.
                self.stored_value(&key).await?;
            }
        }
    }

    async fn value_written(&self, claim: &Claim, check: StampCheck) -> Result<RenewReply, DynamoError> {
        if let StampCheck::Good(validity) = check {
            return Ok(RenewReply::held(validity, claim.token));
        }
        match self.repair_stamp(claim).await? {
            // `NotHeld` would imply that the value was not written, but the lease was lost only after the transaction.
            // Report a lease that expires now.
            RenewReply::NotHeld => Ok(RenewReply::held(Validity::Until(self.now()), claim.token)),
            held => Ok(held),
        }
    }

    async fn stored_value(&self, key: &str) -> Result<StoredValue, DynamoError> {
        let item = self.connection.repeat(|| self.connection.read(key)).await?;
        StoredValue::read(&self.connection.table, key, item.as_ref().map(|snapshot| &snapshot.item))
    }
}
