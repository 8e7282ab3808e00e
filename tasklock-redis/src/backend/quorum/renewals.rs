//! Renewals of several leases with one call to each node.

use std::{sync::Arc, time::Duration};

use tasklock_core::backend::StepResult;
use tokio::runtime::Handle;

use super::{node::Voter, round::Round, tally::Tally};
use crate::protocol::quorum::{NodeAnswer, NodeStep, StepKind};

/// Renewals in progress, each with the answers of the nodes.
pub(super) struct Renewals {
    pub(super) steps: Vec<NodeStep>,
    pub(super) tallies: Vec<Tally>,
}

impl Renewals {
    pub(super) fn new(steps: Vec<NodeStep>, nodes: usize) -> Self {
        let tallies = steps.iter().map(|_| Tally::new(nodes)).collect();
        Renewals { steps, tallies }
    }

    /// Notes the answers of a node. Returns whether further answers cannot change any outcome.
    pub(super) fn note(&mut self, node: usize, answers: Vec<StepResult<NodeAnswer>>) -> bool {
        self.tallies.iter_mut().zip(answers).for_each(|(tally, answer)| tally.note(node, answer));
        self.tallies.iter().all(Tally::is_renewal_decided)
    }

    /// Waits for the other answers. Then restores the votes of the renewed leases at all nodes whose vote is free.
    pub(super) async fn mend(
        mut self,
        mut round: Round<Vec<StepResult<NodeAnswer>>>,
        nodes: Arc<[Voter]>,
        runtime: Handle,
        timeout: Duration,
    ) {
        round
            .receive(timeout, |node, answers| {
                self.note(node, answers);
                false
            })
            .await;
        let mut steps_by_node: Vec<Vec<NodeStep>> = nodes.iter().map(|_| Vec::new()).collect();
        for (step, tally) in self.steps.iter().zip(&self.tallies).filter(|(_, tally)| tally.has_majority()) {
            for node in tally.free_nodes() {
                steps_by_node[node].push(NodeStep { kind: StepKind::Mend, ..step.clone() });
            }
        }
        let steps_by_node = nodes.iter().zip(steps_by_node).filter(|(_, steps)| !steps.is_empty());
        drop(Round::new(&runtime, steps_by_node.map(|(node, steps)| node.send_all(steps))));
    }
}
