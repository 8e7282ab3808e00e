//! The driver makes the first attempts of a task without the engine: one step of the store for one key, or for both.
//!
//! The store grants both keys or none. The rule in `engine/several.rs` repeats the call. After a grant, the engine handles each key
//! by itself.

use std::{ops::Range, sync::Arc, time::Duration};

use tasklock_core::{
    __private::Priority,
    Wait,
    backend::{Grant, Intent, LeaseId, Mono},
    engine::{
        AcquireError, Answer, Call, CallId, Failure, Input, Options, Part, StoreCall, TaskId,
        several::{Attempts, Need, Next, Tried},
    },
};

use super::{Event, World};
use crate::{
    ids::{key_of, key_of_task, lease_id, state_of},
    task::State,
    terms::Terms,
    trace,
    violation::Checked,
};

/// How often a task checks whether the engine has confirmed its grants.
const CHECK: Duration = Duration::from_millis(20);
/// The patience, and one more attempt with its confirmations.
const LONGEST: Duration = Duration::from_secs(60);

pub(super) struct FirstAttempt {
    rule: Attempts,
    started: Mono,
    options: Arc<Options>,
    leases: Vec<LeaseId>,
    /// The leases of earlier grants, which the task could not use.
    unused: Vec<LeaseId>,
    stage: Stage,
}

enum Stage {
    BacksOff,
    Answered {
        sent: Mono,
        reply: Result<Vec<Grant>, Tried>,
    },
    /// The engine has the grants, for these parts of the task. The task waits only if the engine `confirms` them.
    Granted {
        parts: Vec<TaskId>,
        confirms: bool,
    },
}

/// An attempt that reaches the store when its outcome is in doubt already.
pub(super) struct LateAttempt {
    sent: Mono,
    options: Arc<Options>,
    leases: Vec<LeaseId>,
}

impl World {
    pub(super) fn attempt_first(&mut self, process: usize, keys: Range<usize>, mut options: Options) -> Checked {
        options.wait = match self.rng.below(5) {
            0 | 1 => Wait::Try,
            2 => Wait::For(self.rng.time(100_000..30_000_000)),
            _ => Wait::Forever,
        };
        let (started, options) = (self.clocks[process].at(self.now), Arc::new(options));
        let (rule, leases) = (Attempts::new(options.clone(), started), self.new_leases(process, keys));
        let attempt = FirstAttempt { rule, started, options, leases, unused: Vec::new(), stage: Stage::BacksOff };
        self.first_attempt_goes_on(process, attempt)
    }

    pub(super) fn first_attempt_goes_on(&mut self, process: usize, mut attempt: FirstAttempt) -> Checked {
        if self.processes[process].abandoned {
            return Ok(());
        }
        match std::mem::replace(&mut attempt.stage, Stage::BacksOff) {
            Stage::BacksOff => self.send_attempt(process, attempt),
            Stage::Answered { reply: Err(tried), .. } => self.apply_rule(process, attempt, tried, &[]),
            Stage::Answered { sent, reply: Ok(grants) } => {
                let confirms = grants.iter().any(|grant| grant.provisional);
                let parts =
                    self.pass_to_engine(process, &attempt, sent, confirms, grants.into_iter().map(Answer::Granted))?;
                self.first_attempt_goes_on(
                    process,
                    FirstAttempt { stage: Stage::Granted { parts, confirms }, ..attempt },
                )
            }
            Stage::Granted { parts, confirms } => {
                let state =
                    |part: &TaskId| self.locks[key_of_task(*part)].checks.tasks.get(part).map(|task| &task.state);
                if confirms && parts.iter().any(|part| state(part) == Some(&State::Waiting)) {
                    attempt.stage = Stage::Granted { parts, confirms };
                    self.after(CHECK, Event::FirstAttempt { process, attempt });
                    return Ok(());
                }
                let all_held = parts.iter().all(|part| matches!(state(part), Some(State::Holds(_))));
                self.apply_rule(process, attempt, Tried::Granted { all_held }, &parts)
            }
        }
    }

    /// The store must refuse a late attempt if no process will release its leases.
    pub(super) fn late_attempt_arrives(&mut self, process: usize, late: &LateAttempt) -> Checked {
        if self.store_down_until <= self.now {
            self.store_receives(process, &late.leases, &late.options, late.sent)?;
        }
        self.nothing_is_orphaned(process, &late.leases)
    }

    fn new_leases(&mut self, process: usize, keys: impl Iterator<Item = usize>) -> Vec<LeaseId> {
        let leases: Vec<_> = (keys.zip(self.next_lease..)).map(|(key, n)| lease_id(process, key as u64, n)).collect();
        self.next_lease += leases.len() as u64;
        self.processes[process].first_attempts.extend(&leases);
        leases
    }

    fn send_attempt(&mut self, process: usize, mut attempt: FirstAttempt) -> Checked {
        let FirstAttempt { rule, options, leases, .. } = &attempt;
        let sent = self.clocks[process].at(self.now);
        self.trace.note(self.now, || {
            let leases: Vec<_> = leases.iter().map(|lease| trace::lease(*lease)).collect();
            format!("process {process}: a new task makes an attempt with {}", leases.join(" and "))
        });
        if let Some(used) = leases.iter().find(|lease| !self.processes[process].first_attempts.contains(lease)) {
            return Err(format!("the driver repeats an attempt with {}, which the engine has", trace::lease(*used)));
        }
        let (limit, delay, unknown) =
            (rule.time_limit(sent).within, self.delay(), Err(Tried::Failed(Failure::Unknown)));
        // A broken connection ends a call before its time limit.
        let fails_after = if self.rng.chance(500) { delay.min(limit) } else { limit };
        let (delay, reply) = if self.rng.chance(self.faults.refusals) {
            (delay.min(limit), Err(Tried::Failed(Failure::Refused)))
        } else if self.rng.chance(self.faults.fatal_errors) {
            (delay.min(limit), Err(Tried::Failed(Failure::Fatal)))
        } else if self.rng.chance(self.faults.lost_requests) || self.store_down_until > self.now {
            (fails_after, unknown)
        } else if self.rng.chance(self.faults.slow_messages) {
            let late = LateAttempt { sent, options: options.clone(), leases: leases.clone() };
            let arrives_after = fails_after + self.rng.time(10..5_000_000);
            self.after(arrives_after, Event::LateAttempt { process, late });
            (fails_after, unknown)
        } else {
            let grants = self.store_receives(process, leases, options, sent)?;
            let is_lost = delay > limit || self.rng.chance(self.faults.lost_replies);
            if is_lost { (fails_after, unknown) } else { (delay, grants.ok_or(Tried::Busy)) }
        };
        attempt.stage = Stage::Answered { sent, reply };
        self.after(delay, Event::FirstAttempt { process, attempt });
        Ok(())
    }

    /// The store grants all keys, or none.
    fn store_receives(
        &mut self,
        process: usize,
        leases: &[LeaseId],
        options: &Arc<Options>,
        sent: Mono,
    ) -> Result<Option<Vec<Grant>>, String> {
        let terms = Terms::from(&**options);
        leases.iter().try_for_each(|lease| self.settle_store(key_of(*lease)))?;
        if !leases.iter().all(|lease| self.locks[key_of(*lease)].store.would_grant(*lease, &terms)) {
            return Ok(None);
        }
        let mut grants = Vec::new();
        for &lease in leases {
            let call = StoreCall {
                id: CallId { lease, number: 1 },
                call: Call::TryAcquire { intent: Intent::Try, first_sent: sent },
                options: options.clone(),
                token: None,
                member: None,
                in_doubt: false,
                holder: None,
                extends: None,
                failures: 0,
                limit: tasklock_core::engine::TimeLimit { within: Duration::ZERO, longest: Duration::ZERO },
                is_slow: false,
                priority: Priority::New,
            };
            let (key, is_new) = (key_of(lease), self.at_store(lease).is_none());
            let Answer::Granted(grant) = self.locks[key].store.answer(self.now, process, &call, sent) else {
                return Err(format!("the store has refused {}, which is free", trace::lease(lease)));
            };
            if is_new {
                self.store_granted(key, terms.mode, grant.member.as_ref())?;
            }
            self.settle_store(key)?;
            grants.push(grant);
        }
        Ok(Some(grants))
    }

    /// Does what the rule says after an attempt, and checks it.
    fn apply_rule(&mut self, process: usize, mut attempt: FirstAttempt, tried: Tried, parts: &[TaskId]) -> Checked {
        let (now, is_closed) = (self.clocks[process].at(self.now), self.processes[process].closed);
        let need = match is_closed {
            true => Need::ShutDown,
            false if self.rng.chance(50) => Need::Cancelled,
            false => Need::Waits,
        };
        let next = attempt.rule.attempt_ended(now, tried, need);
        let first = trace::lease(attempt.leases[0]);
        self.trace
            .note(self.now, || format!("process {process}: the attempt with {first} ends: {tried:?}, so {next:?}"));
        let has_own = attempt.unused.iter().any(|lease| self.at_store(*lease).is_some());
        let wrong = match next {
            Next::Keep if tried != (Tried::Granted { all_held: true }) => Some("the task lacks a key"),
            Next::Keep | Next::Repeat { .. } | Next::OneByOne { .. } if is_closed => Some("the process has shut down"),
            Next::Repeat { .. } if need == Need::Cancelled => Some("the task is cancelled"),
            Next::Repeat { .. } if tried == Tried::Failed(Failure::Fatal) => Some("the error is fatal"),
            Next::Repeat { .. } if now.since(attempt.started) > LONGEST => Some("the patience is over"),
            Next::Fail { error: AcquireError::Held, .. } if has_own => Some("the task itself has the lock"),
            Next::Fail { error: AcquireError::Held, .. } if !attempt.options.is_try() => {
                Some("the task is ready to wait")
            }
            _ => None,
        };
        if let Some(reason) = wrong {
            return Err(format!("{next:?} follows the attempt with {first}, but {reason}"));
        }
        if next != Next::Keep {
            parts.iter().try_for_each(|part| self.task_is_done(process, *part))?;
        }
        if let Next::OneByOne { withdraw: true } | Next::Fail { withdraw: true, .. } = next {
            let parts = self.pass_to_engine(process, &attempt, now, false, std::iter::repeat(Answer::Retry))?;
            parts.into_iter().try_for_each(|part| self.task_is_done(process, part))?;
        }
        let keys: Vec<_> = attempt.leases.iter().map(|lease| key_of(*lease)).collect();
        if let Next::Repeat { new_lease_ids, .. } = next {
            if new_lease_ids {
                let new = self.new_leases(process, keys.into_iter());
                attempt.unused.extend(std::mem::replace(&mut attempt.leases, new));
            }
            let pause = self.rng.time(10_000..1_000_000);
            self.after(pause, Event::FirstAttempt { process, attempt });
            return Ok(());
        }
        let ended = &mut self.processes[process];
        ended.orphans.extend(ended.first_attempts.iter().filter(|lease| attempt.leases.contains(lease)));
        self.nothing_is_orphaned(process, &attempt.leases)?;
        if let Next::OneByOne { .. } = next { self.task_acquires(process, keys, &attempt.options) } else { Ok(()) }
    }

    /// Returns the parts of a new task, one for each key.
    fn pass_to_engine(
        &mut self,
        process: usize,
        attempt: &FirstAttempt,
        sent: Mono,
        tries: bool,
        answers: impl Iterator<Item = Answer>,
    ) -> Result<Vec<TaskId>, String> {
        self.last_task += 1;
        let mut parts = Vec::new();
        for (&lease, answer) in attempt.leases.iter().zip(answers) {
            let part = Part { tries, ..Part::default() };
            let waiter = self.waiter(process, key_of(lease), Options::clone(&attempt.options), part, sent);
            parts.push(waiter.task);
            let input = Input::Attempted { waiter, lease, sent, answer, in_doubt: attempt.rule.in_doubt() };
            self.step(process, state_of(lease), input)?;
            self.processes[process].first_attempts.retain(|under_way| *under_way != lease);
        }
        Ok(parts)
    }

    fn nothing_is_orphaned(&self, process: usize, leases: &[LeaseId]) -> Checked {
        let is_orphan = |lease: &&LeaseId| self.processes[process].orphans.contains(*lease);
        match leases.iter().filter(is_orphan).find(|lease| self.at_store(**lease).is_some()) {
            Some(lease) => Err(format!("the store has {}, and process {process} does not know", trace::lease(*lease))),
            None => Ok(()),
        }
    }
}
