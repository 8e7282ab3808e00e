//! The invariants: what must be true after every step.

use std::{
    collections::{BTreeMap, HashSet},
    time::Duration,
};

use tasklock_core::{
    FencingToken,
    backend::{LeaseId, Mode, Mono},
    engine::{AcquireError, Call, Effect, Granted, Member, Options, StoreCall, TaskId},
    locks::ReleaseOutcome,
};

use crate::{
    clock::{Clock, TrueTime},
    exemptions::Exemptions,
    minimum_holds::MinimumHolds,
    order::Order,
    setup::Setup,
    task::{Held, State, Task},
    tokens::{Tokens, rises},
    trace,
    violation::Checked,
};

/// What the tasks of one key do, and what they may rely on.
#[derive(Default)]
pub(crate) struct Checks {
    pub(crate) tasks: BTreeMap<TaskId, Task>,
    pub(crate) exemptions: Exemptions,
    pub(crate) minimum_holds: MinimumHolds,
    pub(crate) order: Order,
    tokens: Tokens,
    released: HashSet<LeaseId>,
    /// Only a world without faults keeps every minimum hold.
    check_minimum_hold: bool,
    /// Only strict worlds without faults serve tasks in the order of their first attempts.
    check_arrivals: bool,
    arrivals: u64,
    pub(crate) grants: u64,
    pub(crate) losses: u64,
    pub(crate) extensions: u64,
}

impl Checks {
    pub(crate) fn new(is_calm: bool, setup: &Setup) -> Self {
        let order = Order::new(setup);
        Checks { order, check_minimum_hold: is_calm, check_arrivals: is_calm && setup.strict, ..Checks::default() }
    }

    /// Checks one effect of the engine. `found_held` is how often this process has found the lock held.
    pub(crate) fn decided(
        &mut self,
        now: TrueTime,
        clocks: &[Clock],
        process: usize,
        found_held: u32,
        effect: &Effect,
    ) -> Checked {
        match effect {
            Effect::Granted(Granted { task, lease, token, member, deadline, .. }) => {
                let since = clocks[process].at(now);
                let held = Held { lease: *lease, member: member.clone(), since, deadline: *deadline };
                match token {
                    Some(token) => self.granted(now, clocks, *task, *token, held),
                    None => Err(format!("{} received no token", trace::task_name(*task))),
                }
            }
            Effect::Failed { task, error } => match self.tasks.remove(task) {
                // The end of its wait was due in the step that cancels it.
                Some(cancelled @ Task { state: State::Gone, .. }) => {
                    self.tasks.insert(*task, cancelled);
                    Ok(())
                }
                Some(failed @ Task { state: State::Waiting, .. }) => {
                    may_fail(&failed, *error, clocks[process].at(now), found_held)
                        .map_err(|reason| format!("{} failed with {error:?}, but {reason}", trace::task_name(*task)))
                }
                other => Err(format!("{} failed, but was {other:?}", trace::task_name(*task))),
            },
            Effect::Renewed { task, deadline } => match self.tasks.get_mut(task) {
                Some(Task { state: State::Holds(held), options, .. }) => {
                    held.deadline = *deadline;
                    within_maximum(held, options)
                }
                // The task released the lock in the moment of the renewal.
                Some(Task { state: State::Releasing, .. }) => Ok(()),
                other => Err(format!("the lease of {} was renewed, but was {other:?}", trace::task_name(*task))),
            },
            Effect::Extended { task, .. } => match self.tasks.get_mut(task) {
                Some(found) if found.extending => {
                    found.extending = false;
                    self.extensions += 1;
                    Ok(())
                }
                other => Err(format!("{} extended its lease, but was {other:?}", trace::task_name(*task))),
            },
            Effect::Lost { task, .. } => match self.tasks.get_mut(task).map(|task| &mut task.state) {
                Some(state @ &mut State::Holds(Held { lease, .. })) => {
                    self.losses += 1;
                    *state = State::Lost(lease);
                    // A lost lock is not kept for the minimum hold.
                    self.minimum_holds.forget(lease);
                    Ok(())
                }
                Some(State::Releasing) => Ok(()),
                other => Err(format!("{} lost the lock, but was {other:?}", trace::task_name(*task))),
            },
            Effect::Released { task, outcome } => match self.tasks.remove(task) {
                Some(Task { options, is_delayed: false, .. })
                    if *outcome == Ok(ReleaseOutcome::Deferred) && options.min_hold.is_none() =>
                {
                    Err(format!("the release of {} is deferred without a reason", trace::task_name(*task)))
                }
                Some(Task { state: State::Releasing | State::Gone, extending: false, .. }) => Ok(()),
                other => Err(format!("{} has released the lock, but was {other:?}", trace::task_name(*task))),
            },
            Effect::Call(StoreCall { id, call, .. }) => self.called(clocks[process].at(now), id.lease, call),
            Effect::StopWaiting(_) => Ok(()),
            Effect::Abandoned { lease, .. } => {
                self.exemptions.abandon(*lease);
                self.minimum_holds.forget(*lease);
                Ok(())
            }
            Effect::PassedOver => self.order.passed_over(process),
            Effect::MinHoldShortened => {
                self.minimum_holds.shorten(process);
                Ok(())
            }
        }
    }

    fn called(&mut self, now: Mono, lease: LeaseId, call: &Call) -> Checked {
        if self.exemptions.is_abandoned(lease) {
            return Err(format!("{call:?} follows the end of {}", trace::lease(lease)));
        }
        if !matches!(call, Call::Release { .. }) {
            return match self.released.contains(&lease) {
                true => Err(format!("{call:?} follows the release of {}", trace::lease(lease))),
                false => Ok(()),
            };
        }
        self.released.insert(lease);
        self.minimum_ends(now, lease)
    }

    /// The task that relies on this lease.
    pub(crate) fn holder(&self, lease: LeaseId) -> Option<TaskId> {
        let holds = |task: &Task| matches!(&task.state, State::Holds(held) if held.lease == lease);
        self.tasks.iter().find(|(_, task)| holds(task)).map(|(id, _)| *id)
    }

    /// The store has given this lease another ttl or value, in a call from the time when `sender` held the lease.
    pub(crate) fn lease_changed(&self, lease: LeaseId, sender: Option<TaskId>) -> Checked {
        match self.holder(lease) {
            Some(holder) if Some(holder) != sender => {
                Err(format!("an earlier holder has changed the lease of {}", trace::task_name(holder)))
            }
            _ => Ok(()),
        }
    }

    fn minimum_ends(&mut self, now: Mono, lease: LeaseId) -> Checked {
        self.minimum_holds.end(now, lease).or_else(|early| if self.check_minimum_hold { Err(early) } else { Ok(()) })
    }

    /// The first attempt of this task has reached the store.
    pub(crate) fn arrived(&mut self, task: TaskId) {
        if let Some(Task { arrival: arrival @ None, .. }) = self.tasks.get_mut(&task) {
            self.arrivals += 1;
            *arrival = Some(self.arrivals);
        }
    }

    /// The store grants the lock to another lease. No task in conflict with it may still rely on the lock, and each task
    /// whose process runs must know of its loss.
    pub(crate) fn store_granted(
        &self,
        now: TrueTime,
        clocks: &[Clock],
        runs: impl Fn(usize) -> bool,
        mode: Mode,
        member: Option<&Member>,
    ) -> Checked {
        if let Some(task) = self.conflict(mode, member, |task, held| clocks[task.process].at(now) < held.deadline) {
            return Err(format!("the store granted the lock while {} relied on it", trace::task_name(task)));
        }
        if let Some(task) = self.conflict(mode, member, |task, _| runs(task.process)) {
            return Err(format!("the store granted the lock before {} knew of its loss", trace::task_name(task)));
        }
        match mode == Mode::Exclusive && self.check_minimum_hold {
            true => self.minimum_holds.are_over(now, clocks),
            false => Ok(()),
        }
    }

    /// A holder that excludes one more holder in this mode.
    fn conflict(&self, mode: Mode, member: Option<&Member>, counts: impl Fn(&Task, &Held) -> bool) -> Option<TaskId> {
        let holds = |(_, task): &(&TaskId, &Task)| match &task.state {
            State::Holds(held) => self.exemptions.excludes_others(held.lease) && counts(task, held),
            _ => false,
        };
        let mut holders = self.tasks.iter().filter(holds);
        let has_member = |task: &Task| matches!(&task.state, State::Holds(held) if held.member.as_ref() == member);
        let other = match mode {
            Mode::Exclusive => holders.next(),
            Mode::Shared => holders.find(|(_, task)| task.options.mode != Mode::Shared),
            Mode::Permit { of } => {
                let mut permits = 0;
                holders.find(|(_, task)| {
                    permits += 1;
                    !matches!(task.options.mode, Mode::Permit { .. }) || permits >= of.get()
                })
            }
            Mode::Member => holders.find(|(_, task)| has_member(task)),
            other => unreachable!("{other:?} is not simulated"),
        };
        other.map(|(id, _)| *id)
    }

    fn granted(&mut self, now: TrueTime, clocks: &[Clock], id: TaskId, token: FencingToken, held: Held) -> Checked {
        let Some(task @ Task { state: State::Waiting, silent: false, .. }) = self.tasks.get(&id).cloned() else {
            return Err(format!("{} received the lock, but was {:?}", trace::task_name(id), self.tasks.get(&id)));
        };
        if task.too_late <= held.since {
            return Err(format!("{} received the lock after the end of its wait", trace::task_name(id)));
        }
        within_maximum(&held, &task.options)?;
        self.minimum_ends(held.since, held.lease)?;
        if let Some(minimum) = task.options.min_hold {
            self.minimum_holds.begin(held.lease, held.since.after(minimum));
        }
        let excludes = |other: &Task| task.options.mode == Mode::Exclusive || other.options.mode == Mode::Exclusive;
        let earlier = |other: &Task| other.state == State::Waiting && other.arrival < task.arrival && excludes(other);
        let mut arrived = self.tasks.iter().filter(|(_, other)| self.check_arrivals && other.arrival.is_some());
        if let Some((other, _)) = arrived.find(|(_, other)| earlier(other)) {
            return Err(format!("{} overtook {} in the store's queue", trace::task_name(id), trace::task_name(*other)));
        }
        self.order.granted(id, &task, &self.tasks)?;
        let member = held.member.as_ref();
        if self.exemptions.excludes_others(held.lease) {
            let relies = |task: &Task, held: &Held| clocks[task.process].at(now) < held.deadline;
            if let Some(other) = self.conflict(task.options.mode, member, relies) {
                return Err(format!("{} and {} hold the lock at once", trace::task_name(other), trace::task_name(id)));
            }
            rises(token, self.tokens.before(task.options.mode, member))?;
        } else {
            rises(token, self.exemptions.replace_token(held.lease, token))?;
        }
        self.tokens.add(task.options.mode, member, token);
        self.grants += 1;
        self.tasks.insert(id, Task { state: State::Holds(held), ..task });
        Ok(())
    }
}

/// Whether the task had a reason to give up.
fn may_fail(task: &Task, error: AcquireError, now: Mono, found_held: u32) -> Result<(), &'static str> {
    let is_over = task.until <= now;
    let has_tried = task.timeout_from.is_some_and(|timeout_from| timeout_from <= found_held);
    match error {
        AcquireError::Timeout { .. } if !is_over && !has_tried => Err("could have waited longer"),
        AcquireError::Held if !task.is_try => Err("was ready to wait"),
        _ => Ok(()),
    }
}

fn within_maximum(held: &Held, options: &Options) -> Checked {
    let maximum = options.max_hold.unwrap_or(Duration::MAX);
    match held.deadline <= held.since.after(maximum) {
        true => Ok(()),
        false => Err(format!("{} lasts longer than the maximum hold {maximum:?}", trace::lease(held.lease))),
    }
}
