//! [`Follower`]: the loop that runs the ticks of a schedule in order.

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
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio::{
    select,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    attempts::Failed,
    cron::Cron,
    events::{log, report},
    job::Job,
    job_status::FailureCause,
    last_seen::LastSeen,
    once::OnceKey,
    retry_rule::{RetryRule, has_started_offline},
    run::{Once, Rules, Run, RunContext, Undone, may_repeat, may_resume},
    schedule_event::ScheduleEvent,
    status::Status,
    tick::{number_of, utc},
    ticks::Ticks,
    warning::Warning,
};
use crate::{ending::LossReason, error::LockError, locker::current::current, mutex::lock, retry::ERROR_PAUSES};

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
    warned: Mutex<HashMap<Discriminant<Warning>, Instant>>,
    /// Whether the store has returned the job's ticks. A later permanent error is then no sign of a wrong set-up.
    has_read: AtomicBool,
}

/// Where a schedule begins.
struct Beginning {
    tick: Option<SystemTime>,
    /// Whether the store counts as having worked. If it does, a permanent error at that tick is retried instead of being
    /// treated as a wrong set-up.
    has_worked: bool,
    /// Whether the tick is before the start, and only runs because an earlier run of it has not ended.
    resumes: bool,
}

impl<'a> Follower<'a> {
    pub(super) fn new(plan: &'a Plan, stop: &'a CancellationToken) -> Result<Self, LockError> {
        let (rules, delay) = plan.job.checked()?;
        Ok(Follower { plan, stop, rules, delay, warned: Mutex::default(), has_read: AtomicBool::new(false) })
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
        while let Some(tick) = next {
            let tick = select! { biased; () = self.stop.cancelled() => break, tick = self.when_due(tick) => tick };
            let ended = select! {
                biased;
                ended = self.run(tick, has_worked, resumed == Some(tick), &mut job) => ended,
                never = self.watch_later_ticks(tick) => match never {},
            };
            self.report(&match ended {
                Ok(Once::Ran(())) => ScheduleEvent::Ran(tick),
                Ok(Once::Done) => ScheduleEvent::Done(tick),
                Ok(Once::RunningAt(_)) => {
                    // the retry policy has ended the wait, or the schedule stops
                    next = Some(tick);
                    has_worked = true;
                    self.back_off(u32::MAX).await;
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

    async fn first_tick(&self) -> Result<Beginning, LockError> {
        let Plan { cron, since, catch_up, .. } = self.plan;
        let since = self.without_delay(*since);
        let latest = cron.latest(since);
        let missed = latest.filter(|_| *catch_up);
        let next = cron.next_after(since.max(UNIX_EPOCH));
        let at = |tick, has_worked| Beginning { tick, has_worked, resumes: false };
        let needs_status = || !self.rules.at_most_once && next.is_some_and(|next| self.now() < next);
        let mut failures = 0;
        let warn = |text| self.warn(Warning::Other(text));
        let (ticks, status) = loop {
            let retries = if self.has_read.load(Relaxed) {
                RetryRule::after_success(&warn)
            } else {
                RetryRule::at_start_of_service(self.plan.job.lock(), &warn)
            };
            match (retries.repeat(|| self.survey()).await, missed) {
                (Ok(stored), _) => break stored,
                (Err(error), _) if !error.is_retryable() => return Err(error),
                (Err(_), None) if needs_status() => {}
                (Err(_), None) => return Ok(at(next, self.has_read.load(Relaxed))),
                (Err(error), Some(tick)) => self.report(&ScheduleEvent::Interrupted { tick, error }),
            }
            failures += 1;
            self.back_off(failures).await;
        };
        let latest_done = ticks.latest_until(self.stored_now());
        let Some(missed) = missed else {
            let number = latest.and_then(|tick| number_of(tick).ok()).filter(|number| latest_done < Some(*number));
            let interruptions = number.and_then(|number| status.interruptions_of_unfinished(number));
            let resumes = !self.rules.at_most_once && interruptions.is_some_and(may_resume);
            return Ok(Beginning { tick: if resumes { latest } else { next }, has_worked: true, resumes });
        };
        // After a change of the expression, its latest tick may lie before the last run.
        if latest_done > number_of(missed).ok() {
            log(self.plan.job.lock(), format!("not catching up on {}: a later tick is done", utc(missed)), false);
            return Ok(at(next, true));
        }
        Ok(at(Some(missed), false))
    }

    /// Reads the completed ticks and the status. Reports a wrong clock or zone now, because the next tick may be a day
    /// away. Replaces the stored schedule, if the job has one.
    async fn survey(&self) -> Result<(Ticks, Status), LockError> {
        let job = Job(self.plan.job.lock().clone());
        let ticks = job.ticks().await?;
        self.has_read.store(true, Relaxed);
        if let Some(early) = ticks.early(self.stored_now()) {
            self.warn(Warning::Early(early));
        }
        let replace_times = |status: &mut Status| {
            self.rules.check_zone(status)?;
            let here = self.rules.times.as_ref().filter(|_| status.times.is_some());
            let other_times = here.and_then(|here| Some((here, status.set_times(Some(here), self.stored_now())?)));
            let warning = other_times.map(|(here, stored)| Warning::Differs { here: here.clone(), stored });
            Ok::<_, LockError>((status.clone(), warning))
        };
        let (status, warning) = match job.change_status(&LastSeen::default(), false, replace_times).await {
            // A job can run without its history.
            Err(error) if !error.is_retryable() => Default::default(),
            outcome => outcome??,
        };
        warning.into_iter().for_each(|warning| self.warn(warning));
        Ok((ticks, status))
    }

    async fn run<F: Future<Output = Result<(), Failed<()>>>>(
        &self,
        tick: SystemTime,
        has_worked: bool,
        resumes: bool,
        job: &mut impl FnMut(SystemTime) -> F,
    ) -> Result<Once<()>, Undone<Option<LockError>>> {
        let warn = |warning| self.warn(warning);
        let context = RunContext {
            on_backoff: &drop,
            clock: &*self.plan.clock,
            warn: &warn,
            stop: self.stop,
            has_worked,
            resumes,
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
                return self.in_time(tick, now);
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
    fn in_time(&self, tick: SystemTime, now: SystemTime) -> SystemTime {
        let Plan { cron, max_delay, .. } = self.plan;
        let Some(limit) = now.checked_sub(*max_delay).filter(|limit| tick < *limit) else { return tick };
        let kept = cron.next_after(limit).min(cron.latest(now)).unwrap_or(tick);
        if let Some(last) = cron.latest(kept - Duration::from_secs(1)).filter(|last| *last >= tick) {
            self.report(&ScheduleEvent::LeftOut { first: tick, last });
        }
        kept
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
        self.stop.run_until_cancelled(sleep(ERROR_PAUSES.pause(failures))).await;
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
        log(self.plan.job.lock(), event.to_string(), event.is_problem());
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
