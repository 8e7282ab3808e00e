//! [`Calls`]: the calls of one operation on a ticket. The engine does not know of them, so they have their own retries.

use std::{future::Future, sync::Arc, time::Duration};

use tokio::time::sleep;

use super::ticket::Ticket;
use crate::{
    backend::{
        Claim, Intent, Request, StepResult, TransferReply,
        erased::{DynLock, gone},
    },
    driver::{driver::Driver, questions::QueryOptions},
    error::{
        backend_error::BackendError,
        lock_error::{LockError, missing},
    },
    model::{
        holder::{Holder, LockState, Owner},
        key::name::Key,
        lease_id::LeaseId,
    },
    policy::{
        options::Ttl,
        retry::{ERROR_BACKOFF, RetryPolicy},
        time_limits::QUERY_TIMEOUT,
    },
    runtime::{call_context::Priority, clock::Mono},
};

/// The backoffs after a lost race. Without them, concurrent renewals of a ticket would collide again. Long backoffs would
/// let these renewals starve a `resume`.
const RACE_BACKOFF: RetryPolicy = RetryPolicy::exponential(Duration::from_millis(1), Duration::from_millis(50));
/// An operation gives up only after this many lost races, even if its `patience` has run out. Each lost race means that
/// another operation has succeeded.
const TOLERATED_LOST_RACES: u32 = 256;

/// Fails unless the store can keep a lock under this ticket.
pub(crate) fn check_store(driver: &Driver, ticket: &Ticket) -> Result<(), LockError> {
    let extensions = driver.backend().extensions();
    if extensions.transfer.is_none() || extensions.revoke.is_none() {
        return Err(driver.unsupported(missing::TICKETS));
    }
    Ok(driver.backend().capabilities().check_ttl(ticket.ttl())?)
}

pub(super) struct Calls {
    driver: Arc<Driver>,
    asking: QueryOptions,
    /// How long a call is retried while the store fails.
    pub(super) patience: Duration,
    /// A write has had no reply. It may have taken effect, or may still do so.
    pub(super) in_doubt: bool,
    started: Mono,
    lost_races: u32,
}

/// Whether a call changes the lock.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

impl Calls {
    /// Creates the calls of an operation that has no lease yet. A shutdown ends them.
    pub(super) fn new(driver: &Arc<Driver>, patience: Duration) -> Self {
        let asking = QueryOptions::within(Priority::Begun, QUERY_TIMEOUT);
        Calls { driver: driver.clone(), asking, patience, in_doubt: false, started: driver.now(), lost_races: 0 }
    }

    /// Creates the calls for a lease that this process holds, or may get. They are admitted first, and continue during
    /// a shutdown.
    pub(super) fn of_holder(driver: &Arc<Driver>, patience: Duration) -> Self {
        let asking = QueryOptions { is_of_holder: true, ..QueryOptions::within(Priority::Held, QUERY_TIMEOUT) };
        Calls { asking, ..Calls::new(driver, patience) }
    }

    /// Returns the request for the next lease of this lock, with a new lease ID.
    pub(super) fn successor(&self, key: &Key, owner: Owner, ttl: Ttl) -> Request {
        Request::new(key.clone(), LeaseId::fresh(), ttl, Intent::Try, owner, self.driver.now())
    }

    /// Returns the holder that has this ticket, or `None` if the ticket has ended.
    pub(super) async fn find(&mut self, key: &Key, ticket: &Ticket) -> Result<Option<Arc<Holder>>, LockError> {
        self.repeat(Access::Read, |store| find(store, key.clone(), ticket.clone())).await
    }

    /// Deletes the expired lease of a ticket, which a delayed transfer could revive. Returns whether the store still had
    /// a lease with this ticket.
    pub(super) async fn delete_expired(&mut self, key: &Key, ticket: &Ticket) -> Result<bool, LockError> {
        // The ticket has ended already, so a lost reply leaves no doubt.
        self.repeat(Access::Read, |store| delete_expired(store, key.clone(), ticket.clone())).await
    }

    pub(super) async fn transfer(&mut self, from: &Claim, to: &Request) -> Result<TransferReply, LockError> {
        let transfer = |store: Arc<dyn DynLock>| {
            let from = from.clone();
            let to = to.clone();
            async move { store.extensions().transfer.ok_or_else(gone)?.transfer(&from, &to).await }
        };
        self.repeat(Access::Write, transfer).await
    }

    /// Revokes a lease of any client. Returns whether that lease still held the lock.
    pub(super) async fn revoke(&mut self, lease: &Claim) -> Result<bool, LockError> {
        let revoke = |store: Arc<dyn DynLock>| {
            let Claim { key, lease_id, .. } = lease.clone();
            async move { store.extensions().revoke.ok_or_else(gone)?.revoke(&key, Some(lease_id)).await }
        };
        self.repeat(Access::Write, revoke).await
    }

    /// Ends a lease of this client.
    pub(super) async fn release(&mut self, lease: &Claim) -> Result<(), LockError> {
        let release = |store: Arc<dyn DynLock>| {
            let lease = lease.clone();
            async move { store.release(&lease).await.map(drop) }
        };
        self.repeat(Access::Write, release).await
    }

    /// Backs off after a lost race: another operation has replaced the inspected lease. Fails after too many lost
    /// races.
    pub(super) async fn lose_race(&mut self) -> Result<(), LockError> {
        self.lost_races += 1;
        if self.lost_races >= TOLERATED_LOST_RACES && self.driver.now().since(self.started) >= self.patience {
            let text = format!(
                "this call conflicted {} times with other calls that use the ticket: renew it less often",
                self.lost_races
            );
            return Err(self.failure(BackendError::transient(text).into()));
        }
        sleep(RACE_BACKOFF.backoff(self.lost_races)).await;
        Ok(())
    }

    /// Runs `call`, and retries transient errors for `patience`. It allows at least one retry, so a single lost reply
    /// cannot end a ticket.
    async fn repeat<T, F>(
        &mut self,
        access: Access,
        call: impl Fn(Arc<dyn DynLock>) -> F + Send + Sync,
    ) -> Result<T, LockError>
    where
        T: Send + 'static,
        F: Future<Output = StepResult<T>> + Send + 'static,
    {
        let first_sent = self.driver.now();
        let mut failures = 0;
        loop {
            if self.driver.is_closed_for_calls() {
                return Err(LockError::ShutDown);
            }
            let error = match self.driver.ask_as(self.asking, &call).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            self.in_doubt |= access == Access::Write && error.is_in_doubt();
            failures += 1;
            let is_impatient = failures >= 2 && self.driver.now().since(first_sent) >= self.patience;
            if is_impatient || !error.is_retryable() {
                return Err(self.failure(error));
            }
            sleep(ERROR_BACKOFF.backoff(failures)).await;
        }
    }

    fn failure(&self, error: LockError) -> LockError {
        if self.in_doubt { error.in_doubt("the call may have taken effect") } else { error }
    }
}

/// Returns the holder with this ticket. A stale match is harmless, because a conditional write follows. "Not found" is
/// final, so that answer is confirmed: it must not come from a former master after a failover.
async fn find(store: Arc<dyn DynLock>, key: Key, ticket: Ticket) -> StepResult<Option<Arc<Holder>>> {
    let with_ticket = |state: LockState| state.holder.filter(|holder| ticket.state_in(&holder.owner).is_some());
    if let Some(holder) = with_ticket(store.inspect(&key).await?) {
        return Ok(Some(holder));
    }
    // A locker that has started offline learns only now whether its store has tickets.
    let Some(transfer) = store.extensions().transfer else { return Ok(None) };
    Ok(transfer.inspect_confirmed(&key).await?.and_then(with_ticket))
}

async fn delete_expired(store: Arc<dyn DynLock>, key: Key, ticket: Ticket) -> StepResult<bool> {
    let Some(transfer) = store.extensions().transfer else { return Ok(false) };
    let stored = transfer.stored_holder(&key).await?;
    let Some(holder) = stored.filter(|holder| ticket.state_in(&holder.owner).is_some()) else { return Ok(false) };
    if let Some(lease_id) = holder.lease_id.filter(|_| holder.remaining == Some(Duration::ZERO)) {
        store.release(&Claim { token: holder.token, ..Claim::for_release(key.clone(), lease_id) }).await?;
    }
    Ok(true)
}
