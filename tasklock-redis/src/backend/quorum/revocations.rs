//! Detects revoked leases on a quorum. A *vote* is one node's grant of a lock, and a *ballot* is the number of one
//! round of voting.
//!
//! A node that revokes a vote does not know which client holds it, so it publishes the lease ID and the ballot to all
//! clients. The lease is lost when a majority of the nodes has published the same pair.

use std::{collections::VecDeque, sync::Mutex};

use tasklock_core::{
    __private::lock,
    backend::{Event, LeaseId, Losses},
};

/// The channel that every client of a quorum subscribes to.
pub(super) const CHANNEL: &str = "tasklock:1:inbox:revoked";
/// Maximum number of revocation messages to remember.
const MAX_MESSAGES: usize = 64;

#[derive(Debug)]
pub(super) struct Revocations {
    majority: usize,
    /// The last messages `revoked LEASE_ID BALLOT`, each with one bit for each node that has published it.
    messages: Mutex<VecDeque<(String, u64)>>,
    losses: Losses,
}

impl Revocations {
    pub(super) fn new(majority: usize) -> Self {
        Revocations { majority, messages: Mutex::default(), losses: Losses::default() }
    }

    /// Handles a message of a node. Reports the lease as lost when a majority has published the same message.
    pub(super) fn deliver(&self, node: usize, message: &str) {
        let Some((lease_id, _)) = message.strip_prefix("revoked ").and_then(|lease| lease.split_once(' ')) else {
            return;
        };
        let Ok(lease_id) = u128::from_str_radix(lease_id, 16) else { return };
        let mut messages = lock(&self.messages);
        let known = messages.iter().position(|(known, _)| known == message);
        let nodes = known.and_then(|index| messages.remove(index)).map_or(0, |(_, nodes)| nodes) | 1 << node;
        if nodes.count_ones() as usize == self.majority {
            self.losses.report(vec![LeaseId::from_u128(lease_id)]);
        }
        messages.push_back((message.to_owned(), nodes));
        if messages.len() > MAX_MESSAGES {
            messages.pop_front();
        }
    }

    pub(super) async fn next(&self) -> Event {
        self.losses.next().await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_majority_ends_a_lease() {
        let revocations = Revocations::new(2);
        let lease_id = LeaseId::fresh();
        let is_lost = async || tokio::time::timeout(Duration::ZERO, revocations.next()).await.is_ok();
        let message = format!("revoked {lease_id} 7");
        revocations.deliver(0, &message);
        revocations.deliver(0, &message);
        assert!(!is_lost().await, "two notifications of one node must count once");
        revocations.deliver(2, &message);
        assert!(is_lost().await);
        revocations.deliver(1, &message);
        assert!(!is_lost().await, "the loss was reported twice");
    }

    /// Several revocations may each end a few votes of a waiter. The waiter has no lease that could be lost.
    #[tokio::test(start_paused = true)]
    async fn ballots_are_counted_separately() {
        let revocations = Revocations::new(2);
        let lease_id = LeaseId::fresh();
        revocations.deliver(0, &format!("revoked {lease_id} 7"));
        revocations.deliver(1, &format!("revoked {lease_id} 8"));
        assert!(tokio::time::timeout(Duration::ZERO, revocations.next()).await.is_err());
    }
}
