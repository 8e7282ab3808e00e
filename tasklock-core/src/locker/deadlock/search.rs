//! One search at the store: reads the edges of other processes into the graph, and writes the edges that they need.
//!
//! A search starts from many waits, and reads each remote lock once. What it writes depends on the size of the locker:
//!
//! - A locker with **few edges** writes all edges of these waits, and then reads. That is the quickest way to find a
//!   cycle.
//! - A locker with **many edges** reads first. It writes only the edges behind a lock that another process is known to
//!   want: an edge from the store leads to that lock, or the [`board`] marks it.
//!
//! This finds every cycle. Follow the cycle from a wait of a large locker: all edges are at the store, up to a lock of
//! a large locker. If that is the same locker, an edge from the store leads to its lock. Otherwise the first locker
//! marks the lock.
//!
//! A body may wait for thousands of locks. A large locker writes only the edges that lead to a remote holder that is
//! itself waiting. If the body has no such edge, the locker writes one other edge, to show the other processes that
//! this body waits.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use futures_util::{StreamExt as _, stream};

use super::{
    board,
    edge::Edge,
    graph::{Graph, NodeId},
    schedule::{LONGEST_KEEP, WaitSchedule},
    values,
    waits::{self, BodyWait},
};
use crate::{
    error::lock_error::LockError,
    locker::locker::Locker,
    model::{key::name::Key, lease_id::LeaseId},
};

/// The most calls that a search has in flight.
const CONCURRENT_CALLS: usize = 16;

/// A held key, and the edges for its value.
type Draft = (Key, Vec<(Arc<BodyWait>, Edge)>);

pub(super) struct Search<'a> {
    pub(super) locker: &'a Locker,
    pub(super) schedule: &'a WaitSchedule,
    pub(super) written: &'a mut Written,
    pub(super) graph: &'a mut Graph,
    pub(super) calls: CallOutcomes,
}

impl Search<'_> {
    /// Runs the search. The graph must contain the wanted lock of each wait, and each of those locks must lead to a
    /// remote lock.
    pub(super) async fn run(mut self, waits: &[&Arc<BodyWait>]) -> CallOutcomes {
        let held = held_keys(waits);
        if self.schedule.has_few_edges() {
            let drafts = held.into_iter().map(|key| self.all_edges(key)).collect();
            self.write(drafts).await;
            self.read().await;
        } else {
            self.read().await;
            let marked = self.visit_board(held).await;
            // The bodies of the marked locks may have waits that this search has not started from.
            self.read().await;
            self.write(self.needed_edges(marked)).await;
        }
        self.calls
    }

    /// Reads the edges of all unread locks, including the locks that these edges add. A lock whose read fails gets no
    /// edges.
    async fn read(&mut self) {
        loop {
            let mut reads = Vec::new();
            for node in self.graph.take_unread() {
                let locker = self.graph[node].locker.clone();
                let key = self.graph[node].key.clone();
                reads.push(async move { Ok((node, values::read(&locker, &key).await?)) });
            }
            if reads.is_empty() {
                return;
            }
            for (node, edges) in self.calls.run(reads).await {
                self.graph.add_read(node, edges);
            }
        }
    }

    /// Marks the remote locks of the graph. Adds the `held` keys that are marked to the graph, and returns them.
    async fn visit_board(&mut self, held: Vec<Key>) -> Vec<NodeId> {
        let locker = self.locker;
        let remote = self.graph.nodes().filter(|node| node.is_remote && is_same(&node.locker, locker));
        let visits = board::visits(remote.map(|node| &node.key), held);
        let visits = visits.into_iter().map(|visit| visit.run(locker, LONGEST_KEEP)).collect();
        let marked = self.calls.run(visits).await;
        marked.iter().flatten().map(|key| self.graph.add(locker, key)).collect()
    }

    fn all_edges(&self, held: Key) -> Draft {
        let mut edges = waits::under(self.locker, &held);
        edges.retain(|(wait, _)| wait.is_at(self.locker));
        (held, edges)
    }

    /// Returns the edges of this locker that can be part of a cycle through another process.
    fn needed_edges(&self, marked: Vec<NodeId>) -> Vec<Draft> {
        let graph = &*self.graph;
        let leads_to_remote = graph.leads_to(|node| node.is_remote);
        let leads_to_remote_wait = graph.leads_to(|node| node.is_remote && node.has_edges());
        let mut open = marked;
        open.extend(graph.steps().filter(|step| step.local.is_none()).map(|step| step.to));
        let mut seen = HashSet::new();
        let mut drafts = Vec::new();
        while let Some(node) = open.pop() {
            let is_own = !graph[node].is_remote && is_same(&graph[node].locker, self.locker);
            if !is_own || !seen.insert(node) {
                continue;
            }
            let own_steps = || graph.steps_from(node).filter(|step| is_same(&graph[step.to].locker, self.locker));
            let mut steps: Vec<_> = own_steps().filter(|step| leads_to_remote_wait[step.to]).collect();
            if steps.is_empty() {
                steps.extend(own_steps().find(|step| leads_to_remote[step.to]));
            }
            // A reader follows these edges, so it needs the edges of the next locks, too.
            open.extend(steps.iter().map(|step| step.to));
            let edges = steps.into_iter().filter_map(|step| Some((step.local.clone()?, step.edge.clone())));
            drafts.push((graph[node].key.clone(), edges.collect()));
        }
        drafts
    }

    async fn write(&mut self, drafts: Vec<Draft>) {
        let locker = self.locker;
        let mut writes = Vec::new();
        for (held, edges) in drafts {
            let Some(keep) = edges.iter().map(|(wait, _)| self.schedule.keep(wait.id)).max() else { continue };
            let pages = values::encode(edges.iter().map(|(_, edge)| edge));
            // Record the value before writing it, because a write without a reply may still take effect.
            self.written.note(&held, &pages, edges.iter().map(|(wait, _)| &**wait));
            writes.push(async move {
                values::write(locker, &held, pages, keep).await?;
                edges.iter().for_each(|(wait, _)| wait.note_confirmed(&held));
                Ok(())
            });
        }
        self.calls.run(writes).await;
    }
}

fn is_same(one: &Locker, other: &Locker) -> bool {
    one.driver().id() == other.driver().id()
}

/// Returns the keys that the bodies of these waits hold at the store of the waits. Each key occurs once.
fn held_keys(waits: &[&Arc<BodyWait>]) -> Vec<Key> {
    let mut bodies = HashSet::new();
    let mut seen = HashSet::new();
    let keepers = waits.iter().flat_map(|wait| wait.own_keepers()).filter(|keeper| bodies.insert(keeper.id));
    keepers.flat_map(|keeper| keeper.keys()).filter(|key| seen.insert(*key)).cloned().collect()
}

/// The values that one locker has written, by the key of their lock.
#[derive(Default)]
pub(super) struct Written(HashMap<Key, Value>);

#[derive(Default)]
struct Value {
    /// The last text of each page.
    pages: Vec<String>,
    /// The waits that have had a line in this value, and that still exist.
    waits: BTreeSet<LeaseId>,
}

impl Written {
    fn note<'a>(&mut self, held: &Key, pages: &[String], waits: impl Iterator<Item = &'a BodyWait>) {
        let value = self.0.entry(held.clone()).or_default();
        // If an earlier write had more pages, the extra pages are still at the store, so keep their texts.
        let replaced = pages.len().min(value.pages.len());
        value.pages.splice(..replaced, pages.iter().cloned());
        for wait in waits {
            wait.note_sent(held);
            value.waits.insert(wait.id);
        }
    }

    /// Deletes the values that only these waits have needed.
    pub(super) async fn delete(&mut self, locker: &Locker, ended: &[Arc<BodyWait>]) {
        let mut deletions = Vec::new();
        for wait in ended {
            for held in wait.sent() {
                let Some(value) = self.0.get_mut(&held) else { continue };
                value.waits.remove(&wait.id);
                if value.waits.is_empty() {
                    deletions.extend(self.0.remove(&held).map(|value| values::delete(locker, held, value.pages)));
                }
            }
        }
        CallOutcomes::default().run(deletions).await;
    }
}

/// The outcomes of the calls of one search. A single error does not end the search, because the cycle may be elsewhere.
#[derive(Default)]
pub(super) struct CallOutcomes {
    successes: usize,
    failures: usize,
    pub(super) last_error: Option<LockError>,
}

impl CallOutcomes {
    /// Whether the store rejects values altogether, for example for lack of a permission.
    pub(super) fn are_rejected(&self) -> bool {
        self.successes == 0 && self.last_error.as_ref().is_some_and(|error| !error.is_retryable())
    }

    /// Runs the calls concurrently, and returns the results of those that succeed. Gives up if most calls fail.
    async fn run<T>(&mut self, calls: Vec<impl Future<Output = Result<T, LockError>>>) -> Vec<T> {
        let mut results = Vec::new();
        if self.are_rejected() {
            return results;
        }
        let mut outcomes = stream::iter(calls).buffer_unordered(CONCURRENT_CALLS);
        while self.failures < self.successes + CONCURRENT_CALLS {
            match outcomes.next().await {
                Some(Ok(result)) => {
                    self.successes += 1;
                    results.push(result);
                }
                Some(Err(error)) => {
                    self.failures += 1;
                    self.last_error = Some(error);
                }
                None => break,
            }
        }
        results
    }
}
