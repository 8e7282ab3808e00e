//! Administration of a quorum: breaks and lists locks, and checks the settings of the nodes.

use std::time::Duration;

use tasklock_core::{
    backend::{BackendError, BoxFuture, Checkup, Findings, Keys, LeaseId, LockList, Revoke, StepResult},
    keys::Key,
};

use super::{
    lock::QuorumLock,
    round::Round,
    tally::{Tally, majority},
};
use crate::connection::checkup::SETTINGS;
use crate::protocol::quorum::{StepKind, VoteKey};

/// The scan cursor of a node that has returned all its keys.
const SCAN_FINISHED: &str = "end";

impl Revoke for QuorumLock {
    fn revoke<'a>(&'a self, key: &'a Key, seen: Option<LeaseId>) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(async move {
            let step = self.step(StepKind::Revoke, VoteKey::of(key), seen);
            self.collect(self.send(&step), self.timeout, Tally::is_release_decided).await.revocation()
        })
    }
}

/// A majority of the nodes votes for each held lock. So the list is complete when a majority has been scanned to its
/// end. A key with fewer votes also appears, and core finds that its lock is free.
impl LockList for QuorumLock {
    fn scan<'a>(&'a self, prefix: &'a str, from: Option<&'a str>) -> BoxFuture<'a, StepResult<Keys>> {
        Box::pin(async move {
            let pattern = VoteKey::pattern(prefix);
            let needed = majority(self.nodes.len());
            // For each node, the start of its next page.
            let mut positions: Vec<String> = match from {
                Some(from) => from.split(',').map(str::to_owned).collect(),
                None => vec![String::new(); self.nodes.len()],
            };
            let calls = self.nodes.iter().zip(&positions).map(|(node, position)| match position.as_str() {
                SCAN_FINISHED => Box::pin(async { Ok(Keys::default()) }),
                position => node.scan(&pattern, position),
            });
            let mut keys = Vec::new();
            let mut answered = 0;
            let mut failed = BackendError::transient("redis quorum: a majority of the servers did not answer in time");
            Round::new(&self.runtime, calls)
                .receive(self.timeout, |node, page| {
                    match page {
                        Ok(page) => {
                            keys.extend(page.keys.iter().filter_map(|key| VoteKey::name_in(key)));
                            positions[node] = page.next.unwrap_or_else(|| SCAN_FINISHED.to_owned());
                            answered += 1;
                        }
                        Err(error) => failed = error,
                    }
                    answered >= needed
                })
                .await;
            if answered < needed {
                return Err(failed);
            }
            let is_complete = positions.iter().filter(|position| *position == SCAN_FINISHED).count() >= needed;
            Ok(Keys { keys, next: (!is_complete).then(|| positions.join(",")) })
        })
    }
}

impl Checkup for QuorumLock {
    fn findings(&self) -> BoxFuture<'_, StepResult<Findings>> {
        Box::pin(async move {
            let advice = self.format.advice(|marker| self.read_marker(marker, Duration::ZERO)).await?;
            let mut findings = Findings::from(advice);
            let mut of_nodes = vec![None; self.nodes.len()];
            self.round(|node| node.findings(self.rules.durable))
                .receive(self.timeout, |position, found| {
                    of_nodes[position] = found.ok();
                    false
                })
                .await;
            for (node, found) in self.nodes.iter().zip(of_nodes) {
                match found {
                    Some(found) => findings.append(found),
                    None => findings.skip(format!("{SETTINGS} at {}", node.address()), "an answer of this node"),
                }
            }
            Ok(findings)
        })
    }
}
