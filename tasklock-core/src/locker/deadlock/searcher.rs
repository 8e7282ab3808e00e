//! The task that searches for all long waits of one locker. It exists while there are such waits.
//!
//! The task has two loops, so that a slow store does not delay the report of a cycle within this process:
//!
//! 1. The first loop searches the table of this process for each batch of new waits, and passes them on.
//! 2. The second loop follows the [`WaitSchedule`], and makes one search at a time. Only this loop calls the store.

use std::{
    collections::{BTreeMap, HashSet},
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    join, select,
    sync::mpsc::{UnboundedReceiver, UnboundedSender, WeakUnboundedSender, unbounded_channel},
    time::{Instant, sleep_until},
};

use super::{
    conclusion::{conclude, lasts},
    graph::{Graph, MAX_EDGES},
    schedule::WaitSchedule,
    search::{CallOutcomes, Search, Written},
    waits::{BodyWait, Entered},
};
use crate::{
    locker::locker::Locker,
    model::{key::name::Key, lease_id::LeaseId},
    report::reporter::Report,
    runtime::mutex::lock,
};

/// After this many searches in a row with a failed call, the log warns.
const FAILED_SEARCHES: u32 = 3;
/// The time between two warnings of incomplete searches.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// The searcher of each driver, by the ID of the driver. Only the waits keep a channel open.
static SEARCHERS: Mutex<BTreeMap<usize, WeakUnboundedSender<WaitEvent>>> = Mutex::new(BTreeMap::new());

enum WaitEvent {
    Began(Arc<BodyWait>),
    Ended(Arc<BodyWait>),
}

/// The wait is in the table, and is searched, until this is dropped.
pub(super) struct Registration {
    wait: Arc<BodyWait>,
    entered: Option<Entered>,
    searcher: UnboundedSender<WaitEvent>,
}

impl Registration {
    pub(super) fn new(wait: &Arc<BodyWait>) -> Self {
        let entered = Some(wait.enter());
        let searcher = searcher_of(&wait.locker);
        // This fails only if the runtime has ended, which also ends the wait.
        let _ = searcher.send(WaitEvent::Began(wait.clone()));
        Registration { wait: wait.clone(), entered, searcher }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // Leave the table first, so that no search writes an edge of this wait after its values were deleted.
        self.entered = None;
        let _ = self.searcher.send(WaitEvent::Ended(self.wait.clone()));
    }
}

/// Returns the channel to the searcher of this locker, and starts the searcher if necessary.
fn searcher_of(locker: &Locker) -> UnboundedSender<WaitEvent> {
    let driver = locker.driver();
    let mut searchers = lock(&SEARCHERS);
    if let Some(running) = searchers.get(&driver.id()).and_then(WeakUnboundedSender::upgrade) {
        return running;
    }
    let (sender, events) = unbounded_channel();
    searchers.retain(|_, searcher| searcher.strong_count() > 0);
    searchers.insert(driver.id(), sender.downgrade());
    drop(searchers);

    let (pass_on, passed_on) = unbounded_channel();
    let searcher = Searcher::new(locker);
    driver.runtime().spawn(async { join!(search_new_waits(events, pass_on), searcher.run(passed_on)) });
    sender
}

async fn search_new_waits(mut events: UnboundedReceiver<WaitEvent>, pass_on: UnboundedSender<WaitEvent>) {
    let mut batch = Vec::new();
    while events.recv_many(&mut batch, usize::MAX).await > 0 {
        let mut graph = Graph::default();
        let mut new = Vec::new();
        for event in batch.drain(..) {
            if let WaitEvent::Began(wait) = &event {
                graph.add(&wait.locker, &wait.wanted);
                new.push(wait.clone());
            }
            let _ = pass_on.send(event);
        }
        for cycle in graph.cycles(&new) {
            // The end of an earlier cycle may have ended this one.
            if lasts(&graph, &cycle) {
                conclude(&graph, &cycle);
            }
        }
    }
}

struct Searcher {
    locker: Locker,
    schedule: WaitSchedule,
    written: Written,
    /// How many searches at the store in a row have had a failed call.
    failed_searches: u32,
    next_warning: Instant,
}

impl Searcher {
    fn new(locker: &Locker) -> Self {
        Searcher {
            locker: locker.clone(),
            schedule: WaitSchedule::new(),
            written: Written::default(),
            failed_searches: 0,
            next_warning: Instant::now(),
        }
    }

    async fn run(mut self, mut events: UnboundedReceiver<WaitEvent>) {
        loop {
            let mut batch = Vec::new();
            select! {
                biased;
                count = events.recv_many(&mut batch, usize::MAX) => match count {
                    0 => return,
                    _ => self.note(batch).await,
                },
                () = sleep_or_hang(self.schedule.next_search()) => {}
            }
            // Check after events too, so that a steady stream of events cannot starve the searches.
            if self.schedule.next_search().is_some_and(|time| time <= Instant::now()) {
                self.search().await;
            }
        }
    }

    async fn note(&mut self, events: Vec<WaitEvent>) {
        let mut ended = Vec::new();
        for event in events {
            match event {
                WaitEvent::Began(wait) => self.schedule.add(wait),
                WaitEvent::Ended(wait) => {
                    self.schedule.remove(wait.id);
                    ended.push(wait);
                }
            }
        }
        self.written.delete(&self.locker, &ended).await;
    }

    /// Searches for the waits that are due.
    async fn search(&mut self) {
        let due = self.schedule.due();
        let mut graph = Graph::default();
        let wanted: Vec<_> = due.iter().map(|wait| graph.add(&wait.locker, &wait.wanted)).collect();
        let leads_to_remote = graph.leads_to(|node| node.is_remote);
        let mut at_store = Vec::new();
        for (wait, node) in due.iter().zip(wanted) {
            if leads_to_remote[node] && self.schedule.uses_store(wait.id) {
                at_store.push(wait);
            }
        }
        if !at_store.is_empty() {
            let Searcher { locker, schedule, written, .. } = self;
            let search = Search { locker, schedule, written, graph: &mut graph, calls: CallOutcomes::default() };
            let calls = search.run(&at_store).await;
            self.note_calls(calls, &at_store);
        }
        if let Some(wait) = due.first().filter(|_| graph.is_truncated()) {
            self.warn(&wait.wanted, format!("it follows at most {MAX_EDGES} pairs of a held and a wanted key"));
        }
        let suspected = self.judge(&graph, &due);
        self.schedule.plan(&due, &suspected);
    }

    /// Concludes the proven cycles. Returns the waits of the cycles that some process may still have to prove.
    fn judge(&mut self, graph: &Graph, due: &[Arc<BodyWait>]) -> HashSet<LeaseId> {
        let mut suspected = HashSet::new();
        for cycle in graph.cycles(due) {
            let Some(finder) = self.schedule.entry(cycle[0].edge.wait) else { continue };
            if !lasts(graph, &cycle) {
                continue;
            }
            if finder.suspicion.is_proven_by(cycle.iter().map(|step| (&step.edge, step.local.is_none()))) {
                conclude(graph, &cycle);
            }
            if finder.suspicion.is_urgent() {
                suspected.extend(cycle.iter().map(|step| step.edge.wait));
            }
        }
        suspected
    }

    fn note_calls(&mut self, calls: CallOutcomes, waits: &[&Arc<BodyWait>]) {
        let are_rejected = calls.are_rejected();
        let Some(error) = calls.last_error else {
            self.failed_searches = 0;
            return;
        };
        let key = &waits[0].wanted;
        if are_rejected {
            // No warning, because a user without the permission for values is a valid set-up.
            for wait in waits {
                if let Some(entry) = self.schedule.entry(wait.id) {
                    entry.uses_store = false;
                }
            }
        } else {
            self.failed_searches += 1;
            if self.failed_searches >= FAILED_SEARCHES {
                self.warn(key, error.to_string());
            }
        }
        self.locker.driver().report(key, Report::NotSearched { error });
    }

    fn warn(&mut self, key: &Key, cause: String) {
        let now = Instant::now();
        if self.next_warning <= now {
            self.next_warning = now + WARNING_INTERVAL;
            self.locker.driver().report(key, Report::PartlySearched { cause });
        }
    }
}

async fn sleep_or_hang(until: Option<Instant>) {
    match until {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}
