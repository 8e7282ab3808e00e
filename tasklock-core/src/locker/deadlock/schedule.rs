//! [`WaitSchedule`]: the long waits of one locker, and when each of them is searched next.
//!
//! A new wait is due at once. Its intervals then grow by half, from 1 s to 15 s. All waits with the longest interval are due
//! together, so they share one search. A wait in a cycle that awaits its proof has the shortest interval.
//!
//! One search covers a limited number of wanted keys. Waits with an edge at the store go first, because another process
//! may need their counters. While a cycle awaits its proof (see `Suspicion`), searches are small, so that other waits
//! do not delay the proof.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use super::{suspicion::Suspicion, values, waits::BodyWait};
use crate::model::lease_id::LeaseId;

const FIRST_INTERVAL: Duration = Duration::from_secs(1);
const SHORTEST_INTERVAL: Duration = Duration::from_millis(500);
const LONGEST_INTERVAL: Duration = Duration::from_secs(15);
/// How long a value stays at the store after the next search is due.
const MARGIN: Duration = Duration::from_secs(10);
/// A value with this lifetime lasts until the next search of any wait.
pub(super) const LONGEST_KEEP: Duration = LONGEST_INTERVAL.saturating_add(MARGIN);
/// The most wanted keys from which one search starts.
const MAX_WANTED: usize = 2_048;
const MAX_WANTED_DURING_PROOF: usize = 128;
/// Above this number of edges, a locker writes only the edges that other processes need.
const FEW_EDGES: usize = 64;

pub(super) struct WaitSchedule {
    entries: BTreeMap<LeaseId, ScheduledWait>,
    /// The sum of [`ScheduledWait::edges`].
    edges: usize,
    /// The waits in cycles that await their proof.
    suspected: HashSet<LeaseId>,
    /// No entry is due before this time.
    next_search: Option<Instant>,
    /// A locker with many edges makes no search before this time, so that each search serves many waits.
    rests_until: Instant,
    /// When the waits with the longest interval are due.
    common_search: Instant,
}

pub(super) struct ScheduledWait {
    wait: Arc<BodyWait>,
    /// The number of edges that the wait could write.
    edges: usize,
    due: Instant,
    /// The interval after the next search.
    interval: Duration,
    pub(super) suspicion: Suspicion,
    /// False if the store has no short-lived values, or has rejected them.
    pub(super) uses_store: bool,
}

impl WaitSchedule {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        WaitSchedule {
            entries: BTreeMap::new(),
            edges: 0,
            suspected: HashSet::new(),
            next_search: None,
            rests_until: now,
            common_search: now,
        }
    }

    pub(super) fn add(&mut self, wait: Arc<BodyWait>) {
        let due = Instant::now();
        let edges = wait.own_keepers().map(|keeper| keeper.size()).sum();
        let uses_store = values::exist_at(&wait.locker);
        let entry =
            ScheduledWait { wait, edges, due, interval: FIRST_INTERVAL, suspicion: Suspicion::default(), uses_store };
        self.entries.insert(entry.wait.id, entry);
        self.edges += edges;
        self.next_search = Some(self.next_search.map_or(due, |next| next.min(due)));
    }

    pub(super) fn remove(&mut self, wait: LeaseId) {
        self.suspected.remove(&wait);
        self.edges -= self.entries.remove(&wait).map_or(0, |entry| entry.edges);
    }

    pub(super) fn entry(&mut self, wait: LeaseId) -> Option<&mut ScheduledWait> {
        self.entries.get_mut(&wait)
    }

    pub(super) fn uses_store(&self, wait: LeaseId) -> bool {
        self.entries.get(&wait).is_some_and(|entry| entry.uses_store)
    }

    pub(super) fn has_few_edges(&self) -> bool {
        self.edges <= FEW_EDGES
    }

    /// Returns how long the store has to keep an edge of this wait.
    pub(super) fn keep(&self, wait: LeaseId) -> Duration {
        self.entries.get(&wait).map_or(FIRST_INTERVAL, |entry| entry.interval) + MARGIN
    }

    pub(super) fn next_search(&self) -> Option<Instant> {
        self.next_search.map(|next| if self.has_few_edges() { next } else { next.max(self.rests_until) })
    }

    /// Returns the waits for the next search, in the order of their IDs. So the same wait finds a cycle each time.
    pub(super) fn due(&self) -> Vec<Arc<BodyWait>> {
        let now = Instant::now();
        let mut due: Vec<_> = self.entries.values().filter(|entry| entry.due <= now).collect();
        due.sort_by_cached_key(|entry| (!self.suspected.contains(&entry.wait.id), !entry.wait.has_sent(), entry.due));
        let most = if self.suspected.is_empty() { MAX_WANTED } else { MAX_WANTED_DURING_PROOF };
        let mut wanted = HashSet::new();
        due.retain(|entry| {
            if wanted.len() < most || self.suspected.contains(&entry.wait.id) {
                wanted.insert(&entry.wait.wanted);
            }
            wanted.contains(&entry.wait.wanted)
        });
        due.sort_unstable_by_key(|entry| entry.wait.id);
        due.into_iter().map(|entry| entry.wait.clone()).collect()
    }

    /// Schedules the next search for the waits that were just `searched`. The `suspected` waits are in cycles that
    /// await their proof.
    pub(super) fn plan(&mut self, searched: &[Arc<BodyWait>], suspected: &HashSet<LeaseId>) {
        let now = Instant::now();
        let others = searched.iter().map(|wait| &wait.id).filter(|id| !suspected.contains(id));
        for id in others.chain(suspected) {
            let Some(entry) = self.entries.get_mut(id) else { continue };
            let interval = if suspected.contains(id) {
                self.suspected.insert(*id);
                SHORTEST_INTERVAL
            } else {
                self.suspected.remove(id);
                entry.interval
            };
            if interval == LONGEST_INTERVAL && self.common_search <= now {
                self.common_search = now + LONGEST_INTERVAL;
            }
            entry.due = if interval == LONGEST_INTERVAL { self.common_search } else { now + interval };
            entry.interval = LONGEST_INTERVAL.min(interval * 3 / 2);
        }
        self.next_search = self.entries.values().map(|entry| entry.due).min();
        self.rests_until = now + SHORTEST_INTERVAL;
    }
}
