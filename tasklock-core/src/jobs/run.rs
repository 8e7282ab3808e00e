//! [`Run`]: one call of a job for one tick.
//!
//! | step | default | `at_most_once` |
//! |---|---|---|
//! | turn | waits for the lock, unless the tick is done | waits for the lock, unless the tick is done |
//! | begin | checks the tick again, and notes the start | notes the start, and records the tick |
//! | job | runs under the lock | runs under the lock |
//! | conclude | records the tick, even after a loss of the lock | writes only the history |

use std::{
    future::{Future, pending},
    mem::replace,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, SystemTime},
};

use tokio::{
    select,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    attempts::{Failed, Failure, attempt},
    events::JobCall,
    job::Job,
    job_status::FailureCause,
    persistence::{LONGEST_REFUSAL, Persistence},
    status::{Start, Times},
    tick::{number_of, time_of, utc},
    ticks::{Known, Ticks},
    warning::Warning,
};
use crate::{
    ending::LossReason,
    error::{BackendError, InvalidOption, LockError},
    holder::Holder,
    lease_id::LeaseId,
    locker::{current, guard::Guard, lease::Lease, running},
    locks::keyed::KeyLock,
    options::{OnLost, Wait},
    report::outcome::JobOutcome,
    retry::ERROR_PAUSES,
};

/// How often a waiting call looks up whether its tick is done. Later ticks can be before it in the wait queue.
const LOOK: Duration = Duration::from_secs(5);
/// How long a write of the history is repeated. The job must not wait long for what only informs people.
const HISTORY_PATIENCE: Duration = Duration::from_secs(3);

/// What happened to a tick.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use = "the job may be running elsewhere"]
pub enum Once<T> {
    /// This call ran the job. Here is its result.
    Ran(T),
    /// The job was done for this tick before. With [`at_most_once`](crate::locks::OnceKey::at_most_once), another process has
    /// recorded the tick, and its job may still run.
    Done,
    /// Another process runs the job, and this call does not wait for it any longer.
    RunningAt(Option<Holder>),
}

/// Why a call has not done its tick.
pub(super) enum Undone<E> {
    Job(Failure<E>),
    Lock(LockError),
    /// The tick may be recorded, although the job has not begun. To repeat the call would hide that.
    Skipped(LockError),
}

/// The options of a job that are no options of its lock.
#[derive(Clone, Debug, Default)]
pub(super) struct Rules {
    pub(super) at_most_once: bool,
    pub(super) retries: u32,
    pub(super) jitter: Duration,
    pub(super) times: Option<Times>,
    pub(super) period: Option<Duration>,
}

impl Rules {
    pub(super) fn check(&self) -> Result<(), InvalidOption> {
        if self.at_most_once && self.retries > 0 {
            let limit = "`at_most_once` lets no job begin twice: remove one of these options";
            return Err(InvalidOption::new("retries", self.retries, limit));
        }
        Ok(())
    }
}

/// What a run takes from `once`, or from a schedule.
pub(super) struct RunContext<'a> {
    pub(super) clock: &'a (dyn Fn() -> SystemTime + Sync),
    pub(super) warn: &'a (dyn Fn(Warning) + Sync),
    /// Ends a wait. A job that runs may finish.
    pub(super) stop: &'a CancellationToken,
    /// Whether the store has worked before this call.
    pub(super) has_worked: bool,
    /// For how long an outage the recording of a tick waits.
    pub(super) recording: Duration,
}

pub(super) struct Run<'a> {
    lock: &'a KeyLock,
    /// Its calls come before new acquisitions.
    job: Job,
    rules: &'a Rules,
    caller: RunContext<'a>,
    tick: u64,
    id: u64,
    /// With `at_most_once`: the tick may be recorded in the name of this run, and the job has not begun.
    owes_the_job: AtomicBool,
}

/// How far a run has come under the lock, which may be lost at any `.await`.
enum Stage<T, E> {
    NotBegun,
    Running(Start, Instant),
    Finished(Start, Duration, Result<T, Failure<E>>),
    Ended(Result<Once<T>, Undone<E>>),
}

impl<'a> Run<'a> {
    pub(super) fn new(lock: &'a KeyLock, rules: &'a Rules, tick: u64, caller: RunContext<'a>) -> Self {
        let (job, id) = (Job(lock.clone().set(|options| options.is_begun = true)), LeaseId::fresh().as_u128() as u64);
        Run { lock, job, rules, caller, tick, id, owes_the_job: AtomicBool::new(false) }
    }

    /// Runs `job` after `delay`, unless the tick is done. After a stop, the result is [`Once::RunningAt`].
    pub(super) async fn perform<T, E, F: Future<Output = Result<T, Failed<E>>>>(
        &self,
        delay: Duration,
        mut job: impl FnMut() -> F,
    ) -> Result<Once<T>, Undone<E>> {
        let (locker, (key, _)) = (self.lock.locker()?, self.lock.wanted()?);
        let (call, mut first_failure) = (JobCall::start(locker.driver(), key), None);
        let ended = loop {
            let turn = select! {
                biased;
                () = self.caller.stop.cancelled() => Err(LockError::ShutDown),
                turn = self.turn(delay, first_failure.is_none()) => turn,
            };
            let error = match turn {
                Ok(None) => break Ok(Once::Done),
                Ok(Some(guard)) => match self.take_turn(guard, &mut job).await {
                    Err(lost) if is_a_short_loss(&lost) => lost,
                    ended => break ended.unwrap_or_else(|lost| Err(self.failed(lost))),
                },
                Err(error) if self.owes() && error.is_retryable() => error,
                Err(error) if self.owes() => break Err(self.failed(error)),
                Err(_) if self.caller.stop.is_cancelled() => return Ok(Once::RunningAt(None)),
                Err(error) if error.is_contended() => break Ok(Once::RunningAt(error.holder().cloned())),
                Err(error) => break Err(error.into()),
            };
            if first_failure.get_or_insert_with(Instant::now).elapsed() >= self.caller.recording {
                break Err(self.failed(error));
            }
            sleep(ERROR_PAUSES.pause(u32::MAX)).await;
        };
        call.end(match ended {
            Ok(Once::Ran(_)) => JobOutcome::Ran,
            Ok(Once::Done) => JobOutcome::Done,
            Ok(Once::RunningAt(_)) => JobOutcome::Running,
            Err(_) => JobOutcome::Failed,
        });
        ended
    }

    /// Waits for the lock. Returns `None` as soon as the tick is done.
    async fn turn(&self, delay: Duration, is_first: bool) -> Result<Option<Guard>, LockError> {
        let (has_worked, warn) = (self.caller.has_worked || !is_first, |text| self.warn(text));
        if self.owes() {
            return Persistence::new(true, &warn)
                .acquire(&self.job.0.clone().wait(Wait::For(LONGEST_REFUSAL)))
                .await
                .map(Some);
        }
        let (ticks, mut persistence) = (self.read(has_worked).await?, Persistence::new(has_worked, &warn));
        if let Some(early) = ticks.early(self.now()).filter(|_| is_first) {
            (self.caller.warn)(Warning::Early(early));
        }
        if self.is_done(&ticks) {
            return Ok(None);
        }
        if is_first && !delay.is_zero() {
            sleep(delay).await;
            persistence = Persistence::new(true, &warn);
        }
        // With `at_most_once`, the holder records the tick before its job, and that ends this wait.
        let lock = self.lock.clone().set(|options| options.has_other_end = self.rules.at_most_once);
        let guard = select! {
            biased;
            guard = persistence.acquire(&lock) => guard,
            () = self.until_done() => return Ok(None),
        };
        match guard {
            Err(error) if error.is_contended() && self.is_done(&self.read(true).await?) => Ok(None),
            guard => guard.map(Some),
        }
    }

    async fn until_done(&self) {
        let (job, mut has_looked) = (Job(self.lock.clone()), false);
        loop {
            sleep(LOOK).await;
            if job.ticks().await.is_ok_and(|ticks| self.is_done(&ticks)) {
                return;
            }
            if replace(&mut has_looked, true) {
                continue;
            }
            let running = job.stored_status().await.ok().and_then(|status| status.running);
            if let Some(earlier) = running.filter(|running| running.tick < self.tick) {
                (self.caller.warn)(Warning::Overdue { tick: time_of(self.tick), behind: time_of(earlier.tick) });
            }
        }
    }

    /// Fails only if the lock is lost before the job has begun.
    async fn take_turn<T, E, F: Future<Output = Result<T, Failed<E>>>>(
        &self,
        guard: Guard,
        job: &mut impl FnMut() -> F,
    ) -> Result<Result<Once<T>, Undone<E>>, LockError> {
        let mut stage = Stage::NotBegun;
        let held = running::run(guard, self.lock.ending(), |lease| self.under_lock(lease, &mut stage, job)).await;
        match (stage, held.and_then(|held| held)) {
            // The outcome is certain, even if the lock was lost afterwards.
            (Stage::Ended(ended), _) => Ok(ended),
            (Stage::Finished(start, took, result), _) => {
                let concluded = select! {
                    concluded = self.conclude(&start, took, cause_of(&result)) => concluded,
                    () = self.caller.stop.cancelled() => Err(BackendError::unknown("this process stops").into()),
                };
                Ok(self.ended(result, concluded))
            }
            (Stage::Running(start, began), Err(lost)) => {
                // After another loss, the store may be down. The start without an end shows the failure.
                if matches!(lost, LockError::Lost { reason: LossReason::MaxHold, .. }) {
                    _ = self.conclude(&start, began.elapsed(), Some(FailureCause::MaxHold)).await;
                }
                Ok(Err(lost.into()))
            }
            (_, held) => Err(held.err().unwrap_or(LockError::ShutDown)),
        }
    }

    /// Fails if the lock is lost. With [`OnLost::Finish`], a loss cancels all steps but the job.
    async fn under_lock<T, E, F: Future<Output = Result<T, Failed<E>>>>(
        &self,
        lease: Lease,
        stage: &mut Stage<T, E>,
        job: &mut impl FnMut() -> F,
    ) -> Result<(), LockError> {
        let start = match while_held(&lease, Box::pin(self.begin())).await? {
            Ok(Some(start)) => start,
            ended => {
                *stage = Stage::Ended(ended.map(|_| Once::Done).map_err(|error| self.failed(error)));
                return Ok(());
            }
        };
        lease.check()?;
        self.owes_the_job.store(false, Relaxed);
        let began = Instant::now();
        *stage = Stage::Running(start.clone(), began);
        let end = async {
            select! { () = self.caller.stop.cancelled() => {}, _ = lease.lost() => {} }
        };
        let note = |failures| Box::pin(self.note_failed_attempts(&start, failures));
        let result = attempt(job, self.rules.retries, end, &|text| self.warn(text), note).await;
        if self.lock.ending().0 == OnLost::Cancel && cause_of(&result) != Some(FailureCause::Panic) {
            lease.check()?;
        }
        let (took, cause) = (began.elapsed(), cause_of(&result));
        *stage = Stage::Finished(start.clone(), took, result);
        let concluded = while_held(&lease, Box::pin(self.conclude(&start, took, cause))).await?;
        if let Stage::Finished(_, _, result) = replace(stage, Stage::NotBegun) {
            *stage = Stage::Ended(self.ended(result, concluded));
        }
        Ok(())
    }

    /// Returns `None` if the job must not run.
    async fn begin(&self) -> Result<Option<Start>, LockError> {
        let (mut ticks, (_, options)) = (self.read(true).await?, self.lock.wanted()?);
        if !ticks.exist() {
            // A quota may forbid the record for good, and each waiting machine finds that out in turn.
            let (record, warn) = (self.job.record()?, |text| self.warn(text));
            let longest = if self.caller.has_worked { LONGEST_REFUSAL } else { options.patience.min(LONGEST_REFUSAL) };
            let persistence = Persistence::new(true, &warn).refused_for_at_most(longest);
            ticks = persistence.repeat(options.patience, || record.create()).await?;
        }
        let is_own = ticks.know(self.tick, self.now()) == Known::Done(Some(self.id));
        if !is_own && !self.owes() && self.is_done(&ticks) {
            return Ok(None);
        }
        let done = ticks.latest().max(self.rules.at_most_once.then_some(self.tick)).unwrap_or(0);
        let start = Start { run: self.id, tick: self.tick, began: self.clock(), done, owner: options.owner.clone() };
        let note = || self.job.note_start(&start, &ticks, self.rules.times.as_ref(), self.rules.period);
        if let (Some(Some(stored)), Some(here)) = (self.write_history("start", note).await, &self.rules.times) {
            (self.caller.warn)(Warning::Differs { here: here.clone(), stored });
        }
        if !self.rules.at_most_once {
            return Ok(Some(start));
        }
        // A paused process can be here beside the next holder. The store lets only one of them add the tick.
        match self.record(&self.owes_the_job).await? {
            Known::Done(Some(run)) if run == self.id => Ok(Some(start)),
            Known::Done(None) if self.owes() => {
                Err(BackendError::fatal("another process has rewritten the record").into())
            }
            _ => {
                self.owes_the_job.store(false, Relaxed);
                self.write_history("end", || self.job.withdraw(&start)).await;
                Ok(None)
            }
        }
    }

    async fn note_failed_attempts(&self, start: &Start, count: u32) {
        self.write_history("failed attempts", || self.job.note_failed_attempts(start, count)).await;
    }

    /// Fails only if the tick is not recorded.
    async fn conclude(&self, start: &Start, took: Duration, cause: Option<FailureCause>) -> Result<(), LockError> {
        if cause.is_none() && !self.rules.at_most_once {
            self.record(&AtomicBool::default()).await?;
        }
        let (ended, is_done) = (self.clock(), cause.is_none() || self.rules.at_most_once);
        let note = || async move {
            self.job.note_end(start, ended, cause).await?;
            if is_done { self.job.describe(self.tick, ended, took, cause.is_some()).await } else { Ok(()) }
        };
        self.write_history("details", note).await;
        Ok(())
    }

    fn ended<T, E>(
        &self,
        result: Result<T, Failure<E>>,
        concluded: Result<(), LockError>,
    ) -> Result<Once<T>, Undone<E>> {
        let result = result.map_err(Undone::Job)?;
        if let (Err(error), false) = (concluded, self.rules.at_most_once) {
            return Err(error.in_doubt("the job has run, but its tick may not be recorded").into());
        }
        Ok(Once::Ran(result))
    }

    fn failed<E>(&self, error: LockError) -> Undone<E> {
        if !self.owes() {
            return error.into();
        }
        Undone::Skipped(LockError::Backend(BackendError::abandoned(format!(
            "the job has not run, but its tick {} may be recorded as done: forget that tick to run it ({error})",
            utc(time_of(self.tick))
        ))))
    }

    async fn read(&self, has_worked: bool) -> Result<Ticks, LockError> {
        let job = if current::current().is_some() { &self.job } else { &Job(self.lock.clone()) };
        let outage = if self.owes() { self.caller.recording } else { self.lock.wanted()?.1.patience };
        Persistence::new(has_worked, &|text| self.warn(text)).repeat(outage, || job.ticks()).await
    }

    async fn record(&self, was_sent: &AtomicBool) -> Result<Known, LockError> {
        let record = self.job.record()?;
        let add = || record.add(self.tick, self.id, self.now(), was_sent);
        Persistence::new(true, &|text| self.warn(text)).repeat(self.caller.recording, add).await
    }

    async fn write_history<T, F: Future<Output = Result<T, LockError>>>(
        &self,
        part: &str,
        write: impl FnMut() -> F,
    ) -> Option<T> {
        let written = Persistence::new(false, &drop).repeat(HISTORY_PATIENCE, write).await;
        written.map_err(|error| self.warn(format!("the store lacks the {part} of this run: {error}"))).ok()
    }

    fn is_done(&self, ticks: &Ticks) -> bool {
        let known = ticks.know(self.tick, self.now());
        if known == Known::Overtaken {
            (self.caller.warn)(Warning::Overtaken(time_of(self.tick)));
        }
        known != Known::Missing
    }

    fn owes(&self) -> bool {
        self.owes_the_job.load(Relaxed)
    }

    fn clock(&self) -> u64 {
        number_of((self.caller.clock)()).unwrap_or(0)
    }

    /// For the record of ticks. The caller's own tick is never one of the future: a day of the command begins at local midnight.
    fn now(&self) -> u64 {
        self.clock().max(self.tick)
    }

    fn warn(&self, text: String) {
        (self.caller.warn)(Warning::Other(text));
    }
}

/// Whether it is worth acquiring the lock again.
fn is_a_short_loss(error: &LockError) -> bool {
    matches!(error, LockError::Lost { reason, .. } if !matches!(reason, LossReason::MaxHold | LossReason::ShutDown))
}

fn cause_of<T, E>(result: &Result<T, Failure<E>>) -> Option<FailureCause> {
    result.as_ref().err().map(|failure| failure.cause)
}

async fn while_held<F: Future>(lease: &Lease, step: F) -> Result<F::Output, LockError> {
    let lost = async {
        lease.lost().await;
        match lease.check() {
            Err(lost) => lost,
            Ok(()) => pending().await,
        }
    };
    select! { biased; lost = lost => Err(lost), output = step => Ok(output) }
}

impl<E> From<LockError> for Undone<E> {
    fn from(error: LockError) -> Self {
        Undone::Lock(error)
    }
}
