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
    ///
    /// A slow node may have answered long after the majority, and have voted for a later holder in between. So an
    /// inspection must find the majority again, after the node has reported its counter.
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
        let lacks_votes = |(_, tally): &(NodeStep, Tally)| tally.has_majority() && !tally.free_nodes().is_empty();
        let (steps, renewals): (Vec<_>, Vec<_>) = self.steps.into_iter().zip(self.tallies).filter(lacks_votes).unzip();
        if steps.is_empty() {
            return;
        }
        let inspections = inspect(&steps, &nodes, &runtime, timeout).await;
        let mut steps_by_node: Vec<Vec<NodeStep>> = nodes.iter().map(|_| Vec::new()).collect();
        for ((step, renewal), inspection) in steps.iter().zip(renewals).zip(inspections) {
            if inspection.shows_majority_for(step) {
                for (node, counter) in renewal.free_nodes() {
                    steps_by_node[node].push(NodeStep { kind: StepKind::Mend { counter }, ..step.clone() });
                }
            }
        }
        let steps_by_node = nodes.iter().zip(steps_by_node).filter(|(_, steps)| !steps.is_empty());
        drop(Round::new(&runtime, steps_by_node.map(|(node, steps)| node.send_all(steps))));
    }
}

/// Reads the votes for the locks of these steps, until each step has a majority or the time is over.
async fn inspect(steps: &[NodeStep], nodes: &[Voter], runtime: &Handle, timeout: Duration) -> Vec<Tally> {
    let inspections: Vec<_> = steps.iter().map(|step| NodeStep { kind: StepKind::Inspect, ..step.clone() }).collect();
    let mut tallies: Vec<_> = steps.iter().map(|_| Tally::new(nodes.len())).collect();
    Round::new(runtime, nodes.iter().map(|node| node.send_all(inspections.clone())))
        .receive(timeout, |node, answers| {
            tallies.iter_mut().zip(answers).for_each(|(tally, answer)| tally.note(node, answer));
            tallies.iter().zip(steps).all(|(tally, step)| tally.shows_majority_for(step))
        })
        .await;
    tallies
}
