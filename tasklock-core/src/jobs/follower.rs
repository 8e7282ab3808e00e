//! [`Follower`]: the loop that runs the ticks of a schedule in order.

mod beginning;

use std::{
    collections::HashMap,
    convert::Infallible,
    future::{Future, pending},
    mem::{Discriminant, discriminant},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use tokio::{
    select,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tracing::Level;

use super::{
    attempts::Failed,
    cron::Cron,
    events::{log, report},
    job_status::FailureCause,
    once::OnceKey,
    retry_rule::{RetryRule, has_started_offline},
    run::{Once, Rules, Run, RunContext, Trigger, Undone, may_repeat},
    schedule_event::{LeftOutCause, ScheduleEvent},
    tick::number_of,
    warning::Warning,
};
use crate::{
    error::lock_error::LockError, locker::current::current, model::ending::LossReason, policy::retry::ERROR_BACKOFF,
    runtime::mutex::lock,
};

/// A tick is overdue when it has waited this long for the job of an earlier tick.
const GRACE: Duration = Duration::from_secs(1);
/// The minimum time between two warnings of the same kind. Their causes persist, and a job may run every second.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A schedule with its options.
pub(super) struct Plan {
    pub(super) job: OnceKey,
    pub(super) cron: Cron,
    pub(super) since: SystemTime,
    pub(super) catch_up: bool,
    pub(super) max_delay: Duration,
    pub(super) observer: Option<Arc<Observer>>,
    pub(super) clock: Arc<dyn Fn() -> SystemTime + Send + Sync>,
    pub(super) poll_interval: Duration,
}

type Observer = dyn Fn(&ScheduleEvent) + Send + Sync;

pub(super) struct Follower<'a> {
    plan: &'a Plan,
    stop: &'a CancellationToken,
    rules: Rules,
    /// The delay of `jitter`.
    delay: Duration,
    /// The wall clock at the start, as the store has it.
    started: u64,
    warned: Mutex<HashMap<Discriminant<Warning>, Instant>>,
    /// Whether the store has returned the job's ticks. A later permanent error is then no sign of a wrong set-up.
    has_read: AtomicBool,
    /// Whether a pause has skipped the last tick. Only the first such tick is logged at the level `info`.
    is_in_pause: AtomicBool,
}

impl<'a> Follower<'a> {
    pub(super) fn new(plan: &'a Plan, stop: &'a CancellationToken) -> Result<Self, LockError> {
        let (rules, delay) = plan.job.checked()?;
        let started = number_of((plan.clock)()).unwrap_or(0);
        Ok(Follower {
            plan,
            stop,
            rules,
            delay,
            started,
            warned: Mutex::default(),
            has_read: AtomicBool::new(false),
            is_in_pause: AtomicBool::new(false),
        })
    }

    pub(super) async fn follow<F: Future<Output = Result<(), Failed<()>>>>(
        self,
        mut job: impl FnMut(SystemTime) -> F,
    ) -> Result<(), LockError> {
        let first = match self.stop.run_until_cancelled(self.first_tick()).await {
            None | Some(Err(LockError::ShutDown)) => return Ok(()),
            Some(first) => first?,
        };
        let mut next = first.tick;
        let mut has_worked = first.has_worked || has_started_offline(self.plan.job.lock());
        let resumed = first.tick.filter(|_| first.resumes);
        let mut failures = 0;
        let mut losses = 0;
        let mut was_too_late = false;
        while let Some(tick) = next {
            let tick = select! { biased; () = self.stop.cancelled() => break, tick = self.when_due(tick) => tick };
            // Never skip two ticks in a row under the lock. On a store that is slower than `max_delay`, none would run.
            let may_skip = !was_too_late;
            let is_too_late = || may_skip && self.first_in_time(tick, self.now()) > tick;
            let ended = select! {
                biased;
                ended = self.run(tick, has_worked, resumed == Some(tick), &is_too_late, &mut job) => ended,
                never = self.watch_later_ticks(tick) => match never {},
            };
            was_too_late = matches!(ended, Ok(Once::RunningAt(_))) && is_too_late();
            self.report(&match ended {
                Ok(Once::Ran(())) => ScheduleEvent::Ran(tick),
                Ok(Once::Done) => ScheduleEvent::Done(tick),
                Ok(Once::Paused) if losses > 0 => {
                    ScheduleEvent::Failed { tick, error: "it is not repeated, because of a pause".to_owned() }
                }
                Ok(Once::Paused) => ScheduleEvent::Paused(tick),
                Ok(Once::RunningAt(_)) => {
                    next = Some(tick);
                    has_worked = true;
                    if !was_too_late {
                        // The retry policy has ended the wait, or the schedule stops.
                        self.back_off(u32::MAX).await;
                    }
                    continue;
                }
                Err(Undone::Job(failure)) => ScheduleEvent::Failed { tick, error: failure.text },
                Err(Undone::Skipped(error)) => ScheduleEvent::Failed { tick, error: error.to_string() },
                Err(Undone::Lock(LockError::ShutDown | LockError::Lost { reason: LossReason::ShutDown, .. })) => break,
                Err(Undone::Lock(error @ LockError::Lost { reason, .. }))
                    if reason == LossReason::MaxHold || self.rules.at_most_once || !may_repeat(losses) =>
                {
                    ScheduleEvent::Failed { tick, error: error.to_string() }
                }
                Err(Undone::Lock(error)) if error.is_retryable() => {
                    losses += u32::from(matches!(error, LockError::Lost { .. }));
                    self.report(&ScheduleEvent::Interrupted { tick, error });
                    next = Some(tick);
                    failures += 1;
                    self.back_off(failures).await;
                    continue;
                }
                Err(Undone::Lock(error)) => return Err(error),
            });
            next = self.plan.cron.next_after(tick);
            has_worked = true;
            failures = 0;
            losses = 0;
        }
        Ok(())
    }

    async fn run<F: Future<Output = Result<(), Failed<()>>>>(
        &self,
        tick: SystemTime,
        has_worked: bool,
        resumes: bool,
        is_too_late: &(dyn Fn() -> bool + Sync),
        job: &mut impl FnMut(SystemTime) -> F,
    ) -> Result<Once<()>, Undone<Option<LockError>>> {
        let warn = |warning| self.warn(warning);
        let context = RunContext {
            on_event: &drop,
            clock: &*self.plan.clock,
            warn: &warn,
            stop: self.stop,
            has_worked,
            resumes,
            trigger: Trigger::Schedule { started: self.started },
            due: tick + self.delay,
            is_too_late,
            record_timeout: Duration::MAX,
        };
        let run = Run::new(self.plan.job.lock(), &self.rules, number_of(tick).map_err(LockError::from)?, context);
        let job = || {
            let job = Box::pin(job(tick));
            async move { job.await.map_err(with_loss) }
        };
        // Retry in `follow`, not in the run: the follower reports each interruption, and may skip a tick that has
        // become too late.
        match run.perform(Duration::ZERO, RetryRule::fail_fast(), job).await {
            Err(Undone::Job(Failed { error: Ok(Some(lost)), .. })) => Err(lost.into()),
            ended => ended,
        }
    }

    /// Reports the ticks that become due while `tick` is not done.
    async fn watch_later_ticks(&self, tick: SystemTime) -> Infallible {
        let mut later = self.plan.cron.next_after(tick);
        while let Some(due) = later {
            sleep(due.duration_since(self.now()).unwrap_or_default().min(self.plan.poll_interval)).await;
            if self.now() >= due {
                sleep(GRACE).await;
                self.warn(Warning::Overdue { tick: due, behind: tick });
                later = self.plan.cron.next_after(self.now().max(due));
            }
        }
        pending().await
    }

    /// Waits until `tick` is due. Returns the tick to do now, which is another one if the clock was set back or `tick`
    /// is too late.
    async fn when_due(&self, mut tick: SystemTime) -> SystemTime {
        if tick > self.now() {
            self.report(&ScheduleEvent::Next(tick));
        }
        loop {
            let now = self.now();
            if now >= tick {
                let kept = self.first_in_time(tick, now);
                self.report_left_out(tick, kept, LeftOutCause::TooLate);
                return kept;
            }
            // If the clock was set back, switch to the earlier tick. Otherwise, a clock that was a year ahead would
            // stop the job for a year. This is safe because the store knows which ticks are done.
            match self.plan.cron.next_after(now).filter(|next| *next < tick) {
                Some(earlier) => {
                    tick = earlier;
                    _ = self.survey().await;
                }
                None => sleep(tick.duration_since(now).unwrap_or_default().min(self.plan.poll_interval)).await,
            }
        }
    }

    /// Returns the first tick from `tick` on that may still begin.
    fn first_in_time(&self, tick: SystemTime, now: SystemTime) -> SystemTime {
        let Plan { cron, max_delay, .. } = self.plan;
        let Some(limit) = now.checked_sub(*max_delay).filter(|limit| tick < *limit) else { return tick };
        cron.next_after(limit).min(cron.latest(now)).unwrap_or(tick)
    }

    /// Reports the ticks from `first` on that are before `kept`, if there are any.
    fn report_left_out(&self, first: SystemTime, kept: SystemTime, cause: LeftOutCause) {
        let last = (first < kept).then(|| self.plan.cron.latest(kept - Duration::from_secs(1))).flatten();
        if let Some(last) = last.filter(|last| *last >= first) {
            self.report(&ScheduleEvent::LeftOut { first, last, cause });
        }
    }

    /// Returns the time to compare ticks with: the wall clock minus the delay of `jitter`, which shifts the whole
    /// schedule.
    fn now(&self) -> SystemTime {
        self.without_delay((self.plan.clock)())
    }

    fn without_delay(&self, time: SystemTime) -> SystemTime {
        time.checked_sub(self.delay).unwrap_or(time)
    }

    fn stored_now(&self) -> u64 {
        number_of((self.plan.clock)()).unwrap_or(0)
    }

    async fn back_off(&self, failures: u32) {
        self.stop.run_until_cancelled(sleep(ERROR_BACKOFF.backoff(failures))).await;
    }

    fn warn(&self, warning: Warning) {
        if !matches!(warning, Warning::Other(_)) {
            let mut warned = lock(&self.warned);
            let kind = discriminant(&warning);
            if warned.get(&kind).is_some_and(|last| last.elapsed() < WARNING_INTERVAL) {
                return;
            }
            warned.insert(kind, Instant::now());
        }
        report(self.plan.job.lock(), &warning);
        self.observe(&warning.into());
    }

    fn report(&self, event: &ScheduleEvent) {
        let level = match event {
            ScheduleEvent::Next(_) => Level::DEBUG,
            ScheduleEvent::Paused(_) if self.is_in_pause.swap(true, Relaxed) => Level::DEBUG,
            ScheduleEvent::Paused(_) => Level::INFO,
            _ => {
                self.is_in_pause.store(false, Relaxed);
                if event.is_problem() { Level::WARN } else { Level::DEBUG }
            }
        };
        log(self.plan.job.lock(), event.to_string(), level);
        self.observe(event);
    }

    fn observe(&self, event: &ScheduleEvent) {
        let Some(observer) = &self.plan.observer else { return };
        if catch_unwind(AssertUnwindSafe(|| observer(event))).is_err() {
            tracing::error!(target: "tasklock", "the observer of a schedule panicked");
        }
    }
}

/// Adds the loss of the lock to an error of the job, which has probably failed because of that loss.
fn with_loss(failed: Failed<()>) -> Failed<Option<LockError>> {
    match current().map(|lease| lease.check()) {
        None | Some(Ok(()) | Err(LockError::Lost { reason: LossReason::MaxHold, .. })) => failed.map(|()| None),
        Some(Err(lost)) => {
            Failed { cause: FailureCause::Interrupted, is_unfinished: true, ..failed.map(|()| Some(lost)) }
        }
    }
}
