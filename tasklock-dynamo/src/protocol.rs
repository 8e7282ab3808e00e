//! The steps of the protocol that the [crate] describes. Each step reads and writes items of the table.

mod observations;
mod transaction;
mod values;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use aws_sdk_dynamodb::types::ReturnValue;
use tasklock_core::{
    __private::connect::reply_within,
    backend::{
        AcquireReply, Busy, Claim, Clock, Grant, Intent, Keys, LeaseId, Mode, Mono, ReleaseReply, RenewReply, Request,
        StepResult, Validity,
    },
    inspect::LockState,
    keys::Key,
};

use crate::{
    connection::{Connection, Written},
    error::DynamoError,
    layout::{Change, Heartbeat, Item, StoredLock},
};

use self::observations::Observations;

/// The largest number of locks in one transaction of DynamoDB.
pub(crate) const MAX_TRANSACTION: usize = 100;
/// The number of requests that one call sends at the same time.
pub(crate) const MAX_CONCURRENT: usize = 64;
/// A renewal may take an eighth of the ttl, and at most `MAX_RENEWAL_TIME`. Core receives the replies of a batch
/// together, so one slow renewal delays the others.
const RENEWAL_PART: u32 = 8;
const MAX_RENEWAL_TIME: Duration = Duration::from_secs(4);

/// The locks of a table, and the heartbeats that this client has seen of other holders.
pub(crate) struct Locks {
    pub(crate) connection: Connection,
    clock: OnceLock<Clock>,
    observations: Observations,
}

/// The state of a lock, from the view of one request.
enum Status {
    Free,
    /// The request already has the lock, from an earlier attempt.
    Granted(Grant),
    /// Another holder has the lock, but has not renewed it for a whole ttl.
    Stale(Heartbeat),
    /// Another holder has the lock.
    Busy(Busy),
}

impl Locks {
    pub(crate) fn new(connection: Connection) -> Self {
        Locks { connection, clock: OnceLock::new(), observations: Observations::default() }
    }

    /// Returns the number of locks whose holders this client observes.
    pub(crate) fn watched(&self) -> usize {
        self.observations.len()
    }

    pub(crate) async fn try_acquire(&self, request: &Request) -> Result<AcquireReply, DynamoError> {
        if request.mode != Mode::Exclusive {
            return Err(DynamoError::Unsupported { what: format!("a lock in mode {:?}", request.mode) });
        }
        let mut stale = None;
        if let Intent::Poll { .. } = request.intent {
            let item = self.connection.read(request.key.as_str()).await?;
            match self.status(request, item.as_ref())? {
                Status::Granted(grant) => return Ok(AcquireReply::Granted(grant)),
                Status::Busy(busy) => return Ok(AcquireReply::Busy(busy)),
                Status::Stale(heartbeat) => stale = Some(heartbeat),
                Status::Free => {}
            }
        } else {
            stale = self.stale_heartbeat(&request.key);
        }
        let sent = self.now();
        let change = Change::acquire(request.lease_id, request.ttl.duration(), &request.owner, stale);
        let item = match self.connection.write(request.key.as_str(), change, ReturnValue::AllNew).await? {
            Written::Done(item) => {
                self.observations.forget(&request.key);
                let token = self.stored_lock(&request.key, item.as_ref())?.token();
                let grant = Grant::new(Some(token), Validity::Until(request.until(sent)));
                return Ok(AcquireReply::Granted(grant));
            }
            Written::Refused(Some(item)) => Some(item),
            // Some emulators do not return the item.
            Written::Refused(None) => self.connection.read(request.key.as_str()).await?,
        };
        match self.status(request, item.as_ref())? {
            Status::Granted(grant) => Ok(AcquireReply::Granted(grant)),
            Status::Busy(busy) => Ok(AcquireReply::Busy(busy)),
            Status::Stale(_) => Ok(AcquireReply::Busy(Busy::new(None, Some(Duration::ZERO)))),
            Status::Free => Err(DynamoError::Conflict { action: "UpdateItem" }),
        }
    }

    /// Returns what an item means for this request. Records the heartbeat of another holder for later requests.
    fn status(&self, request: &Request, item: Option<&Item>) -> Result<Status, DynamoError> {
        let (key, observations) = (&request.key, &self.observations);
        let lock = self.stored_lock(key, item)?;
        if lock.is_withdrawn(request.lease_id) {
            return Err(DynamoError::Withdrawn);
        }
        let Some(lease) = &lock.lease else {
            observations.forget(key);
            return Ok(Status::Free);
        };
        if lease.heartbeat.lease_id == request.lease_id {
            observations.forget(key);
            // An earlier attempt got the lease. It cannot have begun before the first attempt was sent.
            let until = Validity::Until(request.until(request.first_sent));
            let grant = Grant::new(Some(lock.token()), until).provisional();
            return Ok(Status::Granted(grant));
        }
        let left = observations.record(key, lease.heartbeat, lease.ttl, self.now());
        if left == Some(Duration::ZERO) {
            return Ok(Status::Stale(lease.heartbeat));
        }
        Ok(Status::Busy(Busy::new(Some(Arc::new(lease.describe_holder(lock.last_token, left))), left)))
    }

    pub(crate) async fn renew(&self, claim: &Claim) -> StepResult<RenewReply> {
        let ttl = claim.ttl.duration();
        let limit = ttl.map_or(MAX_RENEWAL_TIME, |ttl| (ttl / RENEWAL_PART).min(MAX_RENEWAL_TIME));
        let until = ttl.map_or(Mono::NEVER, |ttl| self.now().after(ttl));
        let change = Change::renew(claim.lease_id, ttl);
        match reply_within(limit, self.connection.write(claim.key.as_str(), change, ReturnValue::None)).await {
            Some(Ok(Written::Done(_))) => Ok(RenewReply::held(Validity::Until(until), None)),
            Some(Ok(Written::Refused(_))) => Ok(RenewReply::NotHeld),
            Some(Err(error)) => Err(self.connection.backend_error(error)),
            None => Err(DynamoError::unanswered_write(limit).into()),
        }
    }

    pub(crate) async fn release(&self, claim: &Claim) -> Result<ReleaseReply, DynamoError> {
        if claim.in_doubt {
            // This comes first. Otherwise an attempt that arrives after the release would acquire the lock.
            let lease = self.withdraw(claim).await?.lease;
            if lease.is_none_or(|lease| lease.heartbeat.lease_id != claim.lease_id) {
                return Ok(ReleaseReply::NotHeld);
            }
        }
        let change = Change::release(claim.lease_id);
        Ok(match self.connection.write(claim.key.as_str(), change, ReturnValue::None).await? {
            Written::Done(_) => ReleaseReply::Released,
            Written::Refused(item) if self.connection.repeats && self.was_released(claim, item.as_ref())? => {
                ReleaseReply::Released
            }
            Written::Refused(_) => ReleaseReply::NotHeld,
        })
    }

    /// Makes sure that no later attempt with this lease ID acquires the lock. Returns the lock after this write.
    async fn withdraw(&self, claim: &Claim) -> Result<StoredLock, DynamoError> {
        for change in [Change::withdraw_first(claim.lease_id), Change::withdraw_another(claim.lease_id)] {
            let written = self.connection.write(claim.key.as_str(), change, ReturnValue::AllNew).await?;
            let (Written::Done(item) | Written::Refused(item)) = &written;
            // Fails if the item has a later format.
            let lock = self.stored_lock(&claim.key, item.as_ref())?;
            if let Written::Done(_) = written {
                return Ok(lock);
            }
        }
        // A new period has begun between the two writes.
        Err(DynamoError::Conflict { action: "UpdateItem" })
    }

    /// The client may have sent the release twice. Returns whether the first request released the lock: it is free, and had
    /// no later holder.
    fn was_released(&self, claim: &Claim, item: Option<&Item>) -> Result<bool, DynamoError> {
        let lock = self.stored_lock(&claim.key, item)?;
        Ok(lock.lease.is_none() && claim.token.is_some_and(|token| token == lock.token()))
    }

    pub(crate) async fn inspect(&self, key: &Key) -> Result<LockState, DynamoError> {
        let item = self.connection.repeat(|| self.connection.read(key.as_str())).await?;
        let lock = self.stored_lock(key, item.as_ref())?;
        let Some(lease) = &lock.lease else { return Ok(LockState::new(None, None)) };
        let left = self.observations.record(key, lease.heartbeat, lease.ttl, self.now());
        // A stale lock counts as free, because the next request acquires it.
        let holder = (left != Some(Duration::ZERO)).then(|| Arc::new(lease.describe_holder(lock.last_token, left)));
        Ok(LockState::new(holder, None))
    }

    /// Ends the lease with the ID `seen`, or any lease if it is `None`. Returns whether there was such a lease.
    pub(crate) async fn revoke(&self, key: &Key, seen: Option<LeaseId>) -> Result<bool, DynamoError> {
        match self.connection.write_at_most_once(key.as_str(), Change::revoke(seen)).await? {
            Written::Done(_) => Ok(true),
            Written::Refused(item) => {
                // Fails if the item has a later format.
                self.stored_lock(key, item.as_ref())?;
                Ok(false)
            }
        }
    }

    /// Returns the held locks on one page of the table.
    pub(crate) async fn list(&self, prefix: &str, from: Option<&str>) -> Result<Keys, DynamoError> {
        let mut page = self.connection.scan(from).await?;
        page.keys.retain(|key| key.starts_with(prefix));
        Ok(page)
    }

    fn stored_lock(&self, key: &Key, item: Option<&Item>) -> Result<StoredLock, DynamoError> {
        StoredLock::read(&self.connection.table, key.as_str(), item)
    }

    fn stale_heartbeat(&self, key: &Key) -> Option<Heartbeat> {
        self.observations.stale_heartbeat(key, self.now())
    }

    fn now(&self) -> Mono {
        self.clock.get_or_init(Clock::current).now()
    }
}
