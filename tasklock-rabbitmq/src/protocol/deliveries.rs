//! The task of a subscription that handles its deliveries, and keeps one valid lock message in the queue.

use std::{mem::take, sync::Arc, time::Duration};

use futures_util::StreamExt;
use lapin::{
    Consumer,
    message::Delivery,
    options::{BasicAckOptions, QueuePurgeOptions},
};
use tasklock_core::{
    LossReason,
    backend::{Event, StepResult, wall_micros},
};
use tokio::time::{Instant, sleep};

use super::{Phase, RELEASE_TIME, ReceivedLock, Subscription, queue::declare};
use crate::{
    error::is_consumer_timeout,
    layout::{self, Message},
};

/// The time in which a task must accept a delivered lock. After it, the client returns the lock.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(3);

/// A lock message younger than this may have a duplicate, because two clients used the key for the first time at once.
const FIRST_USE_WINDOW: Duration = Duration::from_secs(60);

/// The longest time for which a holder keeps one delivery. A shorter `recheck` takes precedence. The shortest consumer
/// timeout that RabbitMQ supports is twice this time.
const MAX_UNACKED_TIME: Duration = Duration::from_secs(30);

/// After this many deliveries, the lock message is replaced. The broker keeps the log of a queue from its oldest
/// message on.
const REPLACE_AFTER_DELIVERIES: u64 = 128;

/// What the task remembers between deliveries.
struct DeliveryHistory {
    may_have_second_message: bool,
    /// The highest fencing token of a delivery.
    token: u64,
    /// When the lock message arrived last.
    delivered_at: Instant,
}

impl DeliveryHistory {
    /// Returns the base for a new lock message when the tokens of earlier messages are not all known. The base is the
    /// current time, or the highest token seen plus one if that is higher.
    fn next_base_from_clock(&self) -> u64 {
        wall_micros().max(self.token.saturating_add(1))
    }
}

impl Subscription {
    /// Handles deliveries until the consumer or the session ends.
    pub(super) async fn handle_deliveries(self: Arc<Self>, consumer: Consumer, may_have_second_message: bool) {
        let history = DeliveryHistory { may_have_second_message, token: 0, delivered_at: Instant::now() };
        let end = tokio::select! {
            end = self.delivery_loop(consumer, history) => end,
            () = self.session().wait_for_end() => Ok(()),
        };
        self.handle_end(end.err());
    }

    async fn delivery_loop(&self, mut consumer: Consumer, mut history: DeliveryHistory) -> lapin::Result<()> {
        let mut timeout = self.recheck;
        loop {
            timeout = tokio::select! {
                delivery = consumer.next() => match delivery {
                    Some(delivery) => self.handle_delivery(&delivery?, &mut history).await?,
                    None => return Ok(()),
                },
                () = sleep(timeout) => match self.held_lock() {
                    Some(_) => self.refresh_delivery(&history).await?,
                    None => self.handle_timeout(&history).await,
                },
            };
        }
    }

    /// Handles one message. Returns how long to wait for the next one.
    async fn handle_delivery(&self, delivery: &Delivery, history: &mut DeliveryHistory) -> lapin::Result<Duration> {
        let message = layout::parse(delivery);
        let Message::Lock { token, deliveries } = message else {
            return self.remove_other_message(delivery, message, history).await;
        };
        let delivery_tag = delivery.delivery_tag;
        let is_held = self.held_lock().is_some();
        let has_fallen = token.get() <= history.token && token.get() > 0;
        (history.token, history.delivered_at) = (history.token.max(token.get()), Instant::now());
        // Another client may have published its first lock message after this client had checked the queue.
        let is_young = Duration::from_micros(wall_micros().saturating_sub(token.get())) < FIRST_USE_WINDOW;
        let is_suspect = !is_held && (take(&mut history.may_have_second_message) || is_young);
        if has_fallen || is_suspect && !self.is_only_message().await? {
            tracing::debug!(
                target: "tasklock", backend = "rabbitmq", queue = %self.queue,
                "the queue of a lock has several messages: replacing them with one"
            );
            if self.replace_all_messages(delivery_tag, history.next_base_from_clock()).await? {
                return Ok(self.recheck);
            }
        } else if deliveries >= REPLACE_AFTER_DELIVERIES
            && self.session().may_publish()
            // The new message continues the token sequence. So it does not depend on a clock, and `is_young` does not
            // mistake it for a first use.
            && self.replace_all_messages(delivery_tag, history.token.saturating_add(1)).await?
        {
            return Ok(self.recheck);
        }
        *self.delivery() = Some(delivery_tag);
        let lock = ReceivedLock { token, received_at: self.session().clock().now() };
        if self.change_phase(|phase| (phase == Phase::Waiting).then_some(Phase::Offered(lock))) {
            return Ok(ACCEPT_TIMEOUT.min(self.recheck));
        }
        if !self.is_open() {
            self.return_message().await?;
        }
        Ok(self.recheck.min(MAX_UNACKED_TIME))
    }

    /// Returns the lock message to the queue before the broker's consumer timeout expires. This consumer remains the
    /// only active one, so the broker redelivers the message to it, which restarts the timeout. The result is how long
    /// to wait for the next delivery.
    async fn refresh_delivery(&self, history: &DeliveryHistory) -> lapin::Result<Duration> {
        let longest = self.recheck.min(MAX_UNACKED_TIME);
        match longest.saturating_sub(history.delivered_at.elapsed()) {
            Duration::ZERO => self.return_message().await.map(|()| longest),
            left => Ok(left),
        }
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

    /// Replaces this delivery and all ready messages by one lock message. Returns whether it did; otherwise the
    /// delivery stays.
    ///
    /// This consumer stays active, so it receives the new message after it has removed the old one. If the process dies
    /// in between, the old message comes first, and the next replacement removes the new one.
    async fn replace_all_messages(&self, delivery_tag: u64, base: u64) -> lapin::Result<bool> {
        let _replacing = self.replacing.lock().await;
        if !self.is_open() {
            return Ok(false);
        }
        self.channel.queue_purge(self.queue.clone(), QueuePurgeOptions::default()).await?;
        let is_published = self.publish_lock(base).await;
        if is_published {
            self.channel.basic_ack(delivery_tag, BasicAckOptions::default()).await?;
        }
        if !self.is_open() {
            // A release has waited for this step, and may have timed out.
            self.cancel().await?;
        }
        Ok(is_published)
    }

    /// Removes a message that is not a lock message. If it was the only message, the lock message is missing, and this
    /// method publishes a new one.
    async fn remove_other_message(
        &self,
        delivery: &Delivery,
        message: Message,
        history: &mut DeliveryHistory,
    ) -> lapin::Result<Duration> {
        if message == Message::Foreign {
            tracing::warn!(
                target: "tasklock", backend = "rabbitmq", queue = %self.queue,
                "removed another program's message from the queue of a lock"
            );
        }
        self.channel.basic_ack(delivery.delivery_tag, BasicAckOptions::default()).await?;
        if self.is_only_message().await? {
            tracing::warn!(
                target: "tasklock", backend = "rabbitmq", queue = %self.queue,
                "the lock message is missing: publishing a new one"
            );
            history.may_have_second_message = self.publish_lock(history.next_base_from_clock()).await;
        }
        Ok(self.recheck)
    }

    /// Publishes a lock message. Returns whether the broker has stored it.
    async fn publish_lock(&self, base: u64) -> bool {
        let published = self.session().publish_on_spare_channel(&self.queue, layout::lock_message(base)).await;
        if let Err(error) = &published {
            tracing::warn!(target: "tasklock", backend = "rabbitmq", queue = %self.queue, "cannot publish a new lock message: {error}");
        }
        published.is_ok()
    }

    /// Handles a timeout while waiting for a delivery. Releases a lock that no task has accepted, or checks that the
    /// queue still has a lock message. Returns how long to wait for the next delivery.
    async fn handle_timeout(&self, history: &DeliveryHistory) -> Duration {
        let to_accept = ACCEPT_TIMEOUT.saturating_sub(history.delivered_at.elapsed());
        if !to_accept.is_zero() && matches!(*self.phase.borrow(), Phase::Offered(_)) {
            return to_accept.min(self.recheck);
        }
        if self.change_phase(|phase| matches!(phase, Phase::Offered(_)).then_some(Phase::Ending)) {
            let _ = self.session().wait_for_reply("returning a lock", self.unsubscribe()).await;
            self.set_ended();
        } else if self.held_lock().is_some() {
            // A task has accepted the lock just now.
            return Duration::ZERO;
        } else if *self.phase.borrow() == Phase::Waiting
            && let Err(error) = self.publish_question().await
        {
            tracing::warn!(target: "tasklock", backend = "rabbitmq", queue = %self.queue, "cannot check that the lock exists: {error}");
        }
        self.recheck
    }

    /// Publishes a question, which is a probe message, if no message is ready. If the lock message is missing, the
    /// active consumer receives the question and publishes a new lock message.
    async fn publish_question(&self) -> StepResult<()> {
        let declaring = declare(&self.channel, &self.queue, true);
        let state = self.session().wait_for_reply("checking a queue", declaring).await?;
        if state.ready == 0 { self.channel.publish(&self.queue, layout::question()).await } else { Ok(()) }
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
                "the broker took the lock from its holder: the broker's consumer_timeout is too short. Set \
                 consumer_timeout to 5 minutes or more, or a shorter `recheck` or `max_hold`. The broker's message: {error}"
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
}
