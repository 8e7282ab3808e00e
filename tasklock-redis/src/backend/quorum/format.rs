//! Reads the marker of a later format from the servers of a quorum.

use std::time::Duration;

use tasklock_core::backend::{BackendError, StepResult};

use super::{lock::QuorumLock, tally::majority};
use crate::{layout::keys::Marker, protocol::format::Reading};

impl QuorumLock {
    /// Reads the marker from a majority of the nodes, and then waits up to `grace` for the other nodes.
    ///
    /// A later format writes its marker to a majority, so any majority includes a node with the marker.
    pub(super) async fn read_marker(&self, marker: Marker, grace: Duration) -> StepResult<Reading> {
        let nodes = self.nodes.len();
        let needed = majority(self.nodes.len());
        let mut answered = 0;
        let mut reading = Reading::Absent;
        let mut failure = None;
        let mut note = |answer| {
            match Reading::of(answer) {
                Ok(found) => {
                    answered += 1;
                    if !matches!((&reading, &found), (Reading::Present, _) | (_, Reading::Absent)) {
                        reading = found;
                    }
                }
                Err(error) => failure = Some(error),
            }
            answered >= needed || matches!(reading, Reading::Present)
        };
        let mut round = self.round(|node| node.command(marker.read()));
        round.receive(self.timeout, |_, answer| note(answer)).await;
        if !grace.is_zero() {
            round
                .receive(grace, |_, answer| {
                    note(answer);
                    false
                })
                .await;
        }
        if answered >= needed || matches!(reading, Reading::Present) {
            return Ok(reading);
        }
        let why = failure.map_or_else(|| "the others did not answer".to_owned(), |error| error.to_string());
        Err(BackendError::transient(format!(
            "redis quorum: {answered} of {nodes} nodes can be reached, and {needed} are needed; {why}"
        )))
    }
}
