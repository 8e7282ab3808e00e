//! [`Tasks`]: the tasks of one key that wait for the lock, hold it, or release it.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use tokio::sync::oneshot;

use super::{
    extension_queue::ExtensionQueue,
    followup::{Followup, Released},
    hold::{Hold, HoldStatus},
    in_transit::TransitMark,
    mailbox::Mailbox,
    services::Services,
};
use crate::{
    engine::{CallId, TaskId, Waiter},
    error::backend_error::BackendError,
    model::{holder::Holder, key::name::Key, lease_id::LeaseId},
    report::reporter::Report,
    runtime::clock::Mono,
};

/// The tasks of one key. `task_timers.rs` runs their timers, and `notes.rs` records the store's replies for them.
pub(super) struct Tasks {
    pub(super) key: Key,
    /// In the order of their IDs.
    pub(super) tasks: VecDeque<Task>,
    pub(super) extras: Option<Box<Extras>>,
    /// When to call [`Tasks::check`].
    pub(super) check_at: Mono,
    /// When to check next that the waiters are still being polled.
    pub(super) liveness_check_at: Mono,
}

/// State that most locks never need. It is allocated on demand, because a process can hold very many locks.
#[derive(Default)]
pub(super) struct Extras {
    /// Pending waits for a notification or for admission. Dropping a sender cancels its wait.
    pub(super) waits: Vec<(CallId, oneshot::Sender<()>)>,
    /// The leases with an overdue renewal. A dropped sender ends the wait for its reply.
    pub(super) overdue: Vec<(LeaseId, oneshot::Sender<()>)>,
    pub(super) extensions: ExtensionQueue,
    /// The holder that the store named last, and when.
    pub(super) holder: Option<(Mono, Arc<Holder>)>,
    /// The last error of the store.
    pub(super) error: Option<BackendError>,
    /// No call has succeeded since that error.
    pub(super) is_failing: bool,
    /// The tasks up to this one have been reported as waiting.
    pub(super) observed_until: Option<TaskId>,
}

pub(super) struct Task {
    pub(super) id: TaskId,
    pub(super) caller: Requester,
    /// The start of the acquisition.
    pub(super) since: Mono,
    /// When to warn next about a long wait or hold. Each interval is twice as long as the one before.
    pub(super) warn_at: Mono,
    /// Whether this acquisition has waited for another holder, which shows that the store has worked.
    pub(super) has_waited: bool,
    pub(super) stage: Stage,
}

/// The tokio task that has begun an acquisition, or its thread outside of tasks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Requester {
    Task(tokio::task::Id),
    Thread(std::thread::ThreadId),
}

impl Requester {
    fn current() -> Self {
        tokio::task::try_id().map_or_else(|| Requester::Thread(std::thread::current().id()), Requester::Task)
    }
}

pub(super) enum Stage {
    Waiting {
        /// `None` during the step that enqueues the task.
        mailbox: Option<Arc<Mailbox>>,
        /// The wait has been reported to the observer, or needs no report.
        observed: bool,
    },
    Holding {
        hold: Arc<Hold>,
        lease: LeaseId,
        /// The time of the grant, or of the reply to the last renewal.
        renewed: Mono,
        /// The mailbox that contains the lock until the task picks it up.
        offered: Option<Arc<Mailbox>>,
    },
    Releasing {
        hold: Arc<Hold>,
        /// Where the outcome goes, and until when the caller waits for it.
        reply: Option<(Mono, oneshot::Sender<Released>)>,
        /// The entry in `Driver::releases`, if the guard was dropped.
        mark: Option<Box<TransitMark>>,
    },
}

/// A task has to pick up its lock within this time.
pub(super) const PICK_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// How often waiters have to show that the runtime polls them.
pub(super) const LIVENESS_INTERVAL: Duration = Duration::from_secs(10);
/// An unused slot is kept as a spare only if its task list has at most this capacity.
const MAX_SPARE_CAPACITY: usize = 16;

impl Tasks {
    pub(super) fn new(key: Key) -> Self {
        // Most locks have one task at a time.
        Tasks {
            key,
            tasks: VecDeque::with_capacity(1),
            extras: None,
            check_at: Mono::NEVER,
            liveness_check_at: Mono::NEVER,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(super) fn is_alone(&self) -> bool {
        self.tasks.len() == 1
    }

    /// Resets the state once no task needs the lock, so that the slot can be reused.
    pub(super) fn forget(&mut self) {
        self.extras = None;
        self.check_at = Mono::NEVER;
        self.liveness_check_at = Mono::NEVER;
    }

    /// Whether the task list has grown too large to keep for reuse.
    pub(super) fn has_grown(&self) -> bool {
        self.tasks.capacity() > MAX_SPARE_CAPACITY
    }

    pub(super) fn add(&mut self, services: &Services, waiter: &Waiter) {
        let Waiter { task: id, since, .. } = *waiter;
        debug_assert!(self.get(id).is_none(), "a task has one entry");
        let observed = !services.reporter.audience.is_present() || waiter.is_try();
        let warn_at = since.after(waiter.options.warn_after);
        let stage = Stage::Waiting { mailbox: None, observed };
        let task = Task { id, caller: Requester::current(), since, warn_at, has_waited: false, stage };
        if let Some(extras) = &mut self.extras {
            // A task that waits again keeps its ID.
            extras.observed_until.take_if(|until| *until >= id);
        }
        if self.tasks.back().is_none_or(|last| last.id < id) {
            return self.tasks.push_back(task);
        }
        // A task that has lost its lock before it could use it returns to its position.
        let position = self.tasks.partition_point(|other| other.id < id);
        self.tasks.insert(position, task);
    }

    /// Creates the mailbox in which a waiting task will receive its lock, and schedules the task's checks.
    pub(super) fn mailbox(&mut self, id: TaskId, now: Mono, is_held: bool, followup: &mut Followup) -> Arc<Mailbox> {
        let new = Arc::<Mailbox>::default();
        if let Some(Task { warn_at, has_waited, stage: Stage::Waiting { mailbox, observed }, .. }) = self.get(id) {
            *has_waited |= is_held;
            *mailbox = Some(new.clone());
            let warn_at = *warn_at;
            let is_unreported = is_held && !std::mem::replace(observed, true);
            if is_unreported {
                followup.report(&self.key, Report::Waiting { position: None });
            }
            if self.liveness_check_at == Mono::NEVER {
                self.liveness_check_at = now.after(LIVENESS_INTERVAL);
            }
            self.check_at = self.check_at.min(warn_at).min(self.liveness_check_at);
        }
        new
    }

    /// Removes a waiter, or moves a holder to `Stage::Releasing`, where it stays until its release has ended.
    pub(super) fn end(&mut self, id: TaskId) {
        let Some(task) = self.get(id) else { return };
        // The stage is taken out of the task, because the hold moves from one stage to the next.
        match std::mem::replace(&mut task.stage, Stage::Waiting { mailbox: None, observed: true }) {
            Stage::Waiting { .. } => drop(self.remove(id)),
            Stage::Holding { hold, .. } => task.stage = Stage::Releasing { hold, reply: None, mark: None },
            // A lock that was taken back from this task.
            releasing @ Stage::Releasing { .. } => task.stage = releasing,
        }
    }

    /// Sets the receiver of a release's outcome.
    pub(super) fn reply_to(&mut self, id: TaskId, until: Mono, to: oneshot::Sender<Released>) {
        if let Some(Task { stage: Stage::Releasing { reply, .. }, .. }) = self.get(id) {
            *reply = Some((until, to));
            self.check_at = self.check_at.min(until);
        }
    }

    pub(super) fn extras_mut(&mut self) -> &mut Extras {
        self.extras.get_or_insert_default()
    }

    /// Removes the waits that match `ended`, which cancels them if they are still pending.
    pub(super) fn waits_ended(&mut self, ended: impl Fn(CallId) -> bool) {
        if let Some(extras) = &mut self.extras {
            extras.waits.retain(|(id, _)| !ended(*id));
        }
    }

    /// Returns a signal for the end of this wait.
    pub(super) fn waits_for(&mut self, id: CallId) -> oneshot::Receiver<()> {
        let (stop, stopped) = oneshot::channel();
        self.extras_mut().waits.push((id, stop));
        stopped
    }

    /// Whether the driver waits for an overdue renewal of this lease.
    pub(super) fn is_overdue(&self, lease: LeaseId) -> bool {
        self.extras.iter().flat_map(|extras| &extras.overdue).any(|(id, stop)| *id == lease && !stop.is_closed())
    }

    /// Stops waiting for the reply to this lease's overdue renewal.
    pub(super) fn overdue_ended(&mut self, lease: LeaseId) {
        if let Some(extras) = &mut self.extras {
            extras.overdue.retain(|(id, _)| *id != lease);
        }
    }

    /// The holds of the tasks that have the lock.
    pub(super) fn holds(&self) -> impl Iterator<Item = (&Arc<Hold>, LeaseId)> {
        self.tasks.iter().filter_map(|task| match &task.stage {
            Stage::Holding { hold, lease, offered, .. } if hold.status() == HoldStatus::Held => {
                let is_picked_up = offered.as_ref().is_none_or(|mailbox| !mailbox.has_lock());
                is_picked_up.then_some((hold, *lease))
            }
            _ => None,
        })
    }

    pub(super) fn waiting(&self) -> usize {
        self.tasks.iter().filter(|task| matches!(task.stage, Stage::Waiting { .. })).count()
    }

    /// The holds that have guards, held or lost.
    pub(super) fn guards(&self) -> impl Iterator<Item = &Arc<Hold>> {
        self.tasks
            .iter()
            .filter_map(|task| if let Stage::Holding { hold, .. } = &task.stage { Some(hold) } else { None })
    }

    pub(super) fn get(&mut self, id: TaskId) -> Option<&mut Task> {
        let index = self.position(id)?;
        self.tasks.get_mut(index)
    }

    pub(super) fn remove(&mut self, id: TaskId) -> Option<Task> {
        match self.position(id)? {
            0 => self.tasks.pop_front(),
            index => self.tasks.remove(index),
        }
    }

    fn position(&self, id: TaskId) -> Option<usize> {
        if self.tasks.front()?.id == id {
            return Some(0);
        }
        self.tasks.binary_search_by_key(&id, |task| task.id).ok()
    }
}

/// Returns the time of the next warning: when the time since `start` has doubled.
pub(super) fn twice(start: Mono, now: Mono) -> Mono {
    start.after(now.since(start).saturating_mul(2))
}

#[cfg(test)]
mod tests {
    use tokio::task::yield_now;

    use crate::{Locker, MemoryLock};

    /// The key stays in use meanwhile.
    #[tokio::test]
    async fn nothing_remains_of_a_wait_that_ended_with_a_grant() {
        let store = MemoryLock::new();
        let [here, there] = [(); 2].map(|()| Locker::new(store.clone()).expect("a locker").semaphore("job", 2));
        let _kept = here.acquire().await.expect("a permit");
        let locker = here.locker().expect("a locker");
        for _ in 0..3 {
            let held = there.acquire().await.expect("a permit");
            let waiting = tokio::spawn({
                let here = here.clone();
                async move { here.acquire().await.map(drop) }
            });
            while locker.inspect("job").await.expect("an answer").waiters == Some(0) {
                yield_now().await;
            }
            drop(held);
            waiting.await.expect("no panic").expect("a permit");
        }
        let driver = locker.driver();
        for place in driver.in_use() {
            let mut stripe = driver.stripes.at(place.stripe.into());
            assert_eq!(stripe.slot(place.slot).map(|slot| slot.tasks.extras_mut().waits.len()), Some(0));
        }
    }
}
