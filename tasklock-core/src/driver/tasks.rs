//! [`Tasks`]: the tasks of one key that wait for the lock, hold it, or release it.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::sync::oneshot;

use super::{
    after::{After, Extended, Later, Outcome},
    calls::Reply,
    env::Env,
    hold::{Hold, Status},
    seat::Seat,
};
use crate::{
    backend::Intent,
    clock::Mono,
    engine::{Answer, Call, CallId, Change, Input, StoreCall, TaskId},
    error::BackendError,
    holder::Holder,
    key::name::Key,
    lease_id::LeaseId,
    options::{Options, Ttl},
    report::reporter::Report,
};

pub(super) struct Tasks {
    pub(super) key: Key,
    /// In the order of their IDs.
    tasks: VecDeque<Task>,
    pub(super) rare: Option<Box<Rare>>,
    /// When to call [`Tasks::check`].
    pub(super) check_at: Mono,
    /// When the waiters have to show the next sign of life.
    signs_due: Mono,
}

/// What most locks never need. A process can hold very many locks, so each one should be small.
#[derive(Default)]
pub(super) struct Rare {
    /// Waits under way. A dropped sender ends its wait.
    pub(super) waits: Vec<(CallId, oneshot::Sender<()>)>,
    /// The first one of each task is under way.
    pub(super) extensions: Vec<Extension>,
    /// The extensions whose turn has come.
    pub(super) due: Vec<Input>,
    /// The holder that the store named last, and when.
    pub(super) holder: Option<(Mono, Arc<Holder>)>,
    /// The last error of the store.
    pub(super) error: Option<BackendError>,
}

pub(super) struct Task {
    pub(super) id: TaskId,
    /// The start of the acquisition.
    pub(super) since: Mono,
    /// When the log mentions this task. Each interval is twice as long as the one before.
    pub(super) warn_at: Mono,
    pub(super) stage: Stage,
}

pub(super) enum Stage {
    Waiting {
        /// `None` during the step that enqueues the task.
        seat: Option<Arc<Seat>>,
        /// No observer needs to learn that this task waits.
        observed: bool,
    },
    Holding {
        hold: Arc<Hold>,
        lease: LeaseId,
        /// The time of the grant, or of the reply to the last renewal.
        renewed: Mono,
        /// Where the lock is until the task picks it up.
        offered: Option<Arc<Seat>>,
    },
    Releasing {
        hold: Arc<Hold>,
        /// Where the outcome goes, and until when the caller waits for it.
        reply: Option<(Mono, oneshot::Sender<Outcome>)>,
    },
}

/// A renewal that a holder has requested.
pub(super) struct Extension {
    pub(super) task: TaskId,
    pub(super) change: Change,
    /// For [`Change::Value`].
    pub(super) value: Option<(String, Ttl)>,
    pub(super) reply: oneshot::Sender<Extended>,
}

/// A task has to pick up its lock within this time.
pub(super) const PICK_UP: Duration = Duration::from_secs(1);
/// How often waiters have to show that the runtime polls them.
const SIGN_OF_LIFE: Duration = Duration::from_secs(10);
/// The shortest pause between two warnings. It limits the work for a key with many waiters.
const WARNING_PAUSE: Duration = Duration::from_secs(1);
/// A lock that is held for this many ttls may be forgotten.
const LONG_HOLD: u32 = 10;
/// For how many tasks an unused key keeps room.
const MOST_KEPT: usize = 16;

impl Tasks {
    pub(super) fn new(key: Key) -> Self {
        // Most locks have one task at a time.
        Tasks { key, tasks: VecDeque::with_capacity(1), rare: None, check_at: Mono::NEVER, signs_due: Mono::NEVER }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(super) fn is_alone(&self) -> bool {
        self.tasks.len() == 1
    }

    /// No task needs the lock. The next one starts with a clean slate.
    pub(super) fn forget(&mut self) {
        (self.rare, self.check_at, self.signs_due) = (None, Mono::NEVER, Mono::NEVER);
    }

    /// Whether the lists of this key have grown for many tasks.
    pub(super) fn has_grown(&self) -> bool {
        self.tasks.capacity() > MOST_KEPT
    }

    pub(super) fn add(&mut self, env: &Env, id: TaskId, since: Mono, options: &Options) {
        let observed = env.reporter.observer.is_none() || options.is_try();
        let (warn_at, stage) = (since.after(options.warn_after), Stage::Waiting { seat: None, observed });
        let task = Task { id, since, warn_at, stage };
        if self.tasks.back().is_none_or(|last| last.id < id) {
            return self.tasks.push_back(task);
        }
        // A task that has lost its lock before it could use it returns to its position.
        let position = self.tasks.partition_point(|other| other.id < id);
        self.tasks.insert(position, task);
    }

    /// The task has to wait. Returns where it will receive its lock.
    pub(super) fn seat(&mut self, id: TaskId, now: Mono, is_held: bool, after: &mut After) -> Arc<Seat> {
        let new = Arc::<Seat>::default();
        if let Some(Task { warn_at, stage: Stage::Waiting { seat, observed }, .. }) = self.get(id) {
            *seat = Some(new.clone());
            let (warn_at, is_news) = (*warn_at, is_held && !std::mem::replace(observed, true));
            if is_news {
                after.report(&self.key, Report::Waiting { position: None });
            }
            if self.signs_due == Mono::NEVER {
                self.signs_due = now.after(SIGN_OF_LIFE);
            }
            self.check_at = self.check_at.min(warn_at).min(self.signs_due);
        }
        new
    }

    /// The task no longer waits for the lock, or no longer needs it.
    pub(super) fn is_done(&mut self, id: TaskId) {
        let Some(task) = self.get(id) else { return };
        // The stage is taken out of the task, because the hold moves from one stage to the next.
        match std::mem::replace(&mut task.stage, Stage::Waiting { seat: None, observed: true }) {
            Stage::Waiting { .. } => drop(self.remove(id)),
            Stage::Holding { hold, .. } => task.stage = Stage::Releasing { hold, reply: None },
            // A lock that was taken back from this task.
            releasing @ Stage::Releasing { .. } => task.stage = releasing,
        }
    }

    /// Sets the receiver of a release's outcome.
    pub(super) fn reply_to(&mut self, id: TaskId, until: Mono, to: oneshot::Sender<Outcome>) {
        if let Some(Task { stage: Stage::Releasing { reply, .. }, .. }) = self.get(id) {
            *reply = Some((until, to));
            self.check_at = self.check_at.min(until);
        }
    }

    pub(super) fn with_rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }

    /// Forgets these waits, and ends those under way.
    pub(super) fn waits_ended(&mut self, ended: impl Fn(CallId) -> bool) {
        if let Some(rare) = &mut self.rare {
            rare.waits.retain(|(id, _)| !ended(*id));
        }
    }

    /// Adds an extension. Returns the input for the engine, which accepts one of each task at a time.
    pub(super) fn extend(&mut self, extension: Extension) -> Option<Input> {
        let Extension { task, change, .. } = extension;
        let is_first = self.extension(task).is_none();
        self.with_rare().extensions.push(extension);
        is_first.then_some(Input::Extend { task, change })
    }

    /// The extension of this task that is under way.
    pub(super) fn extension(&mut self, task: TaskId) -> Option<&mut Extension> {
        self.rare.as_mut()?.extensions.iter_mut().find(|extension| extension.task == task)
    }

    /// Removes the extension that has ended. The next extension of this task is due.
    pub(super) fn extended(&mut self, task: TaskId) -> Option<Extension> {
        let Rare { extensions, due, .. } = self.rare.as_deref_mut()?;
        let ended = extensions.remove(extensions.iter().position(|extension| extension.task == task)?);
        let next = extensions.iter().find(|extension| extension.task == task);
        due.extend(next.map(|next| Input::Extend { task, change: next.change }));
        Some(ended)
    }

    /// The holds of the tasks that have the lock.
    pub(super) fn holds(&self) -> impl Iterator<Item = (&Arc<Hold>, LeaseId)> {
        self.tasks.iter().filter_map(|task| match &task.stage {
            Stage::Holding { hold, lease, offered, .. } if hold.status() == Status::Held => {
                let is_picked_up = offered.as_ref().is_none_or(|seat| !seat.has_lock());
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

    /// The holder, for the errors and warnings of other tasks.
    pub(super) fn known_holder(&self, now: Mono) -> Option<Arc<Holder>> {
        let own = self.tasks.iter().find_map(|task| match &task.stage {
            Stage::Holding { hold, .. } | Stage::Releasing { hold, .. } => Some(hold),
            Stage::Waiting { .. } => None,
        });
        let own = own.map(|hold| {
            let left = hold.deadline().since(now);
            let holder = Holder::new(hold.options.owner.clone()).held(now.since(hold.acquired)).token(hold.token);
            Arc::new(holder.remaining((hold.deadline() != Mono::NEVER).then_some(left)))
        });
        own.or_else(|| {
            let (seen, holder) = self.rare.as_ref()?.holder.as_ref()?;
            Some(Arc::new(holder.aged(now.since(*seen))))
        })
    }

    /// Reports the waiters of a held lock to the observer.
    pub(super) fn observe_waiters(&mut self, position: Option<u32>, after: &mut After) {
        for task in &mut self.tasks {
            if let Stage::Waiting { observed: observed @ false, .. } = &mut task.stage {
                *observed = true;
                after.report(&self.key, Report::Waiting { position });
            }
        }
    }

    /// Finds tasks that the runtime does not poll, and tasks that wait for long. Returns inputs for the engine.
    pub(super) fn check(&mut self, now: Mono, after: &mut After) -> Vec<Input> {
        let (mut inputs, mut check_at, mut warned) = (Vec::new(), Mono::NEVER, Vec::new());
        if self.check_at > now {
            return inputs;
        }
        let are_signs_due = self.signs_due <= now;
        if are_signs_due {
            self.signs_due = if self.waiting() > 0 { now.after(SIGN_OF_LIFE) } else { Mono::NEVER };
        }
        for task in &mut self.tasks {
            let next = match &mut task.stage {
                Stage::Waiting { seat: Some(seat), .. } => {
                    if task.warn_at <= now {
                        warned.push(now.since(task.since));
                        task.warn_at = twice(task.since, now);
                    }
                    if are_signs_due {
                        match seat.check() {
                            Some(waker) => after.wake(waker),
                            None => inputs.push(Input::Silent(task.id)),
                        }
                    }
                    self.signs_due.min(task.warn_at.max(now.after(WARNING_PAUSE)))
                }
                Stage::Holding { offered: Some(_), hold, .. } if now < hold.acquired.after(PICK_UP) => {
                    hold.acquired.after(PICK_UP)
                }
                Stage::Holding { offered, hold, .. } => {
                    if offered.take().is_some_and(|seat| seat.take_back()) {
                        inputs.push(Input::Cancelled(task.id));
                        task.stage = Stage::Releasing { hold: hold.clone(), reply: None };
                        // The next waiters may hang, too.
                        now.after(PICK_UP)
                    } else {
                        Mono::NEVER
                    }
                }
                Stage::Releasing { reply, .. } => {
                    if let Some((_, to)) = reply.take_if(|(until, _)| *until <= now) {
                        let message =
                            "the store has not confirmed the release in time: tasklock continues in the background";
                        after.push(Later::Released(to, Err(Box::new(BackendError::unknown(message).into()))));
                    }
                    reply.as_ref().map_or(Mono::NEVER, |(until, _)| *until)
                }
                Stage::Waiting { .. } => Mono::NEVER,
            };
            check_at = check_at.min(next);
        }
        self.check_at = check_at;
        for waited in warned {
            after.report(&self.key, Report::StillWaiting { waited, holder: self.known_holder(now) });
        }
        inputs
    }

    // ── Replies of the store ────────────────────────────────────────────────────────────────────────────────────────

    /// Keeps what errors and the log need of a reply.
    pub(super) fn note(&mut self, env: &Env, now: Mono, call: &StoreCall, reply: &Reply, after: &mut After) {
        let Reply { answer, error, holder, position } = reply;
        if let Call::Wait { .. } = call.call {
            return self.waits_ended(|id| id == call.id);
        }
        match error {
            None => after.answered = true,
            Some(error) => {
                if error.is_retryable() {
                    after.report(&self.key, Report::CallFailed { call: call.call.name(), error: error.clone() });
                }
                self.with_rare().error = Some(error.clone());
            }
        }
        match (answer, &call.call) {
            (Answer::Busy { .. }, Call::TryAcquire { intent, .. }) => {
                self.with_rare().holder = holder.clone().map(|holder| (now, holder));
                if *intent != Intent::Try {
                    self.observe_waiters(*position, after);
                }
            }
            (Answer::Renewed(_) | Answer::Failed(_), Call::Renew { .. }) => {
                if env.reporter.is_observed() {
                    after.report(&self.key, Report::Renewed { error: error.clone() });
                }
                self.renewal_ended(env, now, call, error.is_some(), after);
            }
            _ => {}
        }
    }

    /// Warns of a renewal that was late, and of a lock that is held for long.
    fn renewal_ended(&mut self, env: &Env, now: Mono, call: &StoreCall, failed: bool, after: &mut After) {
        let of_lease =
            |task: &&mut Task| matches!(&task.stage, Stage::Holding { lease, .. } if *lease == call.id.lease);
        let Some(task) = self.tasks.iter_mut().find(of_lease) else { return };
        let Stage::Holding { hold, renewed, .. } = &mut task.stage else { return };
        hold.fails.store(failed, Ordering::Relaxed);
        let deadline = hold.deadline();
        if failed || deadline <= now {
            return;
        }
        let (left, lease_lasts) = (deadline.since(now), deadline.since(*renewed));
        *renewed = now;
        // Renewals at the longest interval leave a third of the lease. An extension may leave less.
        if left < lease_lasts / 4
            && call.extends.is_none()
            && deadline != hold.max_until()
            && !env.reporter.outage.is_ongoing()
        {
            after.report(&self.key, Report::LateRenewal { left });
        }
        let ttl = hold.options.ttl.length();
        if task.warn_at.max(hold.acquired.after(ttl.saturating_mul(LONG_HOLD))) <= now {
            after.report(&self.key, Report::LongHold { held: now.since(hold.acquired), ttl });
            task.warn_at = twice(hold.acquired, now);
        }
    }
}

/// The next warning, after twice the time.
fn twice(start: Mono, now: Mono) -> Mono {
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
        let shared = &locker.core().shared;
        for place in shared.in_use() {
            let mut shard = shared.shards.at(place.shard.into());
            assert_eq!(shard.slot(place.slot).map(|slot| slot.tasks.with_rare().waits.len()), Some(0));
        }
    }
}
