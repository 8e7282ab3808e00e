//! [`Inbox`]: the notifications for the waiters of this client.

use std::{
    collections::HashMap,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tasklock_core::{
    __private::lock,
    FencingToken, LossReason,
    backend::{Clock, Event, Grant, LeaseId, Mono, Request, WaitReply},
};
use tokio::sync::{mpsc::UnboundedSender, watch};

use crate::protocol::statement::lease_id_of;

/// The server grants a lock to a waiter for this time. A renewal confirms the grant.
const PROVISIONAL_GRANT_TTL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Default)]
enum Notification {
    #[default]
    None,
    Granted(FencingToken),
    /// Call `acquire` at this time.
    Retry(Mono),
}

#[derive(Default)]
struct Recipient {
    news: watch::Sender<Notification>,
    stuck_since: Option<Mono>,
    /// When the retry delay that the server returned ends. Set only while this waiter polls faster than that, to notice
    /// a commit.
    regular_poll: Option<Mono>,
}

pub(crate) struct Inbox {
    /// Identifies this client's notification channel, and the advisory lock that shows the server that the client is
    /// alive. A negative number tells the server that this client confirms each grant before it starts the task.
    pub(super) number: i64,
    is_open: AtomicBool,
    clock: Clock,
    waiters: Mutex<HashMap<LeaseId, Recipient>>,
    events: UnboundedSender<Event>,
}

impl Inbox {
    pub(crate) fn new(clock: Clock, events: UnboundedSender<Event>) -> Self {
        let number = LeaseId::fresh().as_u128() as i64 | i64::MIN;
        Inbox { number, is_open: AtomicBool::new(false), clock, waiters: Mutex::default(), events }
    }

    /// Returns the number for a new waiter, or `None` if it has to poll.
    pub(crate) fn address(&self) -> Option<i64> {
        self.is_open.load(Ordering::Acquire).then_some(self.number)
    }

    pub(super) fn open(&self) {
        self.is_open.store(true, Ordering::Release);
        // Make all waiters try again: they may have missed a notification, or may still be polling.
        let _ = self.events.send(Event::Recheck);
    }

    /// Makes all waiters poll, because the server would treat them as dead without the listener's connection.
    pub(super) fn close(&self) {
        self.is_open.store(false, Ordering::Release);
        let retry = Notification::Retry(self.clock.now());
        self.waiters().values().for_each(|waiter| _ = waiter.news.send_replace(retry));
    }

    /// Call this before each attempt of a waiter, so that no notification is missed.
    pub(crate) fn expect(&self, lease_id: LeaseId) {
        self.waiters().entry(lease_id).or_default().news.send_replace(Notification::None);
    }

    /// Notes that a transaction keeps this waiter from its permit, and returns the time since the first such note.
    pub(crate) fn stuck_for(&self, lease_id: LeaseId) -> Duration {
        let now = self.clock.now();
        let since = self.waiters().get_mut(&lease_id).map(|waiter| *waiter.stuck_since.get_or_insert(now));
        now.since(since.unwrap_or(now))
    }

    /// Records that this waiter polls early, to notice the commit of a transaction that blocks its permit. Polls before
    /// `regular` do not count towards `max_attempts`.
    pub(crate) fn note_regular_poll_time(&self, lease_id: LeaseId, regular: Mono) {
        if let Some(waiter) = self.waiters().get_mut(&lease_id) {
            waiter.regular_poll.get_or_insert(regular);
        }
    }

    /// Notes a poll of this waiter, and returns whether it [precedes the regular one](Self::note_regular_poll_time).
    pub(crate) fn is_extra_poll(&self, lease_id: LeaseId) -> bool {
        let mut waiters = self.waiters();
        let Some(waiter) = waiters.get_mut(&lease_id) else { return false };
        waiter.regular_poll.take_if(|regular| *regular <= self.clock.now());
        waiter.regular_poll.is_some()
    }

    pub(crate) fn forget(&self, lease_id: LeaseId) {
        self.waiters().remove(&lease_id);
    }

    /// Waits for the lock, or until this waiter has to call `acquire` again.
    pub(crate) async fn notified(&self, request: &Request) -> WaitReply {
        let Some(mut news) = self.waiters().get(&request.lease_id).map(|waiter| waiter.news.subscribe()) else {
            return WaitReply::Retry;
        };
        loop {
            let latest = *news.borrow_and_update();
            let changed = match latest {
                Notification::None => news.changed().await,
                Notification::Granted(token) => return WaitReply::Granted(Grant::notified(Some(token), request)),
                Notification::Retry(at) if at > self.clock.now() => tokio::select! {
                    changed = news.changed() => changed,
                    () = self.clock.sleep_until(at) => return WaitReply::Retry,
                },
                Notification::Retry(_) => return WaitReply::Retry,
            };
            if changed.is_err() {
                return WaitReply::Retry;
            }
        }
    }

    pub(super) fn deliver(&self, text: &str) {
        let mut words = text.split(' ');
        let (Some(kind), Some(lease_id)) = (words.next(), words.next().and_then(lease_id_of)) else { return };
        if kind == "lost" {
            return drop(self.events.send(Event::Lost(lease_id, LossReason::Revoked)));
        }
        let received = self.clock.now();
        let waiters = self.waiters();
        let Some(waiter) = waiters.get(&lease_id) else { return };
        let news = match (kind, words.next()) {
            ("granted", token) => match token.and_then(|token| token.parse().ok()) {
                Some(token) => Notification::Granted(FencingToken::new(token)),
                None => Notification::Retry(received),
            },
            // Only an open transaction still blocks the grant, so poll now. The replies of `acquire` then set growing
            // poll intervals until the transaction ends.
            ("next", Some("stuck")) => Notification::Retry(received),
            // If the waiter before this one hangs, its grant ends after this time.
            ("next", ..) => Notification::Retry(received.after(PROVISIONAL_GRANT_TTL)),
            _ => return,
        };
        waiter.news.send_replace(news);
    }

    fn waiters(&self) -> MutexGuard<'_, HashMap<LeaseId, Recipient>> {
        lock(&self.waiters)
    }
}

/// Delivers the text to an inbox in which the lease ID 1 waits.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    let inbox = Inbox::new(Clock::current(), tokio::sync::mpsc::unbounded_channel().0);
    inbox.waiters().insert(LeaseId::from_u128(1), Recipient::default());
    inbox.deliver(text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_waiter_behind_a_transaction_polls_at_once() {
        let inbox = Inbox::new(Clock::current(), tokio::sync::mpsc::unbounded_channel().0);
        let lease_id = LeaseId::from_u128(1);
        for (mark, is_due) in [("", false), (" stuck", true)] {
            inbox.expect(lease_id);
            let before = inbox.clock.now();
            inbox.deliver(&format!("next 00000000-0000-0000-0000-000000000001{mark}"));
            let Notification::Retry(at) = *inbox.waiters()[&lease_id].news.borrow() else { panic!("no retry") };
            assert_eq!(at < before.after(PROVISIONAL_GRANT_TTL), is_due);
        }
    }
}
