//! Sends steps and commands to the masters of their slots.

use std::{collections::HashMap, sync::Arc};

use redis::Value;
use tasklock_core::backend::{BackendError, StepResult};
use tokio::task::JoinSet;

use super::routing::{Cluster, complete_address, redirect_of};
use crate::{
    connection::{calls::unanswered, confirmation::confirmed, node::Node},
    error::Redirect,
    layout::slot::Slot,
    protocol::{
        call::ScriptCall,
        pools::PoolStep,
        step::{LockAnswer, Step},
    },
};

impl Cluster {
    /// Sends one step to the master of its slot.
    pub(crate) async fn submit(&self, step: Step) -> StepResult<LockAnswer> {
        let slot = step.slot.ok_or_else(no_slot)?;
        let ask = |node: Arc<Node>, asking| {
            let step = step.clone();
            async move { if asking { node.calls.submit_asking(step).await } else { node.calls.submit(step).await } }
        };
        self.follow(slot, ask).await
    }

    /// Sends steps on one pool to the master of its slot, in one call. Fails while the slot is moving.
    pub(crate) async fn call(&self, steps: &[PoolStep]) -> StepResult<Vec<StepResult<Value>>> {
        let slot = steps.first().and_then(|step| step.slot).ok_or_else(no_slot)?;
        let ask = |node: Arc<Node>, asking| async move {
            if asking {
                return Err(BackendError::transient("redis: the slot is migrating to another node"));
            }
            let answers = confirmed(node.link.call(&[ScriptCall { steps, asking }]).await).await;
            match answers.first() {
                // The whole call has failed, perhaps with a redirection.
                Some(Err(error)) if answers.iter().all(Result::is_err) => Err(error.clone()),
                _ => Ok(answers),
            }
        };
        self.follow(slot, ask).await
    }

    /// Makes one call for each list of steps. Each call is a task, so that a node that hangs does not delay the others.
    pub(crate) async fn call_each(&self, calls: Vec<Vec<PoolStep>>) -> Vec<StepResult<Value>> {
        let mut answers: Vec<_> = calls.iter().map(|steps| vec![unanswered(); steps.len()]).collect();
        let mut tasks = JoinSet::new();
        for (i, steps) in calls.into_iter().enumerate() {
            let Some(me) = self.me.upgrade() else { continue };
            tasks.spawn_on(async move { (i, me.call(&steps).await) }, &self.runtime);
        }
        while let Some(done) = tasks.join_next().await {
            match done {
                Ok((i, Ok(done))) => answers[i] = done,
                Ok((i, Err(error))) => answers[i].fill(Err(error)),
                Err(_) => {}
            }
        }
        answers.into_iter().flatten().collect()
    }

    /// Sends a command to the master of its slot.
    pub(crate) async fn command(&self, slot: Slot, command: &redis::Cmd) -> StepResult<Value> {
        self.follow(slot, |node: Arc<Node>, asking| async move { node.link.command_in_slot(command, asking).await })
            .await
    }

    /// Sends these steps. Steps for one node share calls.
    pub(crate) async fn submit_all(&self, steps: Vec<Step>) -> Vec<StepResult<LockAnswer>> {
        let mut answers: Vec<Option<StepResult<LockAnswer>>> = steps.iter().map(|_| None).collect();
        let mut by_master: HashMap<Option<Arc<str>>, Vec<usize>> = HashMap::new();
        {
            let table = self.table();
            for (i, step) in steps.iter().enumerate() {
                by_master.entry(step.slot.and_then(|slot| table.map.master(slot).cloned())).or_default().push(i);
            }
        }
        // Each call is a task, so that a node that hangs does not delay the others.
        let mut nodes = JoinSet::new();
        for (master, places) in by_master {
            let (Some(master), Some(me)) = (master, self.me.upgrade()) else { continue };
            let steps: Vec<Step> = places.iter().map(|i| steps[*i].clone()).collect();
            nodes.spawn_on(
                async move {
                    let answers = match me.node(&master).await {
                        Ok(node) => node.calls.submit_all(steps).await,
                        Err(error) => steps.iter().map(|_| Err(error.clone())).collect(),
                    };
                    (master, places, answers)
                },
                &self.runtime,
            );
        }
        while let Some(done) = nodes.join_next().await {
            let Ok((master, places, done)) = done else { continue };
            for (i, answer) in places.into_iter().zip(done) {
                if let (Some(Redirect::Moved(to)), Some(slot)) = (redirect_of(&answer), steps[i].slot) {
                    self.moved(slot, &complete_address(&to, &master));
                }
                answers[i] = Some(answer);
            }
        }
        let mut again = JoinSet::new();
        for (i, answer) in answers.iter_mut().enumerate() {
            match answer.take().map(|answer| (redirect_of(&answer), answer)) {
                Some((None, done)) => *answer = Some(self.recheck_map_after(done)),
                // The slot has moved, or its master was unknown. All these steps are sent at once, so that they can
                // share calls again.
                _ => {
                    let (Some(me), step) = (self.me.upgrade(), steps[i].clone()) else { continue };
                    again.spawn_on(async move { (i, me.submit(step).await) }, &self.runtime);
                }
            }
        }
        while let Some(done) = again.join_next().await {
            let Ok((i, done)) = done else { continue };
            answers[i] = Some(done);
        }
        answers.into_iter().map(|answer| answer.unwrap_or_else(unanswered)).collect()
    }
}

fn no_slot() -> BackendError {
    BackendError::fatal("redis: a step without a slot")
}
