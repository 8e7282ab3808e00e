//! The steps of the protocol that the [crate] describes. Each lease ID has a channel with one consumer.

mod queue;

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{StreamExt, future::join3};
use lapin::{
    Consumer,
    message::Delivery,
    options::{
        BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicNackOptions, BasicQosOptions, QueuePurgeOptions,
    },
    types::{FieldTable, ShortString},
};
use tasklock_core::{
    FencingToken, LossReason,
    backend::{Event, LeaseId, Mono, StepResult, wall_micros},
};
use tokio::{
    sync::{mpsc::UnboundedSender, watch},
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::{
    connection::{LockChannel, Session},
    error::is_consumer_timeout,
    layout::{self, Message},
};

use self::queue::declare;
pub(crate) use self::queue::{is_held, refuse_later_format};

/// The time in which a task must accept a delivered lock. After it, the client returns the lock.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(3);

/// A lock message younger than this may have a duplicate, because two clients used the key for the first time at once.
const FIRST_USE_TIME: Duration = Duration::from_secs(60);

/// The longest time of a release. Until it is complete, the lock still looks held.
pub(crate) const RELEASE_TIME: Duration = Duration::from_millis(250);

/// The consumer of one lease ID in the queue of a lock. It waits for the lock, and then holds it.
pub(crate) struct Subscription {
    lease_id: LeaseId,
    queue: ShortString,
    tag: ShortString,
    channel: LockChannel,
    phase: watch::Sender<Phase>,
    /// The time after which a waiter checks that the queue has a lock message.
    recheck: Duration,
    /// The task that handles deliveries. It uses the channel until it ends.
    reader: Mutex<Option<JoinHandle<()>>>,
    events: UnboundedSender<Event>,
}

/// A subscription moves down this list, and never up. It may skip phases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Waiting,
    /// The lock message has arrived, but no task has accepted the lock yet.
    Offered(ReceivedLock),
    Held(ReceivedLock),
    Ending,
    Ended,
}

/// The delivery of a lock message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReceivedLock {
    delivery_tag: u64,
    pub(crate) token: FencingToken,
    pub(crate) received_at: Mono,
}

impl Subscription {
    /// Subscribes to the queue of a lock. Also returns whether the lock looks free, and should arrive at once.
    ///
    /// If a client subscribes while another client creates the queue, the broker closes the whole connection. A queue
    /// is complete if it has a message or a consumer. Otherwise this method publishes a lock message, and subscribes
    /// after the broker has confirmed it.
    pub(crate) async fn open(
        channel: LockChannel,
        lease_id: LeaseId,
        queue: ShortString,
        recheck: Duration,
        events: UnboundedSender<Event>,
    ) -> StepResult<(Arc<Self>, bool)> {
        let session = channel.session().clone();
        let tag: ShortString = lease_id.to_string().into();
        let state = session.wait_for_reply("declaring a queue", declare(&channel, &queue, false)).await?;
        let is_new = state.ready == 0 && state.consumers == 0;
        if is_new {
            channel.publish(&queue, layout::lock_message(wall_micros())).await?;
        }
        let subscribing =
            channel.basic_consume(queue.clone(), tag.clone(), BasicConsumeOptions::default(), FieldTable::default());
        let consumer = session.wait_for_reply("subscribing to a queue", subscribing).await?;
        let (phase, _) = watch::channel(Phase::Waiting);
        let subscription =
            Arc::new(Subscription { lease_id, queue, tag, channel, phase, recheck, reader: Mutex::default(), events });
        // Signs of a second lock message: this client has published one, several are ready, or one is ready while a
        // consumer may have another.
        let may_have_second_message = is_new || state.ready > 1 || (state.ready > 0 && state.consumers > 0);
        let reader = tokio::spawn(subscription.clone().handle_deliveries(consumer, may_have_second_message));
        subscription.reader().replace(reader);
        Ok((subscription, is_new || (state.ready > 0 && state.consumers == 0)))
    }

    pub(crate) fn session(&self) -> &Arc<Session> {
        self.channel.session()
    }

    /// Returns whether the subscription waits for the lock, or holds it.
    pub(crate) fn is_open(&self) -> bool {
        !matches!(*self.phase.borrow(), Phase::Ending | Phase::Ended)
    }

    pub(crate) fn held_lock(&self) -> Option<ReceivedLock> {
        match *self.phase.borrow() {
            Phase::Held(lock) => Some(lock),
            _ => None,
        }
    }

    /// Accepts the lock if it has arrived. Returns the held lock.
    fn accept(&self) -> Option<ReceivedLock> {
        self.change_phase(|phase| match phase {
            Phase::Offered(lock) => Some(Phase::Held(lock)),
            _ => None,
        });
        self.held_lock()
    }

    /// Waits for the lock, and accepts it. Returns `None` if the subscription ends. The future can be dropped.
    pub(crate) async fn wait_for_lock(&self) -> Option<ReceivedLock> {
        let mut phases = self.phase.subscribe();
        loop {
            let phase = *phases.borrow_and_update();
            match phase {
                Phase::Waiting => {}
                Phase::Ending | Phase::Ended => return None,
                Phase::Offered(_) | Phase::Held(_) => {
                    if let Some(lock) = self.accept() {
                        return Some(lock);
                    }
                }
            }
            phases.changed().await.ok()?;
        }
    }

    /// Waits until the broker has answered another request. All messages that it had sent before have arrived then.
    pub(crate) async fn wait_for_deliveries(&self) -> StepResult<()> {
        self.session()
            .wait_for_reply("waiting for the lock", self.channel.basic_qos(1, BasicQosOptions::default()))
            .await
    }

    /// Releases the lock, or stops waiting for it. Returns whether the lock was held.
    pub(crate) async fn end(&self) -> StepResult<bool> {
        let mut before = Phase::Ended;
        self.change_phase(|phase| {
            before = phase;
            (phase != Phase::Ended).then_some(Phase::Ending)
        });
        let lock = match before {
            Phase::Ended => return Ok(false),
            // In the phase `Ending`, an earlier call returns the lock message.
            Phase::Ending | Phase::Waiting => None,
            Phase::Offered(lock) | Phase::Held(lock) => Some(lock),
        };
        let result = self.session().wait_for_reply("releasing a lock", self.unsubscribe(lock)).await;
        let reader = self.reader().take();
        match (&result, reader) {
            (Err(_), _) => self.set_ended(),
            // The next lock can use the channel after the reader has ended.
            (Ok(()), Some(reader)) => {
                if matches!(tokio::time::timeout(self.session().timeout(), reader).await, Ok(Ok(()))) {
                    self.channel.allow_reuse();
                }
            }
            (Ok(()), None) => {}
        }
        result.map(|()| matches!(before, Phase::Held(_)))
    }

    /// Cancels the consumer, and then returns the lock message. In the other order, the broker could deliver the
    /// message to the same consumer again. The broker does not confirm a returned message, but only the request after
    /// it.
    async fn unsubscribe(&self, lock: Option<ReceivedLock>) -> lapin::Result<()> {
        let cancelling = self.channel.basic_cancel(self.tag.clone(), BasicCancelOptions::default());
        let returning = async {
            match lock {
                Some(lock) => self.return_message(lock.delivery_tag).await,
                None => Ok(()),
            }
        };
        let confirming = self.channel.basic_qos(1, BasicQosOptions::default());
        let (cancelled, returned, confirmed) = join3(cancelling, returning, confirming).await;
        cancelled.and(returned).and(confirmed)
    }

    /// Handles deliveries until the consumer or the session ends.
    async fn handle_deliveries(self: Arc<Self>, consumer: Consumer, may_have_second_message: bool) {
        let end = tokio::select! {
            end = self.read(consumer, may_have_second_message) => end,
            () = self.session().wait_for_end() => Ok(()),
        };
        self.handle_end(end.err());
    }

    async fn read(&self, mut consumer: Consumer, mut may_have_second_message: bool) -> lapin::Result<()> {
        let mut timeout = self.recheck;
        loop {
            timeout = tokio::select! {
                delivery = consumer.next() => match delivery {
                    Some(delivery) => self.handle_delivery(&delivery?, &mut may_have_second_message).await?,
                    None => return Ok(()),
                },
                () = sleep(timeout) => {
                    self.handle_timeout().await;
                    self.recheck
                }
            };
        }
    }

    /// Handles one message. Returns how long to wait for the next one.
    async fn handle_delivery(
        &self,
        delivery: &Delivery,
        may_have_second_message: &mut bool,
    ) -> lapin::Result<Duration> {
        let message = layout::parse(delivery);
        let Message::Lock(token) = message else {
            return self.remove_other_message(delivery, message, may_have_second_message).await;
        };
        let delivery_tag = delivery.delivery_tag;
        // Another client may have published its first lock message after this client had checked the queue.
        let is_young = Duration::from_micros(wall_micros().saturating_sub(token.get())) < FIRST_USE_TIME;
        if (std::mem::take(may_have_second_message) || is_young) && !self.is_only_message().await? {
            self.replace_all_messages(delivery_tag).await?;
            return Ok(self.recheck);
        }
        let lock = ReceivedLock { delivery_tag, token, received_at: self.session().clock().now() };
        if self.change_phase(|phase| (phase == Phase::Waiting).then_some(Phase::Offered(lock))) {
            return Ok(ACCEPT_TIMEOUT);
        }
        self.return_message(delivery_tag).await.map(|()| self.recheck)
    }

    /// Returns whether neither the queue nor another consumer has a message. Waits for a release that is not complete
    /// yet.
    async fn is_only_message(&self) -> lapin::Result<bool> {
        let deadline = Instant::now() + RELEASE_TIME;
        loop {
            let state = declare(&self.channel, &self.queue, true).await?;
            if state.ready > 0 || state.consumers <= 1 || Instant::now() >= deadline {
                return Ok(state.ready == 0 && state.consumers <= 1);
            }
            sleep(RELEASE_TIME / 25).await;
        }
    }

    /// Replaces several lock messages by one with a higher fencing token. This consumer stays active, so it receives
    /// the new message after it has removed the old one.
    async fn replace_all_messages(&self, delivery_tag: u64) -> lapin::Result<()> {
        tracing::debug!(target: "tasklock", backend = "rabbitmq", queue = %self.queue, "the queue of a lock has several messages: replacing them by one");
        self.channel.queue_purge(self.queue.clone(), QueuePurgeOptions::default()).await?;
        if self.publish_lock().await {
            self.channel.basic_ack(delivery_tag, BasicAckOptions::default()).await
        } else {
            self.return_message(delivery_tag).await
        }
    }

    /// Removes a message that is not a lock message. If it was the only message, the lock message is missing, and this
    /// method publishes a new one.
    async fn remove_other_message(
        &self,
        delivery: &Delivery,
        message: Message,
        may_have_second_message: &mut bool,
    ) -> lapin::Result<Duration> {
        if message == Message::Foreign {
            tracing::warn!(target: "tasklock", backend = "rabbitmq", queue = %self.queue, "removed a message of another program from the queue of a lock");
        }
        self.channel.basic_ack(delivery.delivery_tag, BasicAckOptions::default()).await?;
        if self.is_only_message().await? {
            tracing::warn!(target: "tasklock", backend = "rabbitmq", queue = %self.queue, "the lock message is missing: publishing a new one");
            *may_have_second_message = self.publish_lock().await;
        }
        Ok(self.recheck)
    }

    /// Publishes a lock message. Returns whether the broker has stored it.
    async fn publish_lock(&self) -> bool {
        let published = self.channel.publish(&self.queue, layout::lock_message(wall_micros())).await;
        if let Err(error) = &published {
            tracing::warn!(target: "tasklock", backend = "rabbitmq", queue = %self.queue, "cannot publish a new lock message: {error}");
        }
        published.is_ok()
    }

    /// Handles a time without deliveries. Returns a lock that no task has accepted, or checks that the queue still has
    /// a lock message.
    async fn handle_timeout(&self) {
        let mut unaccepted = None;
        self.change_phase(|phase| match phase {
            Phase::Offered(lock) => {
                unaccepted = Some(lock);
                Some(Phase::Ending)
            }
            _ => None,
        });
        if unaccepted.is_some() {
            let _ = self.session().wait_for_reply("returning a lock", self.unsubscribe(unaccepted)).await;
            self.set_ended();
        } else if *self.phase.borrow() == Phase::Waiting
            && let Err(error) = self.publish_question().await
        {
            tracing::warn!(target: "tasklock", backend = "rabbitmq", queue = %self.queue, "cannot check that the lock exists: {error}");
        }
    }

    /// Publishes a question if no message is ready. If the lock message is missing, the active consumer receives the
    /// question.
    async fn publish_question(&self) -> StepResult<()> {
        let declaring = declare(&self.channel, &self.queue, true);
        let state = self.session().wait_for_reply("checking a queue", declaring).await?;
        if state.ready == 0 { self.channel.publish(&self.queue, layout::question()).await } else { Ok(()) }
    }

    /// Puts a message back into the queue.
    async fn return_message(&self, delivery_tag: u64) -> lapin::Result<()> {
        self.channel.basic_nack(delivery_tag, BasicNackOptions { requeue: true, multiple: false }).await
    }

    /// Ends the subscription after its consumer has ended. If the lock was not released before, it is lost.
    fn handle_end(&self, error: Option<lapin::Error>) {
        let is_lost = self.held_lock().is_some();
        self.set_ended();
        if !is_lost {
            return;
        }
        match error {
            Some(error) if is_consumer_timeout(&error) => tracing::warn!(
                target: "tasklock", backend = "rabbitmq", queue = %self.queue,
                "the broker took the lock from its holder: it was held for longer than the broker's consumer_timeout. \
                 Set a longer consumer_timeout, or a shorter `max_hold`. The broker's message: {error}"
            ),
            Some(error) => tracing::warn!(
                target: "tasklock", backend = "rabbitmq", queue = %self.queue, "the lock was lost with its channel: {error}"
            ),
            None => tracing::warn!(
                target: "tasklock", backend = "rabbitmq", queue = %self.queue,
                "the lock was lost: its queue was removed, or the connection ended"
            ),
        }
        let _ = self.events.send(Event::Lost(self.lease_id, LossReason::SessionClosed));
    }

    fn reader(&self) -> MutexGuard<'_, Option<JoinHandle<()>>> {
        self.reader.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_ended(&self) {
        self.change_phase(|phase| (phase != Phase::Ended).then_some(Phase::Ended));
    }

    /// Changes the phase if `next` returns another one. Returns whether it did.
    fn change_phase(&self, next: impl FnOnce(Phase) -> Option<Phase>) -> bool {
        self.phase.send_if_modified(|phase| match next(*phase) {
            Some(next) => {
                *phase = next;
                true
            }
            None => false,
        })
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("queue", &self.queue)
            .field("phase", &*self.phase.borrow())
            .finish_non_exhaustive()
    }
}
