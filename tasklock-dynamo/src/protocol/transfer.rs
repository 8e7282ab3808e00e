//! Passes a lock to another lease ID.

use aws_sdk_dynamodb::types::ReturnValue;
use tasklock_core::{
    FencingToken,
    backend::{Claim, Request, TransferReply},
    inspect::Holder,
    keys::Key,
};

use super::{CONFLICT, Locks, MAX_WRITES};
use crate::{connection::Written, error::DynamoError, layout::Change};

impl Locks {
    /// Transfers the lock from `from` to `to`.
    ///
    /// Reads the item first, because the stamp needs a DynamoDB time from after the start of this call.
    /// With the time of an earlier reply, the lease would expire too soon.
    pub(crate) async fn transfer(&self, from: &Claim, to: &Request) -> Result<TransferReply, DynamoError> {
        let key = from.key.as_str();
        let mut item = self.connection.read(key).await?;
        for _ in 0..MAX_WRITES {
            let lock = self.stored_lock(&from.key, item.as_ref())?;
            let Some(holder) = lock.lease.filter(|_| lock.group.is_none()) else { return Ok(TransferReply::NotHeld) };
            let token = FencingToken::new(holder.token);
            if holder.heartbeat.lease_id == to.lease_id {
                return Ok(TransferReply::Transferred(Some(token)));
            }
            if holder.heartbeat.lease_id != from.lease_id || !from.matches_token(token) {
                return Ok(TransferReply::NotHeld);
            }
            let time = item.and_then(|snapshot| snapshot.time);
            item = match self.connection.write(key, Change::transfer(&holder, to, time), ReturnValue::None).await? {
                Written::Done(_) => {
                    self.observations.forget(&from.key);
                    return Ok(TransferReply::Transferred(Some(FencingToken::new(holder.token + 1))));
                }
                Written::Refused(Some(item)) => Some(item),
                // Some emulators do not return the item.
                Written::Refused(None) => self.connection.read(key).await?,
            };
        }
        Err(CONFLICT)
    }

    /// Returns the exclusive holder, even if it is dead.
    pub(crate) async fn stored_holder(&self, key: &Key) -> Result<Option<Holder>, DynamoError> {
        let item = self.connection.read(key.as_str()).await?;
        let seen = self.observe(key, item.as_ref())?;
        let first = seen.holders(self.now()).next().filter(|_| seen.lock.group.is_none());
        Ok(first.map(|(holder, left)| holder.describe_holder(left)))
    }
}
