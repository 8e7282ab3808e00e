//! The connection to the broker: its channels, and whether the broker still considers it alive.

mod dial;

use std::{
    collections::VecDeque,
    fmt,
    future::Future,
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::future::join;
use lapin::{
    BasicProperties, Channel, Confirmation, Connection,
    options::{BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions},
    types::ShortString,
};
use tasklock_connect::{Credentials, Login};
use tasklock_core::{
    __private::{Backoff, lock, warn},
    backend::{Advice, BackendError, Clock, Mono, StepResult},
};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinHandle,
};
use tokio_util::sync::CancellationToken;

use self::dial::Dialed;
pub(crate) use self::dial::Dialer;
use crate::{
    config::RabbitConfig,
    error::{ChannelsInUse, PERMISSIONS_HINT, no_reply, request_failed},
    layout,
};

/// The number of channels that are kept open for later acquisitions.
const MAX_IDLE_CHANNELS: usize = 64;
/// Channels that no lock can use: the control channel, the spare ones, and channels that the driver is closing.
const RESERVED_CHANNELS: usize = 8;
/// The number of channels that are reserved for publishing, in addition to the channels of locks.
const SPARE_CHANNELS: usize = 2;

/// A channel for a later lock or check.
enum IdleChannel {
    Open(Channel),
    /// The task closes a used channel, and then opens another one in its place.
    Replacing(JoinHandle<StepResult<Channel>>),
}

/// What becomes of a [`LockChannel`] when it is dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DropAction {
    /// A request may still be in flight.
    Close,
    /// Close the channel and open a new one, because the channel has had a consumer. After a failover, the queue may
    /// list that consumer twice, which the client cannot detect. The second entry would keep the lock until the channel
    /// is closed.
    Replace,
    /// The channel has never had a consumer.
    Reuse,
}

/// A connection to the broker. If it ends, all its locks are lost.
pub(crate) struct Session {
    connection: Connection,
    /// The channel for health checks of the connection. It carries no other requests, because a rejected request would
    /// close it. The broker never rejects a health check.
    control: Channel,
    idle: Mutex<VecDeque<IdleChannel>>,
    permits: Arc<Semaphore>,
    limit: usize,
    spare_permits: Arc<Semaphore>,
    /// `false` after the broker has refused a publication.
    may_publish: AtomicBool,
    clock: Clock,
    timeout: Duration,
    heartbeat: Duration,
    /// The send time of the latest request that has succeeded, in nanoseconds.
    last_answered: AtomicU64,
    ended: CancellationToken,
    /// Runs the tasks that close channels. A channel may be dropped on a thread without a runtime.
    runtime: Handle,
}

impl Session {
    pub(crate) async fn open(config: &RabbitConfig, dialer: &Dialer, clock: Clock) -> StepResult<Arc<Self>> {
        let Dialed { connection, channel: control, credentials, sent } = dialer.dial(config, clock).await?;
        let allowed = usize::from(connection.configuration().channel_max()).saturating_sub(RESERVED_CHANNELS).max(1);
        let limit = config.max_channels().min(allowed);
        let heartbeat = match connection.configuration().heartbeat() {
            0 => config.requested_heartbeat(),
            seconds => Duration::from_secs(seconds.into()),
        };
        let session = Arc::new(Session {
            connection,
            control,
            idle: Mutex::default(),
            permits: Arc::new(Semaphore::new(limit)),
            limit,
            spare_permits: Arc::new(Semaphore::new(SPARE_CHANNELS)),
            may_publish: AtomicBool::new(true),
            clock,
            timeout: config.reply_timeout(),
            heartbeat,
            last_answered: AtomicU64::new(sent.as_nanos()),
            ended: CancellationToken::new(),
            runtime: Handle::current(),
        });
        tokio::spawn(monitor(Arc::downgrade(&session)));
        let renewing = renew_login(Arc::downgrade(&session), config.login.clone(), credentials);
        tokio::spawn(session.ended.clone().run_until_cancelled_owned(renewing));
        Ok(session)
    }

    pub(crate) fn is_alive(&self) -> bool {
        !self.ended.is_cancelled() && self.connection.status().connected() && self.control.status().connected()
    }

    /// Waits until the session has ended. All its locks are lost then.
    pub(crate) async fn wait_for_end(&self) {
        self.ended.cancelled().await;
    }

    pub(crate) fn clock(&self) -> Clock {
        self.clock
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns the time until which the broker is certain to keep this client's locks. The broker waits for two
    /// heartbeats after the last request that it has received.
    pub(crate) fn safe_until(&self) -> Mono {
        Mono::from_nanos(self.last_answered.load(Ordering::Acquire)).after(self.heartbeat * 2)
    }

    /// Sends a request that the broker answers at once.
    pub(crate) async fn check(&self) -> StepResult<()> {
        let request = self.control.basic_qos(1, BasicQosOptions::default());
        self.wait_for_reply("checking the connection", request).await
    }

    /// Sends a request, and waits for the reply, for at most the timeout. Errors mention the action.
    pub(crate) async fn wait_for_reply<T>(
        &self,
        action: &str,
        request: impl Future<Output = lapin::Result<T>>,
    ) -> StepResult<T> {
        let sent = self.clock.now();
        let reply = tokio::select! {
            reply = tokio::time::timeout(self.timeout, request) => reply,
            () = self.wait_for_end() => {
                return Err(BackendError::unknown(format!("rabbitmq: {action}: the connection ended")));
            }
        };
        let reply = reply.map_err(|_| no_reply(action, self.timeout))?;
        if reply.is_ok() {
            self.last_answered.fetch_max(sent.as_nanos(), Ordering::AcqRel);
        }
        reply.map_err(|e| request_failed(action, e))
    }

    /// Returns an unused channel. It delivers one message at a time, and confirms published messages.
    pub(crate) async fn channel(self: &Arc<Self>) -> StepResult<LockChannel> {
        let permit = self.permits.clone().try_acquire_owned().map_err(|_| ChannelsInUse::error(self.limit))?;
        self.channel_with(permit).await
    }

    /// Publishes on a spare channel. A refusal closes that channel, and so ends no lock.
    pub(crate) async fn publish_on_spare_channel(
        self: &Arc<Self>,
        queue: &ShortString,
        message: (BasicProperties, &[u8]),
    ) -> StepResult<()> {
        let channel = self.spare_channel().await?;
        let published = channel.publish(queue, message).await.inspect(|()| channel.set_done(DropAction::Reuse));
        self.may_publish.store(!published.as_ref().is_err_and(|error| !error.is_retryable()), Ordering::Relaxed);
        published
    }

    pub(crate) fn may_publish(&self) -> bool {
        self.may_publish.load(Ordering::Relaxed)
    }

    /// Checks that the user may publish. Only a new or heavily used key needs this permission, so a missing permission
    /// would otherwise be noticed late.
    pub(crate) async fn advice(self: &Arc<Self>) -> StepResult<Vec<Advice>> {
        let channel = self.spare_channel().await?;
        match channel.send(&layout::NO_QUEUE.into(), layout::question()).await {
            Err(error) if error.is_retryable() => Err(error),
            Err(_) => Ok(vec![Advice::new(
                "the user may not write to the exchange `amq.default`",
                format!(
                    "{PERMISSIONS_HINT}: otherwise new keys fail, and the broker's disk grows with each use of a lock"
                ),
            )]),
            Ok(_) => Ok(Vec::new()),
        }
    }

    async fn spare_channel(self: &Arc<Self>) -> StepResult<LockChannel> {
        let permit = tokio::time::timeout(self.timeout, self.spare_permits.clone().acquire_owned()).await;
        self.channel_with(permit.ok().and_then(Result::ok).ok_or_else(|| no_reply("opening a channel", self.timeout))?)
            .await
    }

    async fn channel_with(self: &Arc<Self>, permit: OwnedSemaphorePermit) -> StepResult<LockChannel> {
        let channel = match self.take_idle_channel().await {
            Some(channel) => channel,
            None => self.open_channel().await?,
        };
        Ok(LockChannel {
            channel,
            session: self.clone(),
            drop_action: Mutex::new(DropAction::Close),
            permit: Some(permit),
        })
    }

    async fn take_idle_channel(&self) -> Option<Channel> {
        let idle = self.idle().pop_front()?;
        let channel = match idle {
            IdleChannel::Open(channel) => channel,
            IdleChannel::Replacing(task) => task.await.ok()?.ok()?,
        };
        channel.status().connected().then_some(channel)
    }

    /// Opens a channel with a prefetch count of 1 and publisher confirms. If the future is dropped, the driver closes
    /// the channel.
    async fn open_channel(&self) -> StepResult<Channel> {
        let opening = async {
            let channel = self.connection.create_channel().await?;
            let prefetch = channel.basic_qos(1, BasicQosOptions::default());
            let (prefetch, confirms) = join(prefetch, channel.confirm_select(ConfirmSelectOptions::default())).await;
            prefetch.and(confirms).map(|()| channel)
        };
        self.wait_for_reply("opening a channel", opening).await
    }

    async fn replace_channel(self: Arc<Self>, used: Channel) -> StepResult<Channel> {
        self.wait_for_reply("closing a channel", used.close(200, "done".into())).await?;
        self.open_channel().await
    }

    /// Ends the session. All its locks are lost.
    pub(crate) fn end(&self) {
        self.ended.cancel();
    }

    /// Closes the connection. The broker then releases its locks.
    pub(crate) async fn close(&self) {
        self.idle().clear();
        if self.connection.status().connected() {
            let closing = self.connection.close(200, "closed".into());
            let _ = tokio::time::timeout(self.timeout, closing).await;
        }
        self.end();
    }

    fn idle(&self) -> MutexGuard<'_, VecDeque<IdleChannel>> {
        lock(&self.idle)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.end();
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let channels = self.limit - self.permits.available_permits();
        f.debug_struct("Session").field("alive", &self.is_alive()).field("channels", &channels).finish_non_exhaustive()
    }
}

/// A channel for one lock or one check. If it is dropped in use, it is closed, and the broker puts its message back
/// into the queue.
pub(crate) struct LockChannel {
    channel: Channel,
    session: Arc<Session>,
    drop_action: Mutex<DropAction>,
    /// `None` only while this value is dropped.
    permit: Option<OwnedSemaphorePermit>,
}

impl LockChannel {
    pub(crate) fn session(&self) -> &Arc<Session> {
        &self.session
    }

    /// Records that the broker has answered all requests, and sets what happens to the channel on drop. The next lock
    /// can then safely wait for this channel or its replacement.
    pub(crate) fn set_done(&self, drop_action: DropAction) {
        *lock(&self.drop_action) = drop_action;
    }

    /// Publishes a message, and returns when the broker has stored it on disk. A refusal closes only this channel.
    pub(crate) async fn publish(&self, queue: &ShortString, message: (BasicProperties, &[u8])) -> StepResult<()> {
        match self.send(queue, message).await? {
            Confirmation::Ack(None) => Ok(()),
            Confirmation::Ack(Some(_)) => Err(BackendError::transient("rabbitmq: the queue of this lock was removed")),
            _ => Err(BackendError::transient(
                "rabbitmq: the broker could not store a message: check its memory and disk",
            )),
        }
    }

    async fn send(
        &self,
        queue: &ShortString,
        (properties, body): (BasicProperties, &[u8]),
    ) -> StepResult<Confirmation> {
        let options = BasicPublishOptions { mandatory: true, ..BasicPublishOptions::default() };
        let publishing =
            async { self.channel.basic_publish("".into(), queue.clone(), options, body, properties).await?.await };
        self.session.wait_for_reply("publishing a message", publishing).await
    }
}

impl std::ops::Deref for LockChannel {
    type Target = Channel;

    fn deref(&self) -> &Channel {
        &self.channel
    }
}

impl Drop for LockChannel {
    fn drop(&mut self) {
        let channel = self.channel.clone();
        let session = self.session.clone();
        if !session.is_alive() || !channel.status().connected() {
            return;
        }
        let drop_action = *lock(&self.drop_action);
        let mut idle = session.idle();
        let has_room = idle.len() < MAX_IDLE_CHANNELS;
        match drop_action {
            DropAction::Reuse if has_room => return idle.push_back(IdleChannel::Open(channel)),
            DropAction::Replace if has_room => {
                let replacing = session.runtime.spawn(session.clone().replace_channel(channel));
                return idle.push_back(IdleChannel::Replacing(replacing));
            }
            _ => drop(idle),
        }
        // The driver leaves a channel open if the broker confirms its consumer late. That consumer would keep the lock.
        let permit = self.permit.take();
        session.runtime.clone().spawn(async move {
            tokio::select! {
                _ = channel.close(200, "abandoned".into()) => {}
                () = session.wait_for_end() => {}
            }
            drop(permit);
        });
    }
}

/// Checks the connection every half heartbeat. Ends the session if the broker does not answer in time.
async fn monitor(session: Weak<Session>) {
    loop {
        let Some(interval) = session.upgrade().map(|session| session.heartbeat / 2) else { return };
        tokio::time::sleep(interval).await;
        let Some(session) = session.upgrade() else { return };
        if session.ended.is_cancelled() {
            return;
        }
        // The deadline is 1 % of the two heartbeats early, because the broker's clock may run faster.
        let deadline = || session.safe_until().before(session.heartbeat / 50);
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(50));
        loop {
            let is_answered = tokio::select! {
                reply = session.check() => reply.is_ok(),
                // The reply timeout may end after the deadline, but a reply after the deadline is useless.
                () = session.clock.sleep_until(deadline()) => false,
            };
            if is_answered {
                break;
            }
            if session.clock.now() >= deadline() || !session.is_alive() {
                tracing::warn!(target: "tasklock", backend = "rabbitmq", "the connection to the broker is lost");
                session.end();
                return;
            }
            backoff.wait().await;
        }
    }
}

/// Sends each new password to the broker, because the broker closes a connection whose token has expired. A broker that
/// uses plain passwords confirms the request and changes nothing.
async fn renew_login(session: Weak<Session>, login: Login, mut present: Credentials) {
    let user = present.user().map(str::to_owned);
    loop {
        present = login.renewal(&present).await;
        // A connection keeps its user.
        let Some(password) = present.password().filter(|_| present.user() == user.as_deref()) else { continue };
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        loop {
            let Some(session) = session.upgrade().filter(|session| session.is_alive()) else { return };
            let update = session.connection.update_secret(password.into(), "a new password".into());
            match session.wait_for_reply("renewing the login", update).await {
                Ok(()) => break,
                Err(error) => warn(format_args!("the login cannot be renewed yet: {error}")),
            }
            drop(session);
            backoff.wait().await;
        }
    }
}
