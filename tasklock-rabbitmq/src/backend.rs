//! The backend, and the subscription of each of its lease IDs.

use std::{
    collections::HashMap,
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use tasklock_core::{
    __private::{Expected, lock},
    Fencing, LockError, Locker, Reach,
    backend::{
        AcquireReply, AsyncLock, BackendError, BoxFuture, Busy, Capabilities, Checkup, Claim, Clock, Event, Expiry,
        Extensions, Findings, Grant, Intent, LeaseId, Mode, Mono, ReleaseReply, RenewReply, Request, StepResult,
        Validity, WaitReply, Withdrawn,
    },
    inspect::{Holder, LockState, Owner},
    keys::Key,
};
use tokio::{
    runtime::Handle,
    sync::{
        Mutex as AsyncMutex,
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    },
    time::timeout,
};

use crate::{
    config::RabbitConfig,
    connection::{Dialer, Session},
    layout::queue_name,
    protocol::{RELEASE_TIME, ReceivedLock, Subscription, is_held, refuse_later_format},
};

/// The longest wait for a lock that looks free.
const FREE_LOCK_TIMEOUT: Duration = Duration::from_secs(1);

const CAPABILITIES: Capabilities = Capabilities::new("rabbitmq")
    .fencing(Fencing::Weak)
    .expiry(Expiry::Process)
    .by_session(true)
    .notifies(true)
    .fair(true)
    .reach(Reach::Cluster);

/// Locks in a RabbitMQ broker. [`RabbitConfig`] describes addresses and settings.
///
/// Needs the feature `rabbitmq`.
///
/// **Fencing tokens are weak**: they can repeat after some failures. Use these locks to avoid double work, not to
/// protect data.
///
/// Each `RabbitLock` has one connection, and replaces it if it ends. Use it for one [`Locker`] only.
pub struct RabbitLock {
    config: RabbitConfig,
    dialer: Dialer,
    clock: Clock,
    connection: AsyncMutex<ConnectionState>,
    entries: Mutex<HashMap<LeaseId, Arc<Entry>>>,
    withdrawn: Withdrawn,
    event_sender: UnboundedSender<Event>,
    events: AsyncMutex<UnboundedReceiver<Event>>,
}

/// The connection to the broker.
enum ConnectionState {
    Open(Arc<Session>),
    /// The last attempt to connect again has failed with this error, at this time.
    Failed(BackendError, Mono),
    Closed,
}

/// A lease ID that waits for a lock or holds it.
struct Entry {
    key: Key,
    owner: Owner,
    /// The current subscription. Acquisitions and releases hold this mutex until they finish, so they run one at a
    /// time.
    subscription: AsyncMutex<Option<Arc<Subscription>>>,
    /// A copy of `subscription`, for calls that only read it and must not wait for the mutex.
    subscription_copy: Mutex<Option<Arc<Subscription>>>,
}

impl RabbitConfig {
    /// Connects to the broker. Build the locker on the same tokio runtime.
    ///
    /// # Errors
    ///
    /// - [`LockError::Backend`] if the broker cannot be reached, rejects the credentials, has no such virtual host, or
    ///   has locks of a later format.
    /// - [`LockError::InvalidUrl`] if certificates cannot be read, or the settings of TLS are incomplete.
    /// - [`LockError::NoRuntime`] outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the connection is closed.
    pub async fn connect(self) -> Result<RabbitLock, LockError> {
        self.check_tls()?;
        RabbitLock::open(self).await
    }

    /// Returns the capabilities and extensions to assume before connecting, for `start_offline=true`.
    #[doc(hidden)]
    #[must_use]
    pub fn expected(&self) -> Expected {
        Expected { capabilities: CAPABILITIES, extensions: |store| Extensions::default().with_checkup(store) }
    }
}

async fn open_session(config: &RabbitConfig, dialer: &Dialer, clock: Clock) -> StepResult<Arc<Session>> {
    let session = Session::open(config, dialer, clock).await?;
    if let Err(error) = refuse_later_format(&session).await {
        session.close().await;
        return Err(error);
    }
    Ok(session)
}

impl RabbitLock {
    /// Connects to the broker of `url`, and builds a locker with default settings.
    ///
    /// For other settings, pass the result of [`RabbitConfig::connect`] to [`Locker::builder`].
    ///
    /// # Errors
    ///
    /// As [`RabbitConfig::from_url`] and [`RabbitConfig::connect`].
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the connection is closed.
    pub async fn connect(url: impl AsRef<str>) -> Result<Locker, LockError> {
        Locker::new(RabbitConfig::from_url(url.as_ref())?.connect().await?)
    }

    pub(crate) async fn open(config: RabbitConfig) -> Result<Self, LockError> {
        Handle::try_current().map_err(|_| LockError::NoRuntime)?;
        let clock = Clock::current();
        let dialer = Dialer::default();
        let session = open_session(&config, &dialer, clock).await?;
        let (event_sender, events) = unbounded_channel();
        Ok(RabbitLock {
            config,
            dialer,
            clock,
            connection: AsyncMutex::new(ConnectionState::Open(session)),
            entries: Mutex::default(),
            withdrawn: Withdrawn::default(),
            event_sender,
            events: AsyncMutex::new(events),
        })
    }

    /// Returns the session, and connects again if it has ended. Calls that arrive during this attempt share its result.
    async fn session(&self) -> StepResult<Arc<Session>> {
        let called_at = self.clock.now();
        let mut connection = self.connection.lock().await;
        match &*connection {
            ConnectionState::Open(session) if session.is_alive() => return Ok(session.clone()),
            ConnectionState::Closed => {
                return Err(BackendError::fatal("rabbitmq: the connection was closed by this process"));
            }
            ConnectionState::Failed(error, failed_at) if *failed_at >= called_at => return Err(error.clone()),
            ConnectionState::Failed(..) => {}
            ConnectionState::Open(ended) => ended.end(),
        }
        let opened = open_session(&self.config, &self.dialer, self.clock).await;
        *connection = match &opened {
            Ok(session) => ConnectionState::Open(session.clone()),
            Err(error) => ConnectionState::Failed(error.clone(), self.clock.now()),
        };
        opened
    }

    fn entry_for(&self, request: &Request) -> Arc<Entry> {
        let new = || {
            Arc::new(Entry {
                key: request.key.clone(),
                owner: request.owner.clone(),
                subscription: AsyncMutex::default(),
                subscription_copy: Mutex::default(),
            })
        };
        lock(&self.entries).entry(request.lease_id).or_insert_with(new).clone()
    }

    fn find_entry(&self, lease_id: LeaseId) -> Option<Arc<Entry>> {
        lock(&self.entries).get(&lease_id).cloned()
    }

    fn forget(&self, lease_id: LeaseId) {
        lock(&self.entries).remove(&lease_id);
    }

    /// Subscribes to the queue of the lock, and waits a short time for the lock. A try then ends the subscription.
    async fn subscribe(
        &self,
        entry: &Entry,
        current: &mut Option<Arc<Subscription>>,
        request: &Request,
    ) -> StepResult<AcquireReply> {
        let channel = self.session().await?.channel().await?;
        let (subscription, is_free) = Subscription::open(
            channel,
            request.lease_id,
            queue_name(&request.key),
            self.config.recheck_interval(),
            self.event_sender.clone(),
        )
        .await?;
        *current = Some(subscription.clone());
        *lock(&entry.subscription_copy) = current.clone();
        let is_try = request.intent == Intent::Try;
        let mut received = None;
        if is_free {
            received = timeout(FREE_LOCK_TIMEOUT, subscription.wait_for_lock()).await.ok().flatten();
        } else if is_try {
            subscription.wait_for_deliveries().await?;
            received = timeout(self.config.try_grace(), subscription.wait_for_lock()).await.ok().flatten();
        }
        match received {
            Some(lock) => Ok(AcquireReply::Granted(Grant::new(Some(lock.token), Validity::Session))),
            None if is_try => {
                subscription.end().await?;
                *current = None;
                Ok(self.busy(&request.key))
            }
            None => Ok(self.busy(&request.key)),
        }
    }

    /// Returns a grant if the subscription has received the lock by now. It first waits for a reply from the broker,
    /// because the lock message may still be in flight, or this process may have been paused and have lost the lock.
    async fn poll(&self, subscription: &Subscription, request: &Request) -> StepResult<AcquireReply> {
        subscription.wait_for_deliveries().await?;
        Ok(match timeout(self.config.try_grace(), subscription.wait_for_lock()).await {
            Ok(Some(lock)) => AcquireReply::Granted(provisional_grant(subscription, &lock)),
            _ => self.busy(&request.key),
        })
    }

    fn busy(&self, key: &Key) -> AcquireReply {
        AcquireReply::Busy(Busy::new(self.own_holder(key), None))
    }

    /// Returns the holder of a key if it is a task of this client. The broker does not name other holders.
    fn own_holder(&self, key: &Key) -> Option<Arc<Holder>> {
        let entries = lock(&self.entries);
        let holder = |entry: &Arc<Entry>| {
            let held = lock(&entry.subscription_copy).as_ref().and_then(|subscription| subscription.held_lock())?;
            let time = self.clock.now().since(held.received_at);
            Some(Arc::new(Holder::new(entry.owner.clone()).held(time).token(held.token)))
        };
        entries.values().filter(|entry| entry.key == *key).find_map(holder)
    }
}

impl AsyncLock for RabbitLock {
    fn capabilities(&self) -> &Capabilities {
        &CAPABILITIES
    }

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        if request.mode != Mode::Exclusive {
            return Err(BackendError::fatal(format!(
                "the rabbitmq backend does not support a lock in mode {:?}",
                request.mode
            )));
        }
        let entry = self.entry_for(request);
        let mut current = entry.subscription.lock().await;
        if let Err(error) = self.withdrawn.check(request.lease_id, || self.clock.now()) {
            self.forget(request.lease_id);
            return Err(error);
        }
        let reply = match &*current {
            Some(subscription) if subscription.is_open() => self.poll(subscription, request).await,
            _ => self.subscribe(&entry, &mut current, request).await,
        };
        if !current.as_ref().is_some_and(|subscription| subscription.is_open()) {
            self.forget(request.lease_id);
        }
        reply
    }

    async fn wait(&self, request: &Request) -> StepResult<WaitReply> {
        let Some(entry) = self.find_entry(request.lease_id) else { return Ok(WaitReply::Retry) };
        let Some(subscription) = entry.subscription.lock().await.clone() else { return Ok(WaitReply::Retry) };
        Ok(match subscription.wait_for_lock().await {
            Some(lock) => WaitReply::Granted(provisional_grant(&subscription, &lock)),
            None => {
                // Perhaps the queue was removed. If this client created it again at once, RabbitMQ 3 would not notify
                // the other consumers.
                tokio::time::sleep(RELEASE_TIME).await;
                WaitReply::Retry
            }
        })
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        let held = |claim: &Claim| {
            let entry = self.find_entry(claim.lease_id)?;
            let subscription = lock(&entry.subscription_copy).clone()?;
            let token = subscription.held_lock()?.token;
            claim.matches_token(token).then_some((subscription, token))
        };
        let before: Vec<_> = claims.iter().map(held).collect();
        let Some(session) = before.iter().flatten().map(|(subscription, _)| subscription.session().clone()).next()
        else {
            return claims.iter().map(|_| Ok(RenewReply::NotHeld)).collect();
        };
        let checked = session.check().await;
        // A lock may have been lost during the check.
        let reply = |claim: &Claim| match held(claim) {
            None => Ok(RenewReply::NotHeld),
            Some((_, token)) => checked.clone().map(|()| RenewReply::held(Validity::Session, Some(token))),
        };
        claims.iter().map(reply).collect()
    }

    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        if claim.in_doubt {
            self.withdrawn.note(claim.lease_id, self.clock.now());
        }
        let Some(entry) = self.find_entry(claim.lease_id) else { return Ok(ReleaseReply::NotHeld) };
        let mut current = entry.subscription.lock().await;
        let result = match current.take() {
            Some(subscription) => subscription.end().await,
            None => Ok(None),
        };
        self.forget(claim.lease_id);
        result.map(|token| ReleaseReply::of(claim, token))
    }

    async fn inspect(&self, key: &Key) -> StepResult<LockState> {
        let session = self.session().await?;
        let queue = queue_name(key);
        let started = self.clock.now();
        loop {
            let channel = session.channel().await?;
            if !is_held(&channel, &queue).await?.unwrap_or(false) {
                return Ok(LockState::default());
            }
            if let Some(holder) = self.own_holder(key) {
                return Ok(LockState::new(Some(holder), None));
            }
            // During a release, a free lock also looks held.
            if self.clock.now().since(started) >= RELEASE_TIME {
                return Ok(LockState::new(Some(Arc::new(Holder::new(Owner::recorded("unknown", "", 0, "")))), None));
            }
            tokio::time::sleep(RELEASE_TIME / 25).await;
        }
    }

    async fn event(&self) -> Event {
        match self.events.lock().await.recv().await {
            Some(event) => event,
            // This never happens, because `self` has a sender.
            None => std::future::pending().await,
        }
    }

    async fn ping(&self) -> StepResult<()> {
        self.session().await?.check().await
    }

    fn extensions(&self) -> Extensions<'_> {
        Extensions::default().with_checkup(self)
    }

    async fn close(&self) {
        if let ConnectionState::Open(session) =
            std::mem::replace(&mut *self.connection.lock().await, ConnectionState::Closed)
        {
            session.close().await;
        }
    }
}

impl Checkup for RabbitLock {
    fn findings(&self) -> BoxFuture<'_, StepResult<Findings>> {
        Box::pin(async move { self.session().await?.advice().await.map(Findings::from) })
    }
}

impl Drop for RabbitLock {
    fn drop(&mut self) {
        if let ConnectionState::Open(session) = self.connection.get_mut() {
            session.end();
        }
    }
}

impl fmt::Debug for RabbitLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RabbitLock")
            .field("address", &self.config.shown)
            .field("lease_ids", &lock(&self.entries).len())
            .finish_non_exhaustive()
    }
}

/// Returns a grant that has arrived while the client waited. If this process was paused since, the broker may soon give
/// the lock to another client. So the grant is short, and core confirms it with a renewal.
fn provisional_grant(subscription: &Subscription, lock: &ReceivedLock) -> Grant {
    Grant::new(Some(lock.token), Validity::Until(subscription.session().safe_until())).provisional()
}
