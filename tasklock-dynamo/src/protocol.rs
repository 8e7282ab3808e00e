//! The steps of the protocol that the [crate] describes. Each step reads and writes items of the table.

mod attempt;
mod observations;
mod renewal;
mod starvation;
mod transaction;
mod transfer;
mod values;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use aws_sdk_dynamodb::types::ReturnValue;
use tasklock_core::{
    FencingToken,
    backend::{Claim, Clock, Keys, LeaseId, Mode, Mono, ReleaseReply},
    inspect::LockState,
    keys::Key,
};

use crate::{
    connection::{Connection, Snapshot, Written},
    error::DynamoError,
    layout::{Change, StoredLock},
};

use self::observations::{Observation, Observations};

/// The largest number of locks in one transaction of DynamoDB.
pub(crate) const MAX_TRANSACTION: usize = 100;
/// The number of requests that one call sends at the same time.
pub(crate) const MAX_CONCURRENT: usize = 64;
/// The maximum number of conditional writes in one step. Each write is based on the last item seen. If its condition
/// fails, the step retries with the current item.
const MAX_WRITES: usize = 8;
const CONFLICT: DynamoError = DynamoError::Conflict { action: "UpdateItem" };

/// The locks of a table, and the heartbeats that this client has seen of other holders.
pub(crate) struct Locks {
    pub(crate) connection: Connection,
    clock: OnceLock<Clock>,
    observations: Observations,
}

impl Locks {
    pub(crate) fn new(connection: Connection) -> Self {
        Locks { connection, clock: OnceLock::new(), observations: Observations::default() }
    }

    /// Returns the number of locks whose holders this client observes.
    pub(crate) fn watched(&self) -> usize {
        self.observations.len()
    }

    /// Records and returns the item after a write for `claim` failed its condition. Returns `None` if this version
    /// cannot parse the item, which therefore holds no lease of this version.
    async fn refusal(&self, claim: &Claim, item: Option<Snapshot>) -> Result<Option<Arc<Observation>>, DynamoError> {
        let item = match item {
            // Some emulators do not return the item.
            None => self.connection.read(claim.key.as_str()).await?,
            item => item,
        };
        Ok(self.observe(&claim.key, item.as_ref()).ok())
    }

    pub(crate) async fn release(&self, claim: &Claim) -> Result<ReleaseReply, DynamoError> {
        let mut seen = self.observations.last(&claim.key).filter(|seen| seen.lock.holder(claim.lease_id).is_some());
        if claim.in_doubt {
            // Withdraw before releasing. Otherwise an attempt that arrives after the release would acquire the lock.
            seen = Some(self.withdraw(claim).await?);
        }
        for _ in 0..MAX_WRITES {
            let lock = seen.as_ref().map(|seen| &seen.lock);
            let stored =
                lock.and_then(|lock| lock.holder(claim.lease_id)).map(|holder| FencingToken::new(holder.token));
            // The write requires this token, so its success shows which grant has ended.
            let token = stored.or(claim.token);
            let change = match lock {
                None if claim.mode == Mode::Exclusive => Change::release(claim.lease_id, token),
                None => Change::leave(claim.lease_id, token, true),
                Some(lock) if stored.is_none() => return self.without_lease(claim, lock).await,
                Some(lock) if lock.group.is_none() => Change::release(claim.lease_id, token),
                Some(lock) => Change::leave(claim.lease_id, token, lock.holders().len() == 1),
            };
            let reply = if claim.mode == Mode::Exclusive { ReturnValue::None } else { ReturnValue::AllNew };
            match self.connection.write(claim.key.as_str(), change, reply).await? {
                Written::Done(item) => {
                    self.observe(&claim.key, item.as_ref())?;
                    let is_claimed = token.is_none_or(|token| claim.matches_token(token));
                    return Ok(if is_claimed { ReleaseReply::Released } else { ReleaseReply::NotHeld });
                }
                Written::Refused(item) => seen = self.refusal(claim, item).await?,
            }
            if seen.is_none() {
                return Ok(ReleaseReply::NotHeld);
            }
        }
        Err(CONFLICT)
    }

    /// Finishes a release whose lease ID does not hold the lock. Removes its mark if it was a waiting writer.
    async fn without_lease(&self, claim: &Claim, lock: &StoredLock) -> Result<ReleaseReply, DynamoError> {
        if lock.writer.is_some_and(|writer| writer.lease_id == claim.lease_id) {
            self.connection.write(claim.key.as_str(), Change::unmark_writer(claim.lease_id), ReturnValue::None).await?;
        }
        // The SDK may have sent the release twice. Assume that the first request succeeded, unless a later holder or
        // group has taken the lock.
        let is_last = |token: FencingToken| match &lock.group {
            Some(group) => group.existed_at_token(token.get()),
            None => lock.lease.is_none() && (token == lock.token() || claim.mode != Mode::Exclusive),
        };
        let was_released = self.connection.repeats && !claim.in_doubt && claim.token.is_some_and(is_last);
        Ok(if was_released { ReleaseReply::Released } else { ReleaseReply::NotHeld })
    }

    /// Makes sure that no later attempt with this lease ID acquires the lock. Returns the lock after this write.
    async fn withdraw(&self, claim: &Claim) -> Result<Arc<Observation>, DynamoError> {
        for change in [Change::withdraw_first(claim.lease_id), Change::withdraw_another(claim.lease_id)] {
            let written = self.connection.write(claim.key.as_str(), change, ReturnValue::AllNew).await?;
            let (Written::Done(item) | Written::Refused(item)) = &written;
            // Fails if the item has a later format.
            let seen = self.observe(&claim.key, item.as_ref())?;
            if let Written::Done(_) = written {
                return Ok(seen);
            }
        }
        // A new withdrawal period has begun between the two writes.
        Err(CONFLICT)
    }

    pub(crate) async fn inspect(&self, key: &Key) -> Result<LockState, DynamoError> {
        let item = self.connection.repeat(|| self.connection.read(key.as_str())).await?;
        let seen = self.observe(key, item.as_ref())?;
        // A dead holder does not count, because the next request replaces it.
        let living = seen.holders(self.now()).filter(|(_, left)| *left != Some(Duration::ZERO));
        let mut holders = living.map(|(holder, left)| Arc::new(holder.describe_holder(left)));
        Ok(LockState::new(holders.next(), None).shared_with(holders.collect()))
    }

    /// Ends the lease with the ID `seen`, or any lease if it is `None`. Returns whether there was such a lease.
    pub(crate) async fn revoke(&self, key: &Key, seen: Option<LeaseId>) -> Result<bool, DynamoError> {
        match self.connection.write_at_most_once(key.as_str(), Change::revoke(seen)).await? {
            Written::Done(_) => Ok(true),
            Written::Refused(item) => {
                // Fails if the item has a later format.
                let lock = self.stored_lock(key, item.as_ref())?;
                let Some(member) = seen.filter(|seen| lock.holder(*seen).is_some()) else { return Ok(false) };
                Ok(self.release(&Claim::for_release(key.clone(), member)).await? == ReleaseReply::Released)
            }
        }
    }

    /// Returns the held locks on one page of the table.
    pub(crate) async fn list(&self, prefix: &str, from: Option<&str>) -> Result<Keys, DynamoError> {
        let mut page = self.connection.scan(from).await?;
        page.keys.retain(|key| key.starts_with(prefix));
        Ok(page)
    }

    fn stored_lock(&self, key: &Key, item: Option<&Snapshot>) -> Result<StoredLock, DynamoError> {
        StoredLock::read(&self.connection.table, key.as_str(), item.map(|snapshot| &snapshot.item))
    }

    /// Reads the item of a reply, and records its holders for later calls.
    fn observe(&self, key: &Key, item: Option<&Snapshot>) -> Result<Arc<Observation>, DynamoError> {
        let time = item.and_then(|snapshot| snapshot.time);
        Ok(self.observations.record(key, self.stored_lock(key, item)?, time, self.now()))
    }

    fn now(&self) -> Mono {
        self.clock.get_or_init(Clock::current).now()
    }
}
