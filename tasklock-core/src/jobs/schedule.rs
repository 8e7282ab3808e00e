//! [`Schedule`]: a job that runs at the ticks of a cron expression, each time in one process.

use std::{
    convert::Infallible,
    fmt,
    future::{Future, Pending, pending, poll_fn},
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::Arc,
    task::Poll,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use jiff::Timestamp;
use tokio::{select, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{
    cron::Cron,
    once::{Once, OnceKey},
};
use crate::{
    ending::LossReason,
    error::LockError,
    escape::Escaped,
    key::name::IntoKey,
    locker::{current::current, locker::Locker},
    options::{Options, Wait, setters},
    report::reporter::Report,
    retry::ERROR_PAUSES,
};

/// How often the wall clock is read before a tick. Timers follow neither a correction of that clock nor a suspension of the machine.
const LOOK: Duration = Duration::from_secs(5);
const MAX_DELAY: Duration = Duration::from_secs(3600);

/// A job that runs at the times of a cron expression. Every instance of a service has the schedule, and one of them runs each tick.
/// Made by [`Locker::schedule`].
///
/// Each tick is a call of [`Locker::once`]. The other instances wait for its end, and take over if the instance at work dies. Two
/// ticks never run at a time. [`Cron`] describes what happens when the clocks change.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use std::time::Duration;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = tasklock::Locker::new(tasklock::MemoryLock::new())?;
/// # let shutdown = tokio_util::sync::CancellationToken::new();
/// let nightly = lock.schedule("report", "0 3 * * *", "Europe/London")?.catch_up().max_hold(Duration::from_secs(3600));
/// nightly.until(shutdown.cancelled()).run(async |tick| {
///     println!("writes the report that was due at {tick:?}");
/// #   shutdown.cancel();
/// }).await?;
/// # Ok(()) }
/// ```
#[must_use = "nothing runs until `run` is called"]
pub struct Schedule<S = Pending<()>> {
    plan: Plan,
    stop: S,
}

struct Plan {
    job: OnceKey,
    cron: Cron,
    since: SystemTime,
    catch_up: bool,
    max_delay: Duration,
    observer: Option<Arc<Observer>>,
    clock: Arc<dyn Fn() -> SystemTime + Send + Sync>,
    look: Duration,
}

type Observer = dyn Fn(&ScheduleEvent) + Send + Sync;

/// What has happened to a schedule in this process: see [`Schedule::on_event`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum ScheduleEvent {
    /// This process waits for the time of this tick.
    Next(SystemTime),
    /// This process has run the job for this tick.
    Ran(SystemTime),
    /// The tick is done, without this process.
    Done(SystemTime),
    /// The job returned an error, panicked, or reached its time limit. This process continues with the next tick.
    #[non_exhaustive]
    Failed {
        /// The tick of the run.
        tick: SystemTime,
        /// The message of the error.
        error: String,
    },
    /// The store failed, or the lock was lost. This process tries the tick again.
    #[non_exhaustive]
    Interrupted {
        /// The tick that is tried again.
        tick: SystemTime,
        /// The cause.
        error: LockError,
    },
    /// This process leaves out some ticks, because they are later than [`max_delay`](Schedule::max_delay) allows.
    #[non_exhaustive]
    LeftOut {
        /// The first tick that is left out.
        first: SystemTime,
        /// The last tick that is left out.
        last: SystemTime,
    },
}

/// Why an attempt has not done its tick.
enum Undone {
    Job(String),
    Lock(LockError),
}

impl From<LockError> for Undone {
    fn from(error: LockError) -> Self {
        Undone::Lock(error)
    }
}

impl Locker {
    /// Creates a job that runs at the times of the cron `expression`, such as `0 3 * * *`. The `zone` is a name such as
    /// `Europe/London` or `UTC`, or `local` for the zone of this machine. All instances need equal arguments.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] names the wrong field of the expression, or the unknown zone. [`LockError::InvalidKey`].
    /// [`LockError::Unsupported`] if the backend stores no values.
    pub fn schedule(&self, key: impl IntoKey, expression: &str, zone: &str) -> Result<Schedule, LockError> {
        let (cron, since) = (Cron::new(expression, zone)?, SystemTime::now());
        // To wait for another instance is normal here, and needs no warnings.
        let job = self.once(key, since).warn_after(Duration::MAX);
        job.lock().locker()?;
        let clock = Arc::new(SystemTime::now);
        let plan = Plan { job, cron, since, catch_up: false, max_delay: MAX_DELAY, observer: None, clock, look: LOOK };
        Ok(Schedule { plan, stop: pending() })
    }
}

impl<S> Schedule<S> {
    setters!();

    /// At the start, runs the latest tick that is due, unless it is done. So a tick is not lost if no instance ran at its time. A new
    /// job also runs at once.
    pub fn catch_up(mut self) -> Self {
        self.plan.catch_up = true;
        self
    }

    /// Begins with the first tick after this time in the past. By default, this is the time of [`Locker::schedule`].
    /// [`max_delay`](Schedule::max_delay) limits how many ticks of the past run.
    pub fn since(mut self, time: SystemTime) -> Self {
        self.plan.since = time;
        self
    }

    /// Records each tick before the job runs. If the process dies or the job fails, no instance repeats the job for this tick.
    pub fn at_most_once(mut self) -> Self {
        self.plan.job = self.plan.job.at_most_once();
        self
    }

    /// How late a tick may begin if a later tick is due, too: 1 hour by default.
    ///
    /// Ticks that fall into a long run, an outage or a pause of the process run afterwards, in their order. Older ticks are left out,
    /// with a warning. With zero, only the latest tick runs.
    pub fn max_delay(mut self, delay: Duration) -> Self {
        self.plan.max_delay = delay;
        self
    }

    /// Calls `observer` for each event, for example to count failures. The log has these events, too.
    pub fn on_event(mut self, observer: impl Fn(&ScheduleEvent) + Send + Sync + 'static) -> Self {
        self.plan.observer = Some(Arc::new(observer));
        self
    }

    /// Says when the schedule stops: for example, at the end of `tokio::signal::ctrl_c()`. A job that runs at that moment may finish.
    pub fn until<T: Future>(self, stop: T) -> Schedule<T> {
        Schedule { plan: self.plan, stop }
    }

    /// Replaces the wall clock by one that follows tokio's clock, for a test with paused time. The clock shows `now` at this call.
    #[cfg(feature = "testing")]
    pub fn starting_at(mut self, now: SystemTime) -> Self {
        let start = tokio::time::Instant::now();
        (self.plan.clock, self.plan.look) = (Arc::new(move || now + start.elapsed()), Duration::MAX);
        self.since(now)
    }

    fn set(mut self, set: impl Fn(&mut Options)) -> Self {
        self.plan.job = self.plan.job.set(set);
        self
    }
}

impl<S: Future> Schedule<S> {
    /// Calls `job` for each tick that no other instance does, and passes it the tick. Returns when the locker
    /// [shuts down](Locker::shutdown), which cancels the job, or at the time of [`until`](Schedule::until).
    ///
    /// An outage of the store is no error: this process tries again. The option `wait` has no effect. A panic of the job
    /// counts as an error of [`run_result`](Schedule::run_result).
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] at once for an option out of range. Later, an error of [`OnceKey::run`] if a retry cannot help.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the job is dropped, too. Another instance then runs it again, unless it is
    /// [`at_most_once`](Schedule::at_most_once).
    pub async fn run<F, Fut>(self, mut job: F) -> Result<(), LockError>
    where
        F: FnMut(SystemTime) -> Fut,
        Fut: Future<Output = ()>,
    {
        self.run_result(move |tick| succeed(job(tick))).await
    }

    /// As [`run`](Schedule::run), for a job that can fail. After an error, the tick is not done: each waiting instance tries it once.
    /// The error goes to the log and to [`on_event`](Schedule::on_event), and the schedule continues.
    ///
    /// # Errors
    ///
    /// As [`run`](Schedule::run).
    ///
    /// # Cancel safety
    ///
    /// As [`run`](Schedule::run).
    pub async fn run_result<F, Fut, E>(self, job: F) -> Result<(), LockError>
    where
        F: FnMut(SystemTime) -> Fut,
        Fut: Future<Output = Result<(), E>>,
        E: fmt::Display,
    {
        let Schedule { mut plan, stop } = self;
        // Only an instance that waits can take over.
        plan.job = plan.job.wait(Wait::Forever);
        plan.job.lock().wanted()?.1.check()?;
        let driver = plan.job.lock().locker()?.driver();
        let stopped = CancellationToken::new();
        let mut ticks = pin!(plan.follow(&stopped, job));
        select! {
            biased;
            _ = stop => {}
            () = driver.closes() => {}
            ended = &mut ticks => return ended,
        }
        stopped.cancel();
        ticks.await
    }
}

async fn succeed(job: impl Future<Output = ()>) -> Result<(), Infallible> {
    job.await;
    Ok(())
}

impl Plan {
    /// Does one tick after the other.
    async fn follow<F, Fut, E>(&self, stop: &CancellationToken, mut job: F) -> Result<(), LockError>
    where
        F: FnMut(SystemTime) -> Fut,
        Fut: Future<Output = Result<(), E>>,
        E: fmt::Display,
    {
        let missed = self.catch_up.then(|| self.cron.latest(self.since)).flatten();
        let mut next = missed.or_else(|| self.cron.next_after(self.since.max(UNIX_EPOCH)));
        // The tick for which the job has ended here. If the store failed then, that tick only has to be recorded.
        let mut finished = None;
        let mut failures = 0;
        while let Some(tick) = next {
            let tick = select! { biased; () = stop.cancelled() => break, tick = self.when_due(tick) => tick };
            let work = async {
                if finished != Some(tick) {
                    attempt(async { job(tick).await }).await?;
                    finished = Some(tick);
                }
                Ok(())
            };
            let ended = self.job.run_until(tick, stop.cancelled(), work).await;
            self.report(&match ended {
                Ok(Once::Ran(())) => ScheduleEvent::Ran(tick),
                Ok(_) if finished == Some(tick) => ScheduleEvent::Ran(tick),
                Ok(Once::Done) => ScheduleEvent::Done(tick),
                Ok(Once::RunningAt(_)) => {
                    next = Some(tick); // the retry policy has ended the wait, or the schedule stops
                    select! { () = stop.cancelled() => {}, () = sleep(ERROR_PAUSES.pause(u32::MAX)) => {} }
                    continue;
                }
                Err(Undone::Job(error)) => ScheduleEvent::Failed { tick, error },
                Err(Undone::Lock(LockError::ShutDown | LockError::Lost { reason: LossReason::ShutDown, .. })) => break,
                Err(Undone::Lock(error @ LockError::Lost { reason: LossReason::MaxHold, .. }))
                    if finished != Some(tick) =>
                {
                    ScheduleEvent::Failed { tick, error: error.to_string() }
                }
                Err(Undone::Lock(error)) if error.is_retryable() => {
                    self.report(&ScheduleEvent::Interrupted { tick, error });
                    failures += 1;
                    select! { () = stop.cancelled() => {}, () = sleep(ERROR_PAUSES.pause(failures)) => {} }
                    next = Some(tick);
                    continue;
                }
                Err(Undone::Lock(error)) => return Err(error),
            });
            (next, failures) = (self.cron.next_after(tick), 0);
        }
        Ok(())
    }

    /// Waits until `tick` is due. Returns the tick to do now, which is another one if the clock was set back or `tick` is too late.
    async fn when_due(&self, mut tick: SystemTime) -> SystemTime {
        if tick > (self.clock)() {
            self.report(&ScheduleEvent::Next(tick));
        }
        loop {
            let now = (self.clock)();
            if now >= tick {
                return self.in_time(tick, now);
            }
            // Otherwise, a clock that was a year ahead would stop the job for a year. The store knows which ticks are done.
            tick = self.cron.next_after(now).map_or(tick, |next| next.min(tick));
            sleep(tick.duration_since(now).unwrap_or_default().min(self.look)).await;
        }
    }

    /// Returns the first tick from `tick` on that may still begin.
    fn in_time(&self, tick: SystemTime, now: SystemTime) -> SystemTime {
        let Some(limit) = now.checked_sub(self.max_delay).filter(|limit| tick < *limit) else { return tick };
        let kept = self.cron.next_after(limit).min(self.cron.latest(now)).unwrap_or(tick);
        if let Some(last) = self.cron.latest(kept - Duration::from_secs(1)).filter(|last| *last >= tick) {
            self.report(&ScheduleEvent::LeftOut { first: tick, last });
        }
        kept
    }

    fn report(&self, event: &ScheduleEvent) {
        if let (Ok(locker), Ok((key, _))) = (self.job.lock().locker(), self.job.lock().wanted()) {
            let (text, is_problem) = (event.to_string(), event.is_problem());
            locker.driver().report(key, Report::Job { text, is_problem });
        }
        let Some(observer) = &self.observer else { return };
        if catch_unwind(AssertUnwindSafe(|| observer(event))).is_err() {
            tracing::error!(target: "tasklock", "the observer of a schedule panicked");
        }
    }
}

/// Runs the job for one tick. A panic must not end the schedule: it would do so in one instance after the other.
async fn attempt<E: fmt::Display>(job: impl Future<Output = Result<(), E>>) -> Result<(), Undone> {
    let mut job = pin!(async { job.await.map_err(|error| error.to_string()) });
    let caught = poll_fn(|cx| {
        let polled = catch_unwind(AssertUnwindSafe(|| job.as_mut().poll(cx)));
        polled.unwrap_or_else(|_| Poll::Ready(Err("it panicked".to_owned())))
    });
    caught.await.map_err(|error| match current().map(|lease| lease.check()) {
        None | Some(Ok(()) | Err(LockError::Lost { reason: LossReason::MaxHold, .. })) => Undone::Job(error),
        // The job has probably failed because of the loss.
        Some(Err(lost)) => Undone::Lock(lost),
    })
}

impl ScheduleEvent {
    /// Returns whether an operator should know of this event.
    #[must_use]
    pub fn is_problem(&self) -> bool {
        !matches!(self, ScheduleEvent::Next(_) | ScheduleEvent::Ran(_) | ScheduleEvent::Done(_))
    }
}

/// For logs. Ticks are in UTC.
impl fmt::Display for ScheduleEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let utc = |tick: &SystemTime| Timestamp::try_from(*tick).unwrap_or(Timestamp::MAX);
        match self {
            ScheduleEvent::Next(tick) => write!(f, "the next tick is {}", utc(tick)),
            ScheduleEvent::Ran(tick) => write!(f, "ran the job for {}", utc(tick)),
            ScheduleEvent::Done(tick) => write!(f, "the job for {} is done already", utc(tick)),
            ScheduleEvent::Failed { tick, error } => write!(f, "the job for {} failed: {}", utc(tick), Escaped(error)),
            ScheduleEvent::Interrupted { tick, error } => {
                write!(f, "the job for {} is tried again: {}", utc(tick), Escaped(error))
            }
            ScheduleEvent::LeftOut { first, last } => {
                write!(f, "leaves out the ticks from {} to {}, because they are too late", utc(first), utc(last))
            }
        }
    }
}

impl<S> fmt::Debug for Schedule<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan { job, cron, catch_up, .. } = &self.plan;
        let mut fields = f.debug_struct("Schedule");
        fields.field("lock", job.lock()).field("cron", cron).field("catch_up", catch_up).finish_non_exhaustive()
    }
}
