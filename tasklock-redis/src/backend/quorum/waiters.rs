//! The waiters of this process, and which nodes have notified them.

use std::{
    collections::HashMap,
    future::pending,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tasklock_core::{__private::lock, backend::LeaseId};
use tokio::sync::Notify;

/// Maximum delay between a waiter's first notification and its poll. A majority of notifications may never arrive,
/// because the nodes may disagree on which waiter has waited longest.
const GRACE: Duration = Duration::from_millis(20);

/// The waiters of this process, by lease ID. Each is listed from before its first request, so that no notification is
/// lost.
#[derive(Debug)]
pub(super) struct Waiters {
    majority: usize,
    by_lease_id: Mutex<HashMap<LeaseId, QuorumWaiter>>,
}

#[derive(Debug, Default)]
struct QuorumWaiter {
    /// One bit for each node that has notified the waiter.
    notified_by: u64,
    wakeups: Arc<Wakeups>,
}

#[derive(Debug, Default)]
struct Wakeups {
    by_minority: Notify,
    by_majority: Notify,
}

impl Waiters {
    pub(super) fn new(majority: usize) -> Self {
        Waiters { majority, by_lease_id: Mutex::default() }
    }

    /// Handles a message of a node. `freed` notifies the longest waiter that the lock may be free.
    pub(super) fn deliver(&self, node: usize, message: &str) {
        let Some(lease_id) = message.strip_prefix("freed ").and_then(crate::layout::members::lease_id_of) else {
            return;
        };
        if let Some(waiter) = self.by_lease_id().get_mut(&lease_id) {
            waiter.notified_by |= 1 << node;
            if waiter.notified_by.count_ones() as usize >= self.majority {
                waiter.notified_by = 0;
                waiter.wakeups.by_majority.notify_one();
            } else {
                waiter.wakeups.by_minority.notify_one();
            }
        }
    }

    /// Adds the waiter, or clears its old notifications. Call this before each request.
    pub(super) fn prepare(&self, lease_id: LeaseId) {
        self.by_lease_id().insert(lease_id, QuorumWaiter::default());
    }

    pub(super) fn remove(&self, lease_id: LeaseId) {
        self.by_lease_id().remove(&lease_id);
    }

    /// Waits until a majority of the nodes has notified this waiter, or until [`GRACE`] after the first notification.
    /// Never returns if the waiter was not prepared.
    pub(super) async fn wait(&self, lease_id: LeaseId) {
        let Some(wakeups) = self.by_lease_id().get(&lease_id).map(|waiter| waiter.wakeups.clone()) else {
            return pending().await;
        };
        tokio::select! {
            () = wakeups.by_majority.notified() => {}
            () = async {
                wakeups.by_minority.notified().await;
                tokio::time::sleep(GRACE).await;
            } => {}
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_lease_id().len()
    }

    fn by_lease_id(&self) -> MutexGuard<'_, HashMap<LeaseId, QuorumWaiter>> {
        lock(&self.by_lease_id)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;
    use crate::layout::members::Client;

    #[tokio::test(start_paused = true)]
    async fn a_majority_wakes() {
        let waiters = Waiters::new(2);
        let lease_id = LeaseId::fresh();
        let message = format!("freed {}", Client::new().member(lease_id));
        waiters.prepare(lease_id);
        let mut wait = pin!(waiters.wait(lease_id));
        assert!(tokio::time::timeout(Duration::ZERO, wait.as_mut()).await.is_err());
        waiters.deliver(0, &message);
        waiters.deliver(0, &message);
        assert!(
            tokio::time::timeout(Duration::ZERO, wait.as_mut()).await.is_err(),
            "two notifications of one node must count once"
        );
        waiters.deliver(2, &message);
        let start = tokio::time::Instant::now();
        wait.await;
        assert_eq!(start.elapsed(), Duration::ZERO);
        waiters.prepare(lease_id);
        let mut wait = pin!(waiters.wait(lease_id));
        assert!(tokio::time::timeout(Duration::ZERO, wait.as_mut()).await.is_err());
        waiters.deliver(0, &message);
        wait.await;
        assert_eq!(start.elapsed(), GRACE, "only one node has notified the waiter");
        waiters.remove(lease_id);
        assert_eq!(waiters.len(), 0);
        for message in ["", "freed", "freed x", "granted x.1", &message] {
            waiters.deliver(1, message);
        }
        assert_eq!(waiters.len(), 0);
    }

    /// Otherwise, the nodes would reserve their votes for a waiter that does not poll.
    #[tokio::test(start_paused = true)]
    async fn a_notification_during_a_request_is_not_lost() {
        let waiters = Waiters::new(2);
        let lease_id = LeaseId::fresh();
        let message = format!("freed {}", Client::new().member(lease_id));
        waiters.prepare(lease_id);
        waiters.deliver(0, &message);
        waiters.deliver(1, &message);
        tokio::time::timeout(Duration::ZERO, waiters.wait(lease_id)).await.expect("the waiter must be woken");
        waiters.deliver(0, &message);
        waiters.prepare(lease_id);
        assert!(
            tokio::time::timeout(GRACE * 2, waiters.wait(lease_id)).await.is_err(),
            "the next request must clear old notifications"
        );
    }
}
