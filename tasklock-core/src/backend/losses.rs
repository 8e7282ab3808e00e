//! [`Losses`]: reports broken locks to the clones of a backend.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, Weak},
};

use tokio::sync::Notify;

use super::request::Event;
use crate::{
    model::{ending::LossReason, lease_id::LeaseId},
    runtime::mutex::lock,
};

/// Reports broken locks to all clones of a backend in this process.
///
/// 1. Keep a `Losses` in the backend, and clone it with the backend.
/// 2. Call [`report`](Losses::report) when the backend breaks a lock, for example in
///    [`Revoke::revoke`](crate::backend::Revoke::revoke).
/// 3. Return [`next`](Losses::next) from [`AsyncLock::event`](crate::backend::AsyncLock::event).
///
/// Each clone keeps the last 4096 lease IDs that it has not read. If it misses one, the next renewal finds the loss.
#[derive(Debug)]
pub struct Losses {
    clones: Arc<Mutex<Vec<Weak<Queue>>>>,
    queue: Arc<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    lease_ids: Mutex<VecDeque<LeaseId>>,
    added: Notify,
}

impl Losses {
    const REMEMBERED: usize = 4096;

    /// Reports that the leases with these IDs were broken. Works on any thread, also outside a tokio runtime.
    pub fn report(&self, lease_ids: Vec<LeaseId>) {
        if lease_ids.is_empty() {
            return;
        }
        for queue in lock(&self.clones).iter().filter_map(Weak::upgrade) {
            let mut queued = lock(&queue.lease_ids);
            queued.extend(&lease_ids);
            let excess = queued.len().saturating_sub(Self::REMEMBERED);
            queued.drain(..excess);
            drop(queued);
            queue.added.notify_one();
        }
    }

    /// Waits for the next broken lock. The event has the reason [`LossReason::Revoked`].
    ///
    /// # Cancel safety
    ///
    /// This future can be dropped at any time. No event is lost.
    pub async fn next(&self) -> Event {
        loop {
            if let Some(lease_id) = lock(&self.queue.lease_ids).pop_front() {
                return Event::Lost(lease_id, LossReason::Revoked);
            }
            self.queue.added.notified().await;
        }
    }

    fn among(clones: Arc<Mutex<Vec<Weak<Queue>>>>) -> Self {
        let queue = Arc::<Queue>::default();
        let mut known = lock(&clones);
        known.retain(|queue| queue.strong_count() > 0);
        known.push(Arc::downgrade(&queue));
        drop(known);
        Losses { clones, queue }
    }
}

impl Default for Losses {
    fn default() -> Self {
        Self::among(Arc::default())
    }
}

impl Clone for Losses {
    /// The clone receives the reports that follow, not the earlier ones.
    fn clone(&self) -> Self {
        Self::among(self.clones.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, time::Duration};

    use super::*;

    /// The locks of a busy process may be broken faster than its locker listens.
    #[tokio::test(start_paused = true)]
    async fn no_report_of_a_burst_is_missed() {
        let losses = Losses::default();
        let lease_ids = [(); 100].map(|()| LeaseId::fresh());
        let other = losses.clone();
        lease_ids.iter().for_each(|lease_id| losses.report(vec![*lease_id]));
        for receiver in [&losses, &other] {
            for lease_id in lease_ids {
                let event = tokio::time::timeout(Duration::from_secs(1), receiver.next()).await;
                assert_matches!(event, Ok(Event::Lost(lost, LossReason::Revoked)) if lost == lease_id);
            }
        }
    }
}
