//! [`Run`]: one call of a job for one tick, as a state machine of [`RunPhase`]s.
//!
//! ```text
//! Starting ──► Waiting ──► Checking ──► Claiming ──► Running ──► Recording ──► Ended
//!                 ▲   ▲        │ │  (at_most_once)      ▲
//!                 │ Backoff ◄──┘ └──────────────────────┘
//!              Setback ◄── an error or a lost lock before the job; for the CLI, also a job that a lost lock has interrupted
//! ```
//!
//! # When the tick is recorded
//!
//! | mode | phase | if the job fails, or a lost lock cancels it | if the process dies during the job |
//! |---|---|---|---|
//! | default | `Recording`: after the job has succeeded, even if the lock is lost after the job's end | not recorded | not recorded, so the job runs again |
//! | `at_most_once` | `Claiming`: under the lock, before the job begins | stays recorded | stays recorded, so no process finishes the job |
//!
//! The record is written with a compare-and-swap, and names this run. So the run recognizes its own write after a lost
//! reply, and a paused process cannot claim a tick concurrently with the next holder. The job begins only after a
//! confirmed write, so a run that finds its own claim writes it again. A claim with an unknown outcome
//! is never dropped in silence: the run acquires the lock again to settle it, or ends with an error that names the
//! tick.
//!
//! The status can delay or prevent a run, but never makes a tick count as done: see
//! `obstacles`.
//!
//! # The calls of one run
//!
//! | call | purpose |
//! |---|---|
//! | read the ticks | a caller whose tick is done needs no lock |
//! | acquire | |
//! | read the ticks and the pauses, concurrently | the previous holder may have done this tick; an operator may have paused the job |
//! | read and write the status | shows the run, and keeps the last failure |
//! | write the ticks | records the tick |
//! | write the status | shows the end |
//! | read and write the last run | describes the run, unless a later tick is done |
//! | release | |
//!
//! The first run of a job also creates the record of ticks, and adds the job to the index.

mod notes;
mod obstacles;
mod tick_record;
mod under_lock;
mod waiting;

use std::{
    future::Future,
    sync::{Mutex, OnceLock, atomic::AtomicBool},
    time::{Duration, SystemTime},
};

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

#[cfg(feature = "cron")]
use super::cron::Cron;
use super::{
    attempts::{AttemptFailure, Failed},
    events::JobCall,
    job::Job,
    job_status::FailureCause,
    last_seen::LastSeen,
    retry_rule::RetryRule,
    status::{Start, Times},
    tick::number_of,
    ticks::Write,
    warning::Warning,
};
use crate::{
    error::lock_error::{InvalidOption, LockError},
    kinds::keyed::KeyLock,
    locker::guard::Guard,
    model::{ending::LossReason, holder::Holder, lease_id::LeaseId},
    policy::{part::Part, retry::ERROR_BACKOFF},
    report::outcome::JobOutcome,
};

/// How often one instance repeats a tick whose run has lost its lock. There is a limit because the job itself may be the cause.
const MAX_REPEATS: u32 = 3;
/// How often restarts repeat an interrupted tick. One rolling deploy can interrupt it at each instance.
const MAX_RESUMES: u32 = 10;

/// Returns whether an instance runs a tick again after a lost lock, if it has done so `repeats` times before.
#[must_use]
pub fn may_repeat(repeats: u32) -> bool {
    repeats < MAX_REPEATS
}

/// Returns whether a restart runs a tick again that was interrupted this often.
pub(super) fn may_resume(interruptions: u32) -> bool {
    interruptions <= MAX_RESUMES
}

/// What happened to a tick.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use = "the job may be running elsewhere"]
pub enum Once<T> {
    /// This call ran the job. Here is its result.
    Ran(T),
    /// The job was done for this tick before. With [`at_most_once`](crate::locks::OnceKey::at_most_once), another
    /// process has recorded the tick, and its job may still run.
    Done,
    /// Another process runs the job, and this call does not wait for it any longer.
    RunningAt(Option<Holder>),
    /// The job has not run, because an operator has [paused](crate::locks::Job::pause) it. The tick is not done.
    Paused,
}

/// Why a call has not done its tick.
pub(super) enum Undone<E> {
    Job(AttemptFailure<E>),
    Lock(LockError),
    /// The job has not started, and the caller must not retry. For example, its tick may be recorded as done, and a retry
    /// would hide that the job never ran.
    Skipped(LockError),
}

/// The options of the job itself, as opposed to the options of its lock.
#[derive(Clone, Debug, Default)]
pub(super) struct Rules {
    pub(super) at_most_once: bool,
    pub(super) retries: u32,
    pub(super) jitter: Duration,
    pub(super) times: Option<Times>,
    /// The expression of `times`.
    #[cfg(feature = "cron")]
    pub(super) cron: Option<Cron>,
    pub(super) period: Option<Duration>,
}

impl Rules {
    pub(super) fn check(&self) -> Result<(), InvalidOption> {
        if self.at_most_once && self.retries > 0 {
            let limit = "`at_most_once` never starts a job twice: remove one of these options";
            return Err(InvalidOption::new("retries", self.retries, limit));
        }
        Ok(())
    }

    #[cfg(feature = "cron")]
    pub(super) fn set_cron(&mut self, cron: Cron) {
        self.times = Some(cron.times());
        self.cron = Some(cron);
    }
}

/// What has started a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trigger {
    /// A schedule, whose instance has started at this time.
    Schedule {
        /// In ms since 1970.
        started: u64,
    },
    /// `tasklock once --cron`, which finds its own tick. A late start never runs a tick that was due in a pause.
    Crontab,
    /// `tasklock once --tick`. It fails if the store cannot tell whether that tick is done, and never changes the schedule.
    Repeat,
    /// Any other call of `once`. It may repeat an earlier tick.
    Call,
}

/// What the CLI tells its user about a call of `once`.
#[derive(Clone, Copy, Debug)]
pub enum CallEvent {
    /// The call backs off for this time after another run's failure.
    Backoff(Duration),
    /// The call returns [`Once::Paused`] although the pause has ended, because it was due in that pause.
    PauseHasEnded,
}

/// The context that `once` or a schedule passes to a run.
pub(super) struct RunContext<'a> {
    pub(super) clock: &'a (dyn Fn() -> SystemTime + Sync),
    pub(super) warn: &'a (dyn Fn(Warning) + Sync),
    pub(super) on_event: &'a (dyn Fn(CallEvent) + Sync),
    /// Cancels waiting. A job that is already running may finish.
    pub(super) stop: &'a CancellationToken,
    /// Whether the store has worked before this call.
    pub(super) has_worked: bool,
    /// Whether the tick is from before the start of this instance, and runs only because no run of it has come to its end.
    pub(super) resumes: bool,
    pub(super) trigger: Trigger,
    /// When this call is due, with the delay of `jitter`. It does not run if a pause has covered that moment.
    pub(super) due: SystemTime,
    /// Whether the tick has become too late while this call waited. The result is then [`Once::RunningAt`].
    pub(super) is_too_late: &'a (dyn Fn() -> bool + Sync),
    /// How long to retry recording a tick during an outage.
    pub(super) record_timeout: Duration,
}

pub(super) struct Run<'a> {
    lock: &'a KeyLock,
    /// The job's stored values, for calls under the lock. These calls are admitted ahead of new acquisitions.
    job: Job,
    rules: &'a Rules,
    context: RunContext<'a>,
    tick: u64,
    id: u64,
    seen_ticks: LastSeen,
    seen_status: LastSeen,
    has_warned_of_outage: AtomicBool,
    waits_since: OnceLock<Instant>,
    /// The ID of the last failed run after which this run has backed off, and the start of its first backoff.
    backed_off: Mutex<Option<(u64, Instant)>>,
}

type Ending<T, E> = Result<Once<T>, Undone<E>>;

/// Why a job's status keeps a run from starting.
enum Obstacle {
    /// This `run` of the same tick has just failed. Without a backoff, a short fault would make all waiters fail.
    FreshFailure {
        run: u64,
        backoff: Duration,
    },
    /// The job may be what ends its process.
    Interruptions(LockError),
    Zone(InvalidOption),
    TooLate,
}

/// The state of a run. A [`Write`] says whether this run may already have *claimed* the tick: recorded it before the
/// job, for `at_most_once`. No other process runs the job for a claimed tick.
enum RunPhase<T, E> {
    Starting {
        delay: Duration,
    },
    /// Waits for the lock, or until another process has done the tick.
    Waiting(Write),
    /// Reads the record again under the lock, and notes the start.
    Checking(Guard, Write),
    /// Another run of this tick has just failed. This run backs off without the lock.
    Backoff(Duration),
    Claiming(Guard, Start, Write),
    Running(Guard, Start),
    Recording(Guard, Finished<T, E>),
    /// An error occurred before the job started, and the run does not hold the lock. The run now retries or ends.
    Setback(LockError, Write),
    Ended(Ending<T, E>),
}

struct Finished<T, E> {
    start: Start,
    took: Duration,
    result: Result<T, AttemptFailure<E>>,
}

impl<'a> Run<'a> {
    pub(super) fn new(lock: &'a KeyLock, rules: &'a Rules, tick: u64, context: RunContext<'a>) -> Self {
        let job = Job(lock.clone().with_part(Part { is_begun: true, ..Part::default() }));
        let id = LeaseId::fresh().as_u128() as u64;
        Run {
            lock,
            job,
            rules,
            context,
            tick,
            id,
            seen_ticks: LastSeen::default(),
            seen_status: LastSeen::default(),
            has_warned_of_outage: AtomicBool::new(false),
            waits_since: OnceLock::new(),
            backed_off: Mutex::default(),
        }
    }

    /// Runs `job` after `delay`, unless the tick is done. After a stop, the result is [`Once::RunningAt`].
    ///
    /// `retries` says whether the run begins again after an outage, or after an interrupted job.
    pub(super) async fn perform<T, E, F: Future<Output = Result<T, Failed<E>>>>(
        &self,
        delay: Duration,
        mut retries: RetryRule<'_>,
        mut job: impl FnMut() -> F,
    ) -> Ending<T, E> {
        let call = JobCall::start(self.lock.locker()?.driver(), self.lock.wanted()?.0);
        let stop = self.context.stop;
        let mut first_setback = None;
        let mut repeats = 0;
        let mut phase = RunPhase::Starting { delay };
        let ending = loop {
            phase = match phase {
                RunPhase::Starting { delay } => self.unless_stopped(Write::NotSent, self.start(delay)).await,
                RunPhase::Waiting(claim) => self.unless_stopped(claim, self.wait_again(claim)).await,
                RunPhase::Checking(guard, claim) => Box::pin(self.check(guard, claim)).await,
                RunPhase::Backoff(time) => self.unless_stopped(Write::NotSent, Box::pin(self.back_off(time))).await,
                RunPhase::Claiming(guard, start, claim) => Box::pin(self.claim(guard, start, claim)).await,
                RunPhase::Running(guard, start) => self.run_job(guard, start, &mut job).await,
                RunPhase::Recording(guard, finished) => Box::pin(self.record(guard, finished)).await,

                // The lock was lost before the job, or a claim is in doubt. Acquire the lock again, regardless of
                // `retries`.
                RunPhase::Setback(error, claim) if is_transient_loss(&error) || claim == Write::InDoubt => {
                    let since = *first_setback.get_or_insert_with(Instant::now);
                    if !is_transient(&error) || since.elapsed() >= self.context.record_timeout {
                        break Err(self.undone(error, claim));
                    }
                    self.warn_of_outage(&error, since);
                    sleep(ERROR_BACKOFF.backoff(u32::MAX)).await;
                    RunPhase::Waiting(claim)
                }
                // Return without `call.end`, so that observers see the call as cancelled.
                RunPhase::Setback(..) if stop.is_cancelled() => return Ok(Once::RunningAt(None)),
                RunPhase::Setback(error, _) if error.is_contended() => {
                    break Ok(Once::RunningAt(error.holder().cloned()));
                }
                RunPhase::Setback(error, claim) => {
                    match stop.run_until_cancelled(retries.back_off_or_fail(error)).await {
                        Some(Err(error)) => break Err(error.into()),
                        Some(Ok(())) | None => RunPhase::Waiting(claim),
                    }
                }

                RunPhase::Ended(Err(Undone::Job(failure)))
                    if may_repeat(repeats) && self.may_run_again(&failure) && retries.may_retry_outage() =>
                {
                    repeats += 1;
                    stop.run_until_cancelled(retries.back_off(None)).await;
                    RunPhase::Waiting(Write::NotSent)
                }
                RunPhase::Ended(ending) => break ending,
            };
        };
        // With `at_most_once`, a tick is done as soon as it has begun, so that says nothing about its success.
        if matches!(ending, Ok(Once::Ran(_))) || matches!(ending, Ok(Once::Done)) && !self.rules.at_most_once {
            call.note_success();
        }
        call.end(match ending {
            Ok(Once::Ran(_)) => JobOutcome::Ran,
            Ok(Once::Done) => JobOutcome::Done,
            Ok(Once::RunningAt(_)) => JobOutcome::Running,
            Ok(Once::Paused) => JobOutcome::Paused,
            Err(_) => JobOutcome::Failed,
        });
        ending
    }

    fn may_run_again<E>(&self, failure: &AttemptFailure<E>) -> bool {
        let is_repeatable = !self.rules.at_most_once && failure.obstacle.is_none();
        failure.cause == FailureCause::Interrupted && is_repeatable && !self.context.stop.is_cancelled()
    }

    fn clock(&self) -> u64 {
        number_of((self.context.clock)()).unwrap_or(0)
    }

    /// Returns the current time, but at least this run's tick, which must never count as a future tick. For example,
    /// the CLI's days begin at local midnight.
    fn now(&self) -> u64 {
        self.clock().max(self.tick)
    }

    /// Returns the time after which the record attributes ticks to a wrong clock, and evicts them first.
    ///
    /// With `at_most_once` there is no such time, because this process's own clock may be wrong, and an evicted tick
    /// can run again.
    fn trusted_now(&self) -> u64 {
        if self.rules.at_most_once { u64::MAX } else { self.now() }
    }

    fn warn(&self, text: String) {
        (self.context.warn)(Warning::Other(text));
    }
}

/// Whether the lock was lost for a reason that makes it worth acquiring again.
fn is_transient_loss(error: &LockError) -> bool {
    matches!(error, LockError::Lost { reason, .. } if !matches!(reason, LossReason::MaxHold | LossReason::ShutDown))
}

/// Whether a further acquisition may succeed.
fn is_transient(error: &LockError) -> bool {
    match error {
        LockError::Lost { .. } => is_transient_loss(error),
        _ => error.is_retryable(),
    }
}

impl<E> From<LockError> for Undone<E> {
    fn from(error: LockError) -> Self {
        Undone::Lock(error)
    }
}
