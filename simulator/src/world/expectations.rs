//! What a process may do, given the faults of its world, and what it may leave at the store.

use std::time::Duration;

use tasklock_core::{
    LossReason,
    backend::{LeaseId, Mode},
    engine::{AcquireError, Call, Effect, Failure, Granted, StoreCall, TaskId},
};

use super::{
    World,
    process::{Process, Release},
};
use crate::{
    clock::later,
    ids::{key_of, key_of_state, key_of_task, number_of_task, state_of},
    store::Holder,
    task::{State, Task},
    trace,
    violation::Checked,
};

/// The engine does not wait for the last pause between two releases.
const LAST_BACKOFF: Duration = Duration::from_secs(2);
const SLOWEST_MESSAGE: Duration = Duration::from_secs(15);

impl World {
    /// Without faults no lease is lost, and no acquisition fails because of the store. No task gets the lock after a
    /// shutdown, or with a provisional grant.
    pub(super) fn is_expected(&self, process: usize, effect: &Effect) -> Checked {
        if let Effect::Abandoned { lease, failure } = effect {
            return self.may_abandon(process, *lease, *failure);
        }
        let Process { drains, closed, abandoned, first_attempts, .. } = &self.processes[process];
        let is_rejected = |task: &TaskId| {
            *closed || *drains && self.locks[key_of_task(*task)].checks.tasks.get(task).is_some_and(|it| it.is_new_work)
        };
        let is_for_other =
            |task: TaskId, lease: LeaseId| first_attempts.contains(&lease) && number_of_task(task) != self.last_task;
        let longest_ttl = self.setup.policy.longest_ttl;
        let reason = match effect {
            Effect::Call(_) if *abandoned => "the process has ended",
            Effect::Call(StoreCall { call: Call::Renew { ttl, .. }, .. }) if *ttl > longest_ttl => {
                "the store grants no such ttl"
            }
            Effect::Granted(Granted { task, .. }) if is_rejected(task) => "the process shuts down",
            Effect::Failed { task, error: AcquireError::ShutDown } if !is_rejected(task) => "the task may continue",
            Effect::Lost { reason: LossReason::ShutDown, .. } if !closed => "the drain is not over",
            Effect::Granted(Granted { task, lease, .. }) if is_for_other(*task, *lease) => {
                "the attempt was for another task"
            }
            Effect::Granted(granted) if self.is_provisional(granted) => "the grant is provisional",
            Effect::Granted(Granted { lease, .. }) if self.has_other_ttl(*lease) => {
                "the lease has the ttl of an earlier holder"
            }
            Effect::Failed { task, error: AcquireError::Held } if self.is_free_for(*task) => {
                "no other task needs the lock"
            }
            // The wait can end before the first answer.
            Effect::Failed { error: AcquireError::Store(Failure::Unknown), .. } => return Ok(()),
            Effect::Failed { error: AcquireError::Store(_), .. } if self.faults.is_calm() => "no call has failed",
            Effect::Lost { reason: LossReason::ShutDown, .. } => return Ok(()),
            Effect::Lost { .. } if self.faults.is_calm() && !self.setup.hold_options => "no call has failed",
            _ => return Ok(()),
        };
        Err(format!("process {process}: {}, but {reason}", trace::effect(effect, self.clocks[process])))
    }

    /// After a revocation, a late duplicate can get a further grant under the same lease ID. Its token is larger.
    fn is_provisional(&self, Granted { lease, token, .. }: &Granted) -> bool {
        let holder = self.at_store(*lease).filter(|holder| token.is_none_or(|token| holder.token <= token));
        holder.is_some_and(|holder| holder.provisional)
    }

    fn has_other_ttl(&self, lease: LeaseId) -> bool {
        self.at_store(lease).is_some_and(|holder| holder.ttl != holder.terms.ttl)
    }

    pub(super) fn at_store(&self, lease: LeaseId) -> Option<&Holder> {
        self.locks[key_of(lease)].store.holder(lease)
    }

    /// Whether a task that does not wait must get the lock: the only process releases it at most.
    fn is_free_for(&self, task: TaskId) -> bool {
        let is_simple = self.processes.len() == 1 && self.locks.len() == 1 && self.setup.modes == [Mode::Exclusive];
        // The request of a later task that waits may find the lock held by the process itself.
        let is_last = task > self.last_waiter;
        // The late duplicate of an attempt can get a lease again that its process has released.
        let is_calm = self.faults.is_calm() && self.faults.late_duplicates == 0;
        if !is_simple || !is_last || self.setup.strict || self.setup.first_attempts || !is_calm {
            return false;
        }
        let needs_lock = |task: &Task| match task.state {
            State::Waiting => !task.is_try,
            State::Holds(_) | State::Lost(_) => true,
            State::Releasing | State::Gone => false,
        };
        let checks = &self.locks[0].checks;
        checks.minimum_holds.is_empty() && !checks.tasks.values().any(needs_lock)
    }

    /// When a state has nothing left to do, the store has none of its leases, and the driver waits for none.
    pub(super) fn left_nothing(&self, process: usize, number: u64) -> Checked {
        let mut waits = self.processes[process].waits.keys().filter(|lease| state_of(**lease) == number);
        // After a pause, the engine may notice the end of a wait before the driver does.
        if let Some(lease) = waits.next().filter(|_| self.faults.pauses == 0) {
            return Err(format!("process {process} still waits for {}", trace::lease(*lease)));
        }
        let Process { unconfirmed, first_attempts, abandoned, .. } = &self.processes[process];
        if self.faults.late_duplicates > 0 || *abandoned {
            return Ok(());
        }
        let lock = &self.locks[key_of_state(number)];
        let is_own = |owner: usize, lease: LeaseId| {
            owner == process && state_of(lease) == number && !first_attempts.contains(&lease)
        };
        let ended = later(self.now, LAST_BACKOFF);
        let may_wait = |lease: LeaseId| {
            let is_over = unconfirmed.get(&lease).is_some_and(|release| release.until <= ended);
            is_over || lock.checks.exemptions.may_remain(lease)
        };
        let mut holders = lock.store.holders.iter().filter(|holder| is_own(holder.process, holder.lease));
        let waiters = lock.store.queue.iter().filter(|waiter| is_own(waiter.process, waiter.lease));
        let mut waiting = waiters.map(|waiter| waiter.lease);
        let holder = holders.find(|holder| self.is_left(holder)).map(|holder| holder.lease);
        match holder.or_else(|| waiting.find(|lease| !may_wait(*lease))) {
            Some(lease) => Err(format!("process {process} has left {} at the store", trace::lease(lease))),
            None => Ok(()),
        }
    }

    /// A process may abandon a lease after a fatal error, after its own time limit, or when the ttl has ended the lease.
    fn may_abandon(&self, process: usize, lease: LeaseId, failure: Failure) -> Checked {
        if failure == Failure::Fatal || self.processes[process].abandoned || self.faults.late_duplicates > 0 {
            return Ok(());
        }
        let holders = &self.locks[key_of(lease)].store.holders;
        match holders.iter().find(|holder| holder.lease == lease && self.is_left(holder)) {
            Some(holder) => {
                let left = Duration::from_nanos(holder.until - self.now);
                Err(format!("{} is abandoned, and the store keeps it for {left:?}", trace::lease(lease)))
            }
            None => Ok(()),
        }
    }

    /// Whether the store has this lease for longer than its process knows.
    fn is_left(&self, holder: &Holder) -> bool {
        let (ended, checks) = (later(self.now, LAST_BACKOFF), &self.locks[key_of(holder.lease)].checks);
        // A shutdown leaves a minimum hold to the store.
        if let Some(kept_until) = checks.minimum_holds.until(holder.lease) {
            let longest = if self.faults.slow_messages + self.faults.slow_extensions > 0 {
                SLOWEST_MESSAGE
            } else {
                LAST_BACKOFF
            };
            return holder.until > later(self.clocks[holder.process].when(kept_until), longest);
        }
        let is_excused = |release: &Release| {
            // A call in doubt may have renewed the lease after its release.
            release.until <= ended && (holder.until <= ended || holder.renewed > release.sent)
        };
        let release = self.processes[holder.process].unconfirmed.get(&holder.lease);
        holder.until > self.now && !release.is_some_and(is_excused) && !checks.exemptions.may_remain(holder.lease)
    }
}
