//! [`Owned`]: the shards of this instance, each with its task.
//!
//! A task runs the work once, backs off, and releases the lock. The instance then tries the lock again at once, for a new
//! token. So the shard is free for one round trip. An instance below its share can take it in that gap, for example if
//! this instance seems dead. So can an instance whose inspections have all fallen into such gaps for two rounds.

use std::{
    collections::BTreeMap,
    future::{Future, pending},
    panic::resume_unwind,
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    select,
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::{
    failures::Streak,
    plan::{OwnedShard, State},
    settings::Settings,
    shard::Shard,
};
use crate::{
    leaders::term::{BETWEEN_TERMS, InstantEnds, Term},
    locker::{guard::Guard, lease::Lease, running, scope},
    report::observer::Observed,
    runtime::{clock::rounded, mutex::lock},
};

/// The result of a shard's work, with the error as text.
pub(super) type WorkResult = Result<(), String>;

pub(super) struct Owned<'a, F> {
    settings: &'a Settings,
    work: F,
    slots: BTreeMap<u32, ShardWork>,
    /// Each task returns the number of its shard, and the time until the lock is to be tried again.
    tasks: JoinSet<(u32, Duration)>,
    stop: &'a CancellationToken,
}

struct ShardWork {
    /// Cancelled when the shard is to move.
    stop: CancellationToken,
    since: Instant,
    streak: Arc<Mutex<Streak>>,
    instant_ends: InstantEnds,
    /// When to acquire the lock again. `None` while the task runs.
    restart: Option<Instant>,
}

/// One run of the work of a shard.
struct ShardRun {
    settings: Settings,
    shard: Shard,
    stop: CancellationToken,
    streak: Arc<Mutex<Streak>>,
    instant_ends: InstantEnds,
}

/// Shows a shard in the status and the gauge, until this is dropped.
struct Shown {
    settings: Settings,
    shard: Shard,
}

impl<'a, F, Fut> Owned<'a, F>
where
    F: FnMut(Shard) -> Fut,
    Fut: Future<Output = WorkResult> + Send + 'static,
{
    pub(super) fn new(settings: &'a Settings, stop: &'a CancellationToken, work: F) -> Self {
        Owned { settings, work, slots: BTreeMap::new(), tasks: JoinSet::new(), stop }
    }

    /// Returns the shards that have a task here, or are about to get one.
    pub(super) fn shards(&self, now: Instant) -> Vec<OwnedShard> {
        let shard = |(index, slot): (&u32, &ShardWork)| {
            let state = if slot.stop.is_cancelled() { State::Leaving } else { lock(&slot.streak).state(now) };
            OwnedShard { index: *index, since: slot.since, state }
        };
        self.slots.iter().map(shard).collect()
    }

    /// Starts the work of a shard. `since` and `streak` apply unless this is a restart.
    pub(super) fn start(&mut self, index: u32, guard: Guard, since: Instant, streak: Streak) {
        let new = || ShardWork {
            stop: self.stop.child_token(),
            since,
            streak: Arc::new(Mutex::new(streak)),
            instant_ends: InstantEnds::default(),
            restart: None,
        };
        let slot = self.slots.entry(index).or_insert_with(new);
        slot.restart = None;
        lock(&slot.streak).start(Instant::now());

        let shard = Shard { index, count: self.settings.count, term: Term::new(guard.lease().clone()) };
        let shown = Shown::new(self.settings.clone(), shard.clone());
        let work = Box::pin((self.work)(shard.clone()));
        let run = ShardRun {
            settings: self.settings.clone(),
            shard,
            stop: slot.stop.clone(),
            streak: slot.streak.clone(),
            instant_ends: slot.instant_ends.clone(),
        };
        let task = async move {
            let options = run.settings.lock.body_options();
            let was_held = running::run(guard.into(), options, |_: Lease| run.work_and_back_off(work, shown)).await;
            lock(&run.streak).interrupt(Instant::now());
            // After a loss, delay the restart, so that an operator who broke the lock has time to take it.
            let delay = if matches!(was_held, Ok(true)) { Duration::ZERO } else { BETWEEN_TERMS };
            (index, delay)
        };
        self.tasks.spawn(scope::carried(task).in_current_span());
    }

    /// Ends the work of a shard within the grace period, and releases its lock. Does nothing if the shard is not here.
    pub(super) fn give_up(&mut self, index: u32) {
        let Some(slot) = self.slots.get(&index) else { return };
        slot.stop.cancel();
        if slot.restart.is_some() {
            self.slots.remove(&index);
        }
    }

    pub(super) fn next_restart(&self) -> Option<Instant> {
        self.slots.values().filter_map(|slot| slot.restart).min()
    }

    /// Returns the shards whose work is to begin again. The caller starts each of them, or gives it up.
    pub(super) fn due(&self, now: Instant) -> Vec<u32> {
        let is_due = |slot: &ShardWork| slot.restart.is_some_and(|restart| restart <= now);
        self.slots.iter().filter(|(_, slot)| is_due(slot)).map(|(index, _)| *index).collect()
    }

    /// Waits for the end of one task.
    ///
    /// # Cancel safety
    ///
    /// No task's result is lost if this future is dropped.
    pub(super) async fn ended(&mut self) {
        let (index, delay) = match self.tasks.join_next().await {
            Some(Ok(ended)) => ended,
            Some(Err(error)) if error.is_panic() => resume_unwind(error.into_panic()),
            // The task was cancelled because the runtime is shutting down.
            Some(Err(_)) => return,
            None => pending().await,
        };
        match self.slots.get_mut(&index).filter(|slot| !slot.stop.is_cancelled()) {
            Some(slot) => slot.restart = Some(Instant::now() + delay),
            None => _ = self.slots.remove(&index),
        }
    }

    pub(super) async fn all_ended(&mut self) {
        while !self.tasks.is_empty() {
            self.ended().await;
        }
    }
}

impl ShardRun {
    /// Runs the work once, and then backs off before its restart. Returns whether the lock is still held.
    async fn work_and_back_off(&self, work: Pin<Box<impl Future<Output = WorkResult>>>, shown: Shown) -> bool {
        let mut shown = Some(shown);
        let mut result = None;
        let work = self.instant_ends.watch(&self.settings.lock, work, Result::is_ok);
        let work = async { result = Some(work.await) };
        self.shard.limit(work, &self.stop, self.settings.grace, || shown = None).await;

        // Ignore the result of cancelled work, which often reports the cancellation as an error.
        let was_told_to_end = self.stop.is_cancelled() || self.shard.end.is_cancelled();
        // Stops the tasks that the work has spawned.
        self.shard.end.cancel();
        if let Some(result) = result.filter(|_| !was_told_to_end) {
            let backoff = self.record(result);
            select! {
                () = sleep(backoff) => {}
                () = self.stop.cancelled() => {}
                _ = self.shard.ended() => {}
            }
        }
        self.shard.is_held()
    }

    /// Records the result of the work, and reports a failure. Returns the backoff before the restart.
    fn record(&self, result: WorkResult) -> Duration {
        let Err(error) = result else { return lock(&self.streak).succeed() };
        let backoff = lock(&self.streak).fail(Instant::now());
        let index = self.shard.index;
        self.settings.observe(|key| Observed::ShardFailed { key, index });
        self.settings.warn(format!("shard {index} has failed; restarting it in {:?}: {error}", rounded(backoff)));
        backoff
    }
}

impl Shown {
    fn new(settings: Settings, shard: Shard) -> Self {
        let index = shard.index;
        settings.observe(|key| Observed::ShardStarted { key, index, token: shard.fencing_token() });
        settings.status.send_modify(|owned| {
            let position = owned.partition_point(|other| other.index < index);
            owned.insert(position, shard.clone());
        });
        Shown { settings, shard }
    }
}

impl Drop for Shown {
    fn drop(&mut self) {
        let Shown { settings, shard } = &*self;
        settings.observe(|key| Observed::ShardEnded { key, index: shard.index, owned: shard.held() });
        settings.status.send_modify(|owned| owned.retain(|other| other.end != shard.end));
    }
}
