//! [`Graph`]: the locks that are reachable from a set of waits, and the cycles among them. It makes no call to the
//! store.
//!
//! Each lock appears once, however many waits lead to it. Adding a lock also adds everything reachable through local
//! edges. A lock of another process stays *unread* until the caller supplies its edges.
//!
//! To find cycles, the graph first discards each lock without an edge in or without an edge out, repeatedly. That takes
//! linear time, and removes the waiters that are in no cycle. A breadth-first search then runs only for the remaining
//! waits.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    iter::successors,
    mem,
    ops::Index,
    sync::Arc,
};

use super::{
    edge::Edge,
    values,
    waits::{self, BodyWait},
};
use crate::{
    locker::locker::Locker,
    model::{key::name::Key, lease_id::LeaseId},
};

/// The most edges in one graph. This bounds the memory, the time and the calls of a search.
pub(super) const MAX_EDGES: usize = 100_000;

/// The position of a lock in its graph.
pub(super) type NodeId = usize;
type StepId = usize;

#[derive(Default)]
pub(super) struct Graph {
    nodes: Vec<LockNode>,
    steps: Vec<Hop>,
    /// By the ID of the driver, and the key.
    ids: HashMap<(usize, Key), NodeId>,
    unread: Vec<NodeId>,
    is_truncated: bool,
}

/// A lock.
pub(super) struct LockNode {
    pub(super) locker: Locker,
    pub(super) key: Key,
    /// This process does not hold the lock, so its edges come from the store.
    pub(super) is_remote: bool,
    outgoing: Vec<StepId>,
    incoming: Vec<StepId>,
}

/// An edge in the graph.
pub(super) struct Hop {
    pub(super) edge: Edge,
    /// `None` if the edge comes from the store.
    pub(super) local: Option<Arc<BodyWait>>,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
}

impl Graph {
    /// Adds a lock, and everything that is reachable from it through the edges of this process.
    pub(super) fn add(&mut self, locker: &Locker, key: &Key) -> NodeId {
        let first_new = self.nodes.len();
        let id = self.node(locker, key);
        self.expand_from(first_new);
        id
    }

    /// Adds the edges that the store has for a remote lock.
    pub(super) fn add_read(&mut self, from: NodeId, edges: Vec<Edge>) {
        debug_assert!(self[from].is_remote && self[from].outgoing.is_empty(), "each remote lock is read once");
        let first_new = self.nodes.len();
        for edge in edges {
            self.add_step(from, edge, None);
        }
        self.expand_from(first_new);
    }

    /// Returns the remote locks that have been added since the last call.
    pub(super) fn take_unread(&mut self) -> Vec<NodeId> {
        mem::take(&mut self.unread)
    }

    /// Whether edges were left out, because there are more than [`MAX_EDGES`].
    pub(super) fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &LockNode> {
        self.nodes.iter()
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = &Hop> {
        self.steps.iter()
    }

    pub(super) fn steps_from(&self, node: NodeId) -> impl Iterator<Item = &Hop> {
        self[node].outgoing.iter().map(|step| &self.steps[*step])
    }

    /// Returns for each lock whether it is a goal, or a path leads from it to a goal.
    pub(super) fn leads_to(&self, is_goal: impl Fn(&LockNode) -> bool) -> Vec<bool> {
        let mut leads: Vec<_> = self.nodes.iter().map(is_goal).collect();
        let mut open: Vec<_> = (0..leads.len()).filter(|node| leads[*node]).collect();
        while let Some(node) = open.pop() {
            for step in &self[node].incoming {
                let from = self.steps[*step].from;
                if !mem::replace(&mut leads[from], true) {
                    open.push(from);
                }
            }
        }
        leads
    }

    /// Returns enough cycles to cover every wait in `waits` that is part of a cycle. Each cycle begins with one of
    /// these waits, and is the shortest cycle through that wait.
    pub(super) fn cycles(&self, waits: &[Arc<BodyWait>]) -> Vec<Vec<&Hop>> {
        let remains = self.without_loose_ends();
        let mut steps_of_wait: HashMap<LeaseId, HashMap<NodeId, &Hop>> = HashMap::new();
        for step in self.steps().filter(|step| step.local.is_some() && remains[step.from] && remains[step.to]) {
            steps_of_wait.entry(step.edge.wait).or_default().insert(step.from, step);
        }
        let mut cycles = Vec::new();
        let mut covered = HashSet::new();
        for wait in waits {
            let Some(steps) = steps_of_wait.get(&wait.id).filter(|_| !covered.contains(&wait.id)) else { continue };
            if let Some(cycle) = self.shortest_cycle(steps, &remains) {
                covered.extend(cycle.iter().map(|step| step.edge.wait));
                cycles.push(cycle);
            }
        }
        cycles
    }

    fn node(&mut self, locker: &Locker, key: &Key) -> NodeId {
        *self.ids.entry((locker.driver().id(), key.clone())).or_insert_with(|| {
            self.nodes.push(LockNode {
                locker: locker.clone(),
                key: key.clone(),
                is_remote: false,
                outgoing: Vec::new(),
                incoming: Vec::new(),
            });
            self.nodes.len() - 1
        })
    }

    /// Adds the local edges of this lock and of all later ones, including the locks that these edges add.
    fn expand_from(&mut self, mut id: NodeId) {
        while let Some(LockNode { locker, key, .. }) = self.nodes.get(id).filter(|_| !self.is_truncated) {
            let local = waits::under(locker, key);
            let is_held_here = !local.is_empty() || locker.driver().holds(key);
            if !is_held_here && values::exist_at(locker) {
                self.nodes[id].is_remote = true;
                self.unread.push(id);
            }
            for (wait, edge) in local {
                self.add_step(id, edge, Some(wait));
            }
            id += 1;
        }
    }

    fn add_step(&mut self, from: NodeId, edge: Edge, local: Option<Arc<BodyWait>>) {
        let id = self.steps.len();
        if id == MAX_EDGES {
            self.is_truncated = true;
            return;
        }
        // An edge from the store stays within that store.
        let locker = local.as_ref().map_or(&self[from].locker, |wait| &wait.locker).clone();
        let to = self.node(&locker, &edge.blocked.wants);
        self.nodes[from].outgoing.push(id);
        self.nodes[to].incoming.push(id);
        self.steps.push(Hop { edge, local, from, to });
    }

    /// Returns for each lock whether it is in a cycle, or between two cycles.
    fn without_loose_ends(&self) -> Vec<bool> {
        let mut edges_in: Vec<_> = self.nodes().map(|node| node.incoming.len()).collect();
        let mut edges_out: Vec<_> = self.nodes().map(|node| node.outgoing.len()).collect();
        let mut remains = vec![true; self.nodes.len()];
        let mut open: Vec<_> = (0..self.nodes.len()).collect();
        while let Some(node) = open.pop() {
            let is_loose = edges_in[node] == 0 || edges_out[node] == 0;
            if !is_loose || !remains[node] {
                continue;
            }
            remains[node] = false;
            for Hop { to, .. } in self.steps_from(node) {
                edges_in[*to] -= 1;
                open.push(*to);
            }
            for Hop { from, .. } in self[node].incoming.iter().map(|step| &self.steps[*step]) {
                edges_out[*from] -= 1;
                open.push(*from);
            }
        }
        remains
    }

    /// Returns the shortest cycle that begins with an edge in `own`, which has the edges of one wait, keyed by held
    /// lock.
    fn shortest_cycle<'a>(&'a self, own: &HashMap<NodeId, &'a Hop>, remains: &[bool]) -> Option<Vec<&'a Hop>> {
        let wanted = own.values().next()?.to;
        let mut reached_by: HashMap<NodeId, &Hop> = HashMap::new();
        let mut open = VecDeque::from([wanted]);
        while let Some(node) = open.pop_front() {
            if let Some(closing) = own.get(&node) {
                let path = successors(reached_by.get(&node), |step| reached_by.get(&step.from));
                let mut cycle: Vec<_> = path.chain([closing]).copied().collect();
                cycle.reverse();
                return Some(cycle);
            }
            for step in self.steps_from(node) {
                let is_new = step.to != wanted && !reached_by.contains_key(&step.to);
                if is_new && remains[step.to] {
                    reached_by.insert(step.to, step);
                    open.push_back(step.to);
                }
            }
        }
        None
    }
}

impl Index<NodeId> for Graph {
    type Output = LockNode;

    fn index(&self, id: NodeId) -> &LockNode {
        &self.nodes[id]
    }
}

impl LockNode {
    /// Whether the holder of this lock waits for another lock.
    pub(super) fn has_edges(&self) -> bool {
        !self.outgoing.is_empty()
    }
}
