//! Follows the edges from a wait, and looks for that wait.

use std::{
    collections::{HashSet, VecDeque},
    iter::successors,
    sync::Arc,
};

use super::{
    edge::Edge,
    values,
    waits::{self, Wait},
};
use crate::{error::LockError, locker::locker::Locker};

/// The most values that one search reads.
const MOST_READS: usize = 64;

/// An edge that a search has followed.
#[derive(Clone)]
pub(super) struct Step {
    pub(super) edge: Edge,
    /// The locker of the held lock.
    pub(super) locker: Locker,
    /// `None` if the edge comes from the store.
    pub(super) local: Option<Arc<Wait>>,
    /// The index of the step before this one.
    before: Option<usize>,
}

pub(super) enum Found {
    /// The shortest cycle. It begins with the wait of the search.
    Cycle(Vec<Step>),
    /// Only the store knows whether there is a cycle.
    Unknown,
    Nothing,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Within {
    Process,
    Store,
}

pub(super) async fn search(start: &Wait, within: Within) -> Result<Found, LockError> {
    let (mut steps, mut seen, mut reads) = (Vec::new(), HashSet::new(), 0);
    let mut open = VecDeque::from([(start.locker.clone(), start.wanted.clone(), None)]);
    let mut found = Found::Nothing;
    while let Some((locker, key, before)) = open.pop_front() {
        if !seen.insert((locker.driver().id(), key.clone())) {
            continue;
        }
        let mut edges: Vec<_> =
            waits::under(&locker, &key).into_iter().map(|(wait, edge)| (Some(wait), edge)).collect();
        if edges.is_empty() && !locker.driver().holds(&key) && values::exist_at(&locker) {
            if within == Within::Store && reads < MOST_READS {
                reads += 1;
                edges.extend(values::read(&locker, &key).await?.into_iter().map(|edge| (None, edge)));
            } else {
                found = Found::Unknown;
            }
        }
        for (local, edge) in edges {
            let next = local.as_ref().map_or(&locker, |wait| &wait.locker).clone();
            open.push_back((next, edge.blocked.wants.clone(), Some(steps.len())));
            let is_start = edge.wait == start.id;
            steps.push(Step { edge, locker: locker.clone(), local, before });
            if is_start {
                return Ok(cycle(&steps));
            }
        }
    }
    Ok(found)
}

/// Returns the cycle that the last step has closed.
fn cycle(steps: &[Step]) -> Found {
    let mut cycle: Vec<_> = successors(steps.last(), |step| steps.get(step.before?)).cloned().collect();
    cycle[1..].reverse();
    // No edge returns after its end. So the edges that are found twice have all existed at one moment.
    let lasts = |Step { edge, locker, local, .. }: &Step| {
        local.as_ref().is_none_or(|wait| wait.edge(locker, &edge.blocked.holds).is_some())
    };
    if cycle.iter().all(lasts) { Found::Cycle(cycle) } else { Found::Nothing }
}
