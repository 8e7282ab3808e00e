//! The backend of the client whose request is late.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use tasklock::{
    backend::{AcquireReply, AsyncLock, Event, Request, StepResult, WaitReply},
    testing::AnyLock,
};

/// Without notifications, a waiter would find its turn only after seconds.
const POLL: Duration = Duration::from_millis(100);

/// Whether the store's notifications reach the locker: grants to its waiters, and the loss of a broken lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Notifications {
    Delivered,
    Withheld,
}

pub(super) struct Client {
    pub(super) backend: AnyLock,
    pub(super) notifications: Notifications,
    /// Set when an attempt finds its lock held.
    pub(super) was_busy: Arc<AtomicBool>,
}

impl AsyncLock for Client {
    crate::forward!(backend: capabilities, extensions, renew, release, inspect, ping);

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        let mut reply = self.backend.try_acquire(request).await?;
        if let AcquireReply::Busy(busy) = &mut reply {
            self.was_busy.store(true, SeqCst);
            if self.notifications == Notifications::Withheld {
                busy.retry_in = Some(POLL);
            }
        }
        Ok(reply)
    }

    async fn wait(&self, request: &Request) -> StepResult<WaitReply> {
        match self.notifications {
            Notifications::Delivered => self.backend.wait(request).await,
            Notifications::Withheld => pending().await,
        }
    }

    async fn event(&self) -> Event {
        match self.notifications {
            Notifications::Delivered => self.backend.event().await,
            Notifications::Withheld => pending().await,
        }
    }
}
