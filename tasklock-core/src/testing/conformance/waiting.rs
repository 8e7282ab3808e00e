//! Waiters at the store: notifications, order and withdrawals.

use std::pin::pin;

use super::{Suite, TTL, busy, granted, request};
use crate::{
    backend::{AcquireReply, AsyncLock, Claim, Intent, ReleaseReply, WaitReply},
    testing::poll_times,
};

impl<B: AsyncLock, F: AsyncFn() -> B> Suite<F> {
    /// A waiter that has given up does not get the lock.
    pub async fn a_withdrawn_waiter_is_never_granted(&self) {
        let store = self.client().await;
        let key = self.key("withdraw");
        let holder = request(&key, Intent::Try);
        let waiter = request(&key, Intent::Wait);
        let third = request(&key, Intent::Try);
        granted(self.attempt(&store, &holder).await, "a free key");
        busy(self.attempt(&store, &waiter).await, "a held key");
        self.assert_release(&store, &Claim::of(&waiter), ReleaseReply::NotHeld).await;
        self.clean(&store, &holder).await;
        granted(self.attempt(&store, &third).await, "a key whose only waiter has left");
        self.clean(&store, &third).await;
    }

    /// If a release overtakes the attempt with the same lease ID, the store does not grant that attempt.
    pub async fn a_withdrawn_attempt_is_never_granted(&self) {
        let store = self.client().await;
        let key = self.key("late");
        let late = request(&key, Intent::Wait);
        let next = request(&key, Intent::Try);
        let mut claim = Claim::of(&late);
        claim.in_doubt = true;
        self.assert_release(&store, &claim, ReleaseReply::NotHeld).await;
        if let Ok(AcquireReply::Granted(_)) = store.try_acquire(&late).await {
            panic!("a withdrawn lease ID was granted");
        }
        granted(self.attempt(&store, &next).await, "a key nobody has");
        self.clean(&store, &next).await;
    }

    /// A notification reaches the waiter, even if an earlier call of `wait` was dropped.
    pub async fn a_notification_survives_a_dropped_wait(&self) {
        let store = self.client().await;
        let key = self.key("push");
        if !store.capabilities().notifies {
            return;
        }
        let holder = request(&key, Intent::Try);
        let waiter = request(&key, Intent::Wait);
        granted(self.attempt(&store, &holder).await, "a free key");
        busy(self.attempt(&store, &waiter).await, "a held key");
        let early = poll_times(pin!(store.wait(&waiter)), 1).await;
        assert!(!matches!(early, Some(Ok(WaitReply::Granted(_)))), "granted while held");
        self.clean(&store, &holder).await;
        let told = tokio::time::timeout(TTL, store.wait(&waiter)).await;
        assert!(matches!(told, Ok(Ok(_))), "push is declared, and a release told the waiter nothing: {told:?}");
        self.until_granted(&store, &waiter).await;
        busy(self.attempt(&store, &request(&key, Intent::Try)).await, "a key the waiter has");
        self.clean(&store, &waiter).await;
    }

    /// If a waiter gives up after its grant, the next waiter gets the lock.
    pub async fn an_unused_grant_can_be_released(&self) {
        let store = self.client().await;
        let key = self.key("untaken");
        let holder = request(&key, Intent::Try);
        let gone = request(&key, Intent::Wait);
        let next = request(&key, Intent::Wait);
        granted(self.attempt(&store, &holder).await, "a free key");
        busy(self.attempt(&store, &gone).await, "a held key");
        self.clean(&store, &holder).await;
        self.release(&store, &Claim::of(&gone)).await;
        self.until_granted(&store, &next).await;
        self.clean(&store, &next).await;
    }

    /// Waiters are served in order, if the backend declares the capability `fair`.
    pub async fn waiters_are_served_in_order(&self) {
        let store = self.client().await;
        let key = self.key("order");
        if !store.capabilities().fair {
            return;
        }
        let holder = request(&key, Intent::Try);
        granted(self.attempt(&store, &holder).await, "a free key");
        let mut waiters = Vec::new();
        for _ in 0..5 {
            let store = self.client().await;
            let request = request(&key, Intent::Wait);
            busy(self.attempt(&store, &request).await, "a held key");
            waiters.push((store, request));
        }
        self.clean(&store, &holder).await;
        for (store, request) in &mut waiters {
            request.intent = Intent::Poll { attempt: 1 };
            // If leases are tied to a connection, the grant may still be in flight, so wait for it. Such a grant never
            // expires, so if the wrong waiter got it, this wait lasts until the case times out.
            if store.capabilities().by_session {
                self.until_granted(store, request).await;
            }
            granted(self.attempt(store, request).await, "a key to the waiter that came first");
            busy(self.attempt(store, &self::request(&key, Intent::Try)).await, "a key others wait for");
            self.clean(store, request).await;
        }
    }
}
