//! The sweep after a failover: ends leases that this client has already released or revoked, but that the new master
//! still has.

use std::sync::Arc;

use redis::Value;
use tasklock_core::{
    backend::{LeaseId, Mode, StepResult},
    keys::Key,
};

use crate::{
    backend::{history::SweepTarget, in_use::InUse},
    connection::nodes::Nodes,
    layout::{
        keys::{OwnerKey, slot_of},
        members::Client,
    },
    protocol::{
        pools::{MAX_MEMBERS, PoolStep},
        reply::{odd, text},
        step::{Action, LockAnswer, Step},
    },
};

pub(super) struct MasterSweep<'a> {
    pub(super) nodes: Arc<Nodes>,
    pub(super) client: Client,
    pub(super) in_use: &'a InUse,
}

impl MasterSweep<'_> {
    /// Sweeps the targets. Returns the targets that failed with a retryable error.
    pub(super) async fn run<'t>(&self, targets: impl IntoIterator<Item = &'t SweepTarget>) -> Vec<&'t SweepTarget> {
        let mut failed = Vec::new();
        let mut inspections = Vec::new();
        let mut endings = Vec::new();
        for target in targets {
            match target {
                SweepTarget::Lock(key) => inspections.push((target, self.step(key, Action::Inspect))),
                SweepTarget::Revoked(key, lease_id) => {
                    endings.push((target, self.step(key, Action::Revoke { lease_id: Some(lease_id.clone()) })));
                }
                SweepTarget::Pool(key) => {
                    failed.extend(self.pool(key).await.is_err_and(|error| error.is_retryable()).then_some(target));
                }
            }
        }
        for (target, answer) in self.send(inspections, &mut failed).await {
            let LockAnswer::Held { holder, others, .. } = answer else { continue };
            for lease_id in others.iter().chain([&holder]).filter_map(|holder| self.ended(&holder.record)) {
                let leave = Action::Leave { member: self.client.member(lease_id), mode: Mode::Exclusive };
                endings.push((target, self.step(target.key(), leave)));
            }
        }
        self.send(endings, &mut failed).await;
        failed
    }

    /// Returns the ID of this lease, if the lease belongs to this client and has ended.
    fn ended(&self, record: &str) -> Option<LeaseId> {
        self.client.lease_in(record).filter(|lease_id| !self.in_use.has(*lease_id))
    }

    fn step(&self, key: &Key, action: Action) -> Step {
        Step { owner: OwnerKey::of(key), slot: self.nodes.slot(|| slot_of(key)), action }
    }

    async fn send<'t>(
        &self,
        steps: Vec<(&'t SweepTarget, Step)>,
        failed: &mut Vec<&'t SweepTarget>,
    ) -> Vec<(&'t SweepTarget, LockAnswer)> {
        let (targets, steps): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
        let mut answers = Vec::new();
        for (target, answer) in targets.into_iter().zip(self.nodes.submit_all(steps).await) {
            match answer {
                Ok(answer) => answers.push((target, answer)),
                Err(error) => failed.extend(error.is_retryable().then_some(target)),
            }
        }
        answers
    }

    /// Releases this client's stale leases in a pool. Checks all members, because a release does not always know which
    /// member it frees.
    async fn pool(&self, pool: &Key) -> StepResult<()> {
        let mut cursor = "0".to_owned();
        loop {
            let mut members = self.call(pool, "scan", vec![cursor, MAX_MEMBERS.to_string()]).await?;
            let Some(next) = members.drain(..members.len().min(1)).next() else { return odd() };
            for part in members.chunks(MAX_MEMBERS) {
                for record in self.call(pool, "inspect", part.to_vec()).await? {
                    if let Some(lease_id) = self.ended(&record) {
                        self.call(pool, "leave", vec![self.client.member(lease_id).to_string()]).await?;
                    }
                }
            }
            if next == "0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    /// Sends one step on a pool, and returns the strings in its answer.
    async fn call(&self, pool: &Key, name: &str, arguments: Vec<String>) -> StepResult<Vec<String>> {
        let step = PoolStep::new(self.nodes.slot(|| slot_of(pool)), pool, name, arguments);
        Ok(match self.nodes.call(&step).await? {
            Value::Array(parts) => parts.iter().filter_map(text).collect(),
            _ => Vec::new(),
        })
    }
}
