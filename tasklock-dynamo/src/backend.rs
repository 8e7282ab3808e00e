//! Implements the backend traits for `DynamoLock` by delegating each call to the `protocol` module.

mod table;

use std::{fmt, sync::Arc};

use aws_sdk_dynamodb::Client;
use futures_util::{StreamExt, future::join, stream};
use tasklock_core::{
    __private::{CallContext, Expected, Priority, warn},
    Fencing, LockError, Locker, LockerBuilder, Reach, Ttl,
    backend::{
        AcquireAll, AcquireAllReply, AcquireReply, Advice, AsyncLock, BackendError, BoxFuture, Capabilities, Checkup,
        Claim, Expiry, Extensions, Findings, Keys, LeaseId, LockList, ReleaseReply, RenewReply, Request, Revoke,
        StepResult, Transfer, TransferReply, ValueChange, ValueStore,
    },
    inspect::{Holder, LockState},
    keys::Key,
};

use crate::{
    config::{self, DynamoBuilder},
    connection::{Connection, client},
    error::DynamoError,
    layout::group::MAX_MEMBERS,
    protocol::{Locks, MAX_CONCURRENT, MAX_TRANSACTION},
};

/// Locks in a DynamoDB table. Waiters poll.
///
/// Clones are cheap and share the client.
#[derive(Clone)]
pub struct DynamoLock {
    locks: Arc<Locks>,
}

const CAPABILITIES: Capabilities = Capabilities::new("dynamodb")
    .fencing(Fencing::Strong)
    .expiry(Expiry::Server)
    .shared(true)
    .permits(true)
    .max_permits(MAX_MEMBERS as u32)
    .reach(Reach::Cluster);

impl DynamoBuilder {
    /// Creates the client without a request to DynamoDB. To also check the table, use
    /// [`connect`](DynamoBuilder::connect).
    ///
    /// The client does not retry requests. The locker does, because it can match replies to attempts.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if a setting is invalid, or if no region is found.
    ///
    /// # Cancel safety
    ///
    /// You can drop the future at any time.
    pub async fn open(self) -> Result<DynamoLock, LockError> {
        DynamoLock::new(client::build(self.settings()?).await?, self.table)
    }

    /// Creates the client, checks the table, and returns a builder for the locker. Retries the check after a temporary
    /// error. Warns if the credentials only allow reads, or if this machine's clock is wrong by more than 5 minutes.
    ///
    /// # Errors
    ///
    /// As [`open`](DynamoBuilder::open) and [`DynamoLock::check`].
    ///
    /// # Cancel safety
    ///
    /// You can drop the future at any time.
    pub async fn connect(self) -> Result<LockerBuilder, LockError> {
        let store = self.open().await?;
        let connection = store.connection();
        let (read, write) = join(connection.repeat(|| connection.check()), connection.check_write()).await;
        read?;
        // Missing write permission only causes a warning, because a user who only inspects locks does not need it.
        let read_only = write.ok().flatten();
        for Advice { found, change, .. } in read_only.into_iter().chain(connection.check_clock()) {
            warn(format_args!("{found}: {change}"));
        }
        Ok(Locker::builder(store))
    }

    /// Returns the capabilities and extensions that a locker with `start_offline=true` assumes before it has connected.
    #[doc(hidden)]
    #[must_use]
    pub fn expected(&self) -> Expected {
        Expected {
            capabilities: CAPABILITIES,
            extensions: |store| {
                Extensions::default()
                    .with_revoke(store)
                    .with_values(store)
                    .with_list(store)
                    .with_checkup(store)
                    .with_transfer(store)
            },
        }
    }
}

impl DynamoLock {
    /// Returns a builder for locks in the table with this name or ARN. The environment provides region, endpoint and
    /// credentials, unless you set them.
    pub fn builder(table: impl Into<String>) -> DynamoBuilder {
        DynamoBuilder::new(table.into())
    }

    /// Uses your own client, with its region, endpoint, credentials, timeouts and retries.
    ///
    /// Prefer a client with retries disabled. A delayed retry can acquire a lock again after its release, which blocks
    /// the lock for one ttl although no task holds it. The SDK retries the change of a value only after a rejection,
    /// such as throttling.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if the name or ARN of the table is invalid.
    pub fn new(client: Client, table: impl Into<String>) -> Result<Self, LockError> {
        let table = table.into();
        config::check_table(&table)?;
        Ok(DynamoLock { locks: Arc::new(Locks::new(Connection::new(client, table))) })
    }

    /// Returns the name or ARN of the table, as it was given.
    #[must_use]
    pub fn table(&self) -> &str {
        &self.locks.connection.table
    }

    /// Returns the client.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.locks.connection.client
    }

    /// Returns the number of locks that this client watches because another client holds them.
    #[must_use]
    #[doc(hidden)]
    pub fn watched(&self) -> usize {
        self.locks.watched()
    }

    fn connection(&self) -> &Connection {
        &self.locks.connection
    }

    fn backend_error(&self, error: DynamoError) -> BackendError {
        self.locks.connection.backend_error(error)
    }
}

impl AsyncLock for DynamoLock {
    fn capabilities(&self) -> &Capabilities {
        &CAPABILITIES
    }

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        self.locks.try_acquire(request).await.map_err(|error| self.backend_error(error))
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        let renew =
            |claim: Claim| async move { self.locks.renew(&claim).await.map_err(|error| self.backend_error(error)) };
        // A batch gets a fresh context, so that its time limits always apply and one slow item cannot delay the other
        // replies. After failures, the core renews each lease separately.
        let context = if claims.len() == 1 { CallContext::current() } else { CallContext::new(Priority::Held) };
        context.scope(stream::iter(claims.to_vec()).map(renew).buffered(MAX_CONCURRENT).collect()).await
    }

    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        self.locks.release(claim).await.map_err(|error| self.backend_error(error))
    }

    async fn inspect(&self, key: &Key) -> StepResult<LockState> {
        Ok(self.locks.inspect(key).await?)
    }

    async fn ping(&self) -> StepResult<()> {
        Ok(self.connection().repeat(|| self.connection().check()).await?)
    }

    fn extensions(&self) -> Extensions<'_> {
        Extensions::default()
            .with_revoke(self)
            .with_acquire_all(self)
            .with_values(self)
            .with_list(self)
            .with_checkup(self)
            .with_transfer(self)
    }
}

impl Revoke for DynamoLock {
    fn revoke<'a>(&'a self, key: &'a Key, seen: Option<LeaseId>) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(async move { self.locks.revoke(key, seen).await.map_err(|error| self.backend_error(error)) })
    }
}

impl Transfer for DynamoLock {
    fn transfer<'a>(&'a self, from: &'a Claim, to: &'a Request) -> BoxFuture<'a, StepResult<TransferReply>> {
        Box::pin(async move { self.locks.transfer(from, to).await.map_err(|error| self.backend_error(error)) })
    }

    fn stored_holder<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<Option<Holder>>> {
        Box::pin(async move { self.locks.stored_holder(key).await.map_err(|error| self.backend_error(error)) })
    }
}

impl AcquireAll for DynamoLock {
    fn most(&self) -> usize {
        MAX_TRANSACTION
    }

    fn try_acquire_all<'a>(&'a self, requests: &'a [Request]) -> BoxFuture<'a, StepResult<AcquireAllReply>> {
        Box::pin(async move { self.locks.try_acquire_all(requests).await.map_err(|error| self.backend_error(error)) })
    }
}

impl ValueStore for DynamoLock {
    fn value<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<Option<String>>> {
        Box::pin(async move { Ok(self.locks.value(key).await?) })
    }

    fn change<'a>(&'a self, key: &'a Key, change: &'a ValueChange) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(async move { self.locks.change_value(key, change).await.map_err(|error| self.backend_error(error)) })
    }

    fn update<'a>(&'a self, claim: &'a Claim, value: &'a str, keep: Ttl) -> BoxFuture<'a, StepResult<RenewReply>> {
        Box::pin(async move {
            let renewed = self.locks.renew_with_value(claim, value, keep).await;
            renewed.map_err(|error| self.backend_error(error))
        })
    }
}

impl LockList for DynamoLock {
    fn scan<'a>(&'a self, prefix: &'a str, from: Option<&'a str>) -> BoxFuture<'a, StepResult<Keys>> {
        Box::pin(async move { Ok(self.locks.list(prefix, from).await?) })
    }
}

impl Checkup for DynamoLock {
    fn findings(&self) -> BoxFuture<'_, StepResult<Findings>> {
        Box::pin(async move { Ok(self.connection().findings().await?) })
    }
}

impl fmt::Debug for DynamoLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DynamoLock").field("table", &self.table()).finish_non_exhaustive()
    }
}
