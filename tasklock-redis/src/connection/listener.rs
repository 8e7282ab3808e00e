//! Receives the notifications of a server.

use std::{
    collections::HashSet,
    fmt,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
};

use redis::{PushInfo, PushKind, Value};
use tasklock_core::__private::lock;
use tokio::sync::Notify;

use crate::connection::endpoint::OnPush;
use crate::layout::{members::slot_of_inbox, slot::Slot};

/// Receives the notifications of a server, in the task that reads the connection. Another task would have to wake up
/// first, which delays each grant.
#[derive(Clone)]
pub(crate) struct OnMessage(pub(crate) Arc<dyn Fn(Notification<'_>) + Send + Sync>);

/// A notification of a server.
#[derive(Debug)]
pub(crate) enum Notification<'a> {
    Message(&'a str),
    /// The subscription to this slot has ended.
    Unsubscribed(Slot),
    /// A message about this slot has arrived, but `CLUSTER MYID` failed in the sending script or on this connection.
    /// The connected node may be a replica that only forwards the message, so the waiters poll instead of trusting it.
    UnknownSender(Slot),
}

/// The slots that this client is subscribed to at a server. Only the task that reads the connection changes them, in
/// the order of the messages.
#[derive(Debug, Default)]
pub(crate) struct SubscribedSlots(Mutex<HashSet<Slot>>);

impl fmt::Debug for OnMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OnMessage")
    }
}

impl SubscribedSlots {
    pub(crate) fn has(&self, slot: Slot) -> bool {
        self.slots().contains(&slot)
    }

    fn slots(&self) -> MutexGuard<'_, HashSet<Slot>> {
        lock(&self.0)
    }
}

/// Returns the handler for push messages. `node` is the ID of the cluster node, or `None` outside a cluster or if
/// `CLUSTER MYID` failed.
pub(crate) fn listener(
    on_message: OnMessage,
    broken: Arc<Notify>,
    bound: Arc<SubscribedSlots>,
    left: Arc<AtomicBool>,
    node: Option<String>,
) -> OnPush {
    Arc::new(move |push: PushInfo| {
        if left.load(Ordering::Acquire) {
            return;
        }
        let slot = |channel: &[u8]| slot_of_inbox(&String::from_utf8_lossy(channel));
        match (push.kind, push.data.as_slice()) {
            (PushKind::Message, [_, Value::BulkString(message)]) => {
                (on_message.0)(Notification::Message(&String::from_utf8_lossy(message)));
            }
            (PushKind::SMessage, [Value::BulkString(channel), Value::BulkString(message)]) => {
                let message = String::from_utf8_lossy(message);
                match (message.split_once(' '), slot(channel)) {
                    (Some((by, message)), _) if node.as_deref() == Some(by) => {
                        (on_message.0)(Notification::Message(message))
                    }
                    (Some((by, _)), Some(slot)) if by == "?" || node.is_none() => {
                        (on_message.0)(Notification::UnknownSender(slot))
                    }
                    // A replica forwards the message of its master. The master did not find this client subscribed, and
                    // has granted the lock to another waiter.
                    (_, Some(slot)) => (on_message.0)(Notification::Unsubscribed(slot)),
                    _ => {}
                }
            }
            (PushKind::SSubscribe, [Value::BulkString(channel), ..]) => {
                bound.slots().extend(slot(channel));
            }
            (PushKind::SUnsubscribe, [Value::BulkString(channel), ..]) => {
                if let Some(slot) = slot(channel) {
                    bound.slots().remove(&slot);
                    (on_message.0)(Notification::Unsubscribed(slot));
                }
            }
            (PushKind::Disconnection | PushKind::Unsubscribe, _) => broken.notify_one(),
            _ => {}
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A hanging call keeps both connections open. A former master that continues late may announce a grant that
    /// another server has given away.
    #[test]
    fn messages_of_an_old_session_are_ignored() {
        let messages = Arc::new(Mutex::new(0));
        let left = Arc::new(AtomicBool::new(false));
        let count = messages.clone();
        let on_message = OnMessage(Arc::new(move |_: Notification<'_>| *count.lock().unwrap() += 1));
        let hear = listener(on_message, Arc::default(), Arc::default(), left.clone(), None);
        let text = |text: &str| Value::BulkString(text.into());
        let push = || PushInfo { kind: PushKind::Message, data: vec![text("inbox"), text("granted")] };
        hear(push());
        left.store(true, Ordering::Release);
        hear(push());
        assert_eq!(*messages.lock().unwrap(), 1);
    }
}
