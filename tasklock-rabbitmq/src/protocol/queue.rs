//! Declares queues, and reads their state from the broker.

use std::sync::Arc;

use lapin::{Channel, options::QueueDeclareOptions, types::ShortString};
use tasklock_core::backend::{BackendError, StepResult};

use crate::{
    connection::{DropAction, LockChannel, Session},
    error::is_not_found,
    layout::{self, LATER_FORMAT_QUEUE},
};

/// The state of a queue a moment ago.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueState {
    /// The number of messages that no consumer has.
    pub(super) ready: u32,
    /// The number of consumers that are active or still have a message. Waiting consumers do not count.
    pub(super) consumers: u32,
}

pub(super) async fn declare(channel: &Channel, queue: &ShortString, passive: bool) -> lapin::Result<QueueState> {
    let options = QueueDeclareOptions { passive, durable: true, ..QueueDeclareOptions::default() };
    let queue = channel.queue_declare(queue.clone(), options, layout::arguments()).await?;
    Ok(QueueState { ready: queue.message_count(), consumers: queue.consumer_count() })
}

/// Returns whether the lock of this queue seems to be held, or `None` if there is no such queue. The channel must have
/// no consumer.
pub(crate) async fn is_held(channel: &LockChannel, queue: &ShortString) -> StepResult<Option<bool>> {
    let request = channel.session().wait_for_reply("checking a queue", async {
        match declare(channel, queue, true).await {
            Ok(state) => Ok(Some(state.consumers > 0)),
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(error),
        }
    });
    let is_held = request.await?;
    if is_held.is_some() {
        channel.set_done(DropAction::Reuse);
    }
    Ok(is_held)
}

/// Fails if the virtual host has the marker of a later format. That format uses other queues, so clients of the two
/// formats could hold the same lock.
pub(crate) async fn refuse_later_format(session: &Arc<Session>) -> StepResult<()> {
    let marker = async { is_held(&session.channel().await?, &LATER_FORMAT_QUEUE.into()).await };
    match marker.await {
        Ok(None) => Ok(()),
        Ok(Some(_)) => Err(BackendError::later_format(format!(
            "rabbitmq: the queue `{LATER_FORMAT_QUEUE}` marks a newer format, and this program supports only format 1: upgrade tasklock in this \
             program, and do not remove the marker"
        ))),
        // No request for a lock was sent, so the outcome of the caller's step is known.
        Err(error) if error.is_retryable() => Err(BackendError::transient(error.to_string()).with_source(error)),
        // The user may be limited to the queues of one prefix.
        Err(error) => {
            tracing::warn!(target: "tasklock", backend = "rabbitmq", "cannot check the format of the store: {error}");
            Ok(())
        }
    }
}
