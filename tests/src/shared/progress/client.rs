//! [`WithoutFallback`]: the waiter's backend.

use std::time::Duration;

use tasklock::{
    backend::{AcquireReply, AsyncLock, Intent, Request, StepResult},
    keys::Key,
    testing::AnyLock,
};
use tokio::sync::watch;

use crate::shared::LONG;

/// How far the waiter has got.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Attempts {
    /// The waiter has found one of its keys held.
    pub(super) has_begun: bool,
    /// The polls and tries that have found the watched key held.
    pub(super) refused: u32,
    /// Only the backend can wake the waiter now.
    pub(super) is_asleep: bool,
}

/// Postpones the slow polls of a store that notifies until after the test, and counts the other polls.
pub(super) struct WithoutFallback {
    pub(super) store: AnyLock,
    /// The shortest pause that counts as slow.
    pub(super) slow: Duration,
    pub(super) watched: Key,
    pub(super) attempts: watch::Sender<Attempts>,
}

impl AsyncLock for WithoutFallback {
    crate::forward!(store: capabilities, wait, renew, release, inspect, ping, extensions);

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        let mut busy = match self.store.try_acquire(request).await? {
            AcquireReply::Busy(busy) if request.intent != Intent::Try => busy,
            reply => return Ok(reply),
        };
        let is_fallback = self.capabilities().notifies && busy.retry_in.is_none_or(|pause| pause >= self.slow);
        if is_fallback {
            busy.retry_in = Some(LONG);
        }
        self.attempts.send_modify(|attempts| {
            attempts.has_begun = true;
            if request.key.as_str() == self.watched.as_str() {
                attempts.refused += 1;
                attempts.is_asleep = is_fallback;
            }
        });
        Ok(AcquireReply::Busy(busy))
    }
}
