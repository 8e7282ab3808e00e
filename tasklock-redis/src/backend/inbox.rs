//! The waiters of this process, and the notifications for them.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use hashbrown::{HashMap, hash_map};
use tasklock_core::{
    __private::lock,
    FencingToken,
    backend::{Clock, Grant, LeaseId, Losses, Mono, Request, StepResult, WaitReply},
};
use tokio::sync::Notify;

use crate::layout::{keys::OwnerKey, members::lease_id_of, slot::Slot};

/// The waiters of one client, by lease ID. A waiter is registered from before its first request until its release, so
/// every notification finds its waiter.
#[derive(Debug)]
pub(crate) struct Inbox {
    clock: Clock,
    waiters: Mutex<HashMap<LeaseId, Recipient>>,
    /// Revoked leases of this client.
    pub(crate) losses: Losses,
}

#[derive(Debug, Default)]
struct Recipient {
    /// In a cluster, the slot of the lock.
    slot: Option<Slot>,
    /// Grants up to and including this token are outdated. The token belonged to another lease, or to a revoked lease
    /// of this waiter.
    outdated_token: u64,
    /// The token of a provisional grant that the waiter has not taken yet.
    grant: Option<u64>,
    /// When to poll, even without a notification.
    poll_at: Option<Mono>,
    /// Wakes the waiter. Allocated on the first wait, because most acquisitions never wait.
    signal: Option<Arc<Notify>>,
}

/// A grant or queue position whose lease ID has no local waiter. This client must release it, unless core is already
/// doing so.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Unwanted {
    pub(crate) owner: OwnerKey,
    pub(crate) lease_id: LeaseId,
}

impl Inbox {
    pub(crate) fn new(clock: Clock) -> Self {
        Inbox { clock, waiters: Mutex::default(), losses: Losses::default() }
    }

    /// Adds a waiter before a request that may enter the queue. Returns whether the waiter was known.
    pub(crate) fn add_waiter(&self, lease_id: LeaseId, slot: Option<Slot>) -> bool {
        match self.waiters().entry(lease_id) {
            hash_map::Entry::Occupied(_) => true,
            hash_map::Entry::Vacant(vacant) => {
                vacant.insert(Recipient { slot, ..Recipient::default() });
                false
            }
        }
    }

    /// Notes the answer to a request: another lease has the lock, with this token.
    pub(crate) fn note_busy(&self, lease_id: LeaseId, token: u64) {
        if let Some(waiter) = self.waiters().get_mut(&lease_id) {
            waiter.outdated_token = waiter.outdated_token.max(token);
            waiter.grant = waiter.grant.filter(|granted| *granted > token);
        }
    }

    /// Notes that a request acquired the lock with this token.
    ///
    /// A waiter that was never in the queue gets no notification, and is removed. A waiter that may have been in the
    /// queue stays. Otherwise a late notification would count as unwanted, and end the lease. A waiter that stays is
    /// also set to poll at once: if the caller misses this grant and calls `wait`, it gets `Retry`, and asks the store
    /// again.
    pub(crate) fn note_granted(&self, lease_id: LeaseId, may_have_queued: bool, token: u64) {
        let mut waiters = self.waiters();
        if !may_have_queued {
            waiters.remove(&lease_id);
        } else if let Some(waiter) = waiters.get_mut(&lease_id) {
            waiter.grant = None;
            waiter.outdated_token = waiter.outdated_token.max(token.saturating_sub(1));
            waiter.schedule_poll(self.clock.now());
        }
    }

    /// Makes the waiters in these slots poll, because they may have missed a notification.
    pub(crate) fn poll_now(&self, slots: impl Fn(Slot) -> bool) {
        let now = self.clock.now();
        for waiter in self.waiters().values_mut().filter(|waiter| waiter.slot.is_some_and(&slots)) {
            waiter.schedule_poll(now);
        }
    }

    pub(crate) fn forget(&self, lease_id: LeaseId) {
        self.waiters().remove(&lease_id);
    }

    /// Handles a notification of the store. Returns a grant or queue position that has no local waiter.
    pub(crate) fn deliver(&self, message: &str) -> Option<Unwanted> {
        let (kind, rest) = message.split_once(' ')?;
        let (member, rest) = rest.split_once(' ')?;
        let lease_id = lease_id_of(member)?;
        let number = rest.split(' ').next().and_then(|number| number.parse().ok());
        let unwanted = |owner_key| Some(Unwanted { owner: OwnerKey::pushed(owner_key)?, lease_id });
        match kind {
            "granted" => {
                let is_waiting = self.note_provisional(lease_id, number?);
                // Skip the grant time and the ttl between the token and the key. Both are unused, but stay in the
                // message, because clients find the key by its position.
                if is_waiting { None } else { unwanted(rest.splitn(4, ' ').nth(3)?) }
            }
            // The server pings a waiter that blocks others. The waiter replies by polling.
            "still" => {
                let is_waiting = self.poll_in(lease_id, Duration::ZERO);
                if is_waiting { None } else { unwanted(rest) }
            }
            "next" => {
                self.poll_in(lease_id, Duration::from_millis(number?));
                None
            }
            "revoked" => {
                self.note_revocation(lease_id, number?);
                None
            }
            _ => None,
        }
    }

    /// Passes a provisional grant to its waiter, unless the token is outdated. Returns whether the waiter is
    /// registered.
    fn note_provisional(&self, lease_id: LeaseId, token: u64) -> bool {
        let mut waiters = self.waiters();
        let Some(waiter) = waiters.get_mut(&lease_id) else { return false };
        if token > waiter.outdated_token {
            waiter.grant = Some(token);
            waiter.wake();
        }
        true
    }

    /// Makes the waiter poll after `pause`. Returns whether the waiter is registered.
    fn poll_in(&self, lease_id: LeaseId, pause: Duration) -> bool {
        let mut waiters = self.waiters();
        let Some(waiter) = waiters.get_mut(&lease_id) else { return false };
        waiter.schedule_poll(self.clock.now().after(pause));
        true
    }

    fn note_revocation(&self, lease_id: LeaseId, token: u64) {
        let mut waiters = self.waiters();
        match waiters.get_mut(&lease_id) {
            // Ignore a duplicate: each node of a cluster forwards the message.
            Some(waiter) if token <= waiter.outdated_token => {}
            // The waiter has not yet taken the grant. It has lost nothing, and continues to wait.
            Some(waiter) if waiter.grant.is_some() => {
                waiter.grant = None;
                waiter.outdated_token = token;
                waiter.schedule_poll(self.clock.now());
            }
            _ => {
                waiters.remove(&lease_id);
                drop(waiters);
                self.losses.report(vec![lease_id]);
            }
        }
    }

    /// Waits for a notification for this request, or until it is time to poll.
    pub(crate) async fn wait(&self, request: &Request) -> StepResult<WaitReply> {
        loop {
            let (signal, poll_at) = {
                let mut waiters = self.waiters();
                let Some(waiter) = waiters.get_mut(&request.lease_id) else { return Ok(WaitReply::Retry) };
                if let Some(reply) = waiter.take_reply(request, self.clock.now()) {
                    return Ok(reply);
                }
                (waiter.signal.get_or_insert_default().clone(), waiter.poll_at.unwrap_or(Mono::NEVER))
            };
            tokio::select! {
                () = signal.notified() => {}
                () = self.clock.sleep_until(poll_at) => {}
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiters().len()
    }

    fn waiters(&self) -> MutexGuard<'_, HashMap<LeaseId, Recipient>> {
        lock(&self.waiters)
    }
}

impl Recipient {
    fn schedule_poll(&mut self, at: Mono) {
        self.poll_at = Some(at);
        self.wake();
    }

    fn wake(&self) {
        if let Some(signal) = &self.signal {
            signal.notify_one();
        }
    }

    /// Returns the grant, or `Retry` if the waiter must poll now.
    fn take_reply(&mut self, request: &Request, now: Mono) -> Option<WaitReply> {
        if let Some(token) = self.grant.take() {
            self.poll_at = None;
            return Some(WaitReply::Granted(Grant::notified(Some(FencingToken::new(token)), request)));
        }
        if self.poll_at.is_some_and(|poll_at| poll_at <= now) {
            self.poll_at = None;
            return Some(WaitReply::Retry);
        }
        None
    }
}

#[cfg(test)]
mod tests;

/// Delivers the text to an inbox in which the lease ID 1 waits.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    let inbox = Inbox::new(Clock::current());
    inbox.waiters().insert(LeaseId::from_u128(1), Recipient::default());
    inbox.deliver(text);
}
