//! [`OnceKey`]: a job that one process runs for each tick.

use std::{
    future::Future,
    panic::resume_unwind,
    time::{Duration, SystemTime},
};

use tokio_util::sync::CancellationToken;

use super::{
    attempts::Failed,
    events::{report, warn_of},
    job::Job,
    job_status::FailureCause,
    no_result::NoResult,
    retry_rule::{REJECTION_TIMEOUT, RetryRule},
    run::{CallEvent, Once, Rules, Run, RunContext, Trigger, Undone},
    tick::{Nearness, Tick, delay_of, time_of, wall_clock},
    warning::Warning,
};
use crate::{
    error::lock_error::{InvalidOption, LockError},
    kinds::keyed::KeyLock,
    locker::locker::Locker,
    model::key::name::IntoKey,
    policy::options::{Options, Wait, setters},
    report::reporter::Mistake,
};

/// A job that many processes start, and that one of them runs for each *tick*: the moment at which the job is due. Made
/// by [`Locker::once`].
///
/// The store remembers the ticks that are done. So a process that starts late, or whose clock is late, does not repeat
/// the job.
///
/// | case | default | [`at_most_once`](OnceKey::at_most_once) |
/// |---|---|---|
/// | another process runs the job | the call waits for the end | the call returns [`Once::Done`] at once |
/// | that process dies | a waiting process runs the job again | the job stays undone until the next tick |
/// | the lock is lost while the job runs | the job is cancelled, and runs again | the job is cancelled |
///
/// Two ticks never run concurrently. Set [`max_hold`](OnceKey::max_hold), or a job that hangs blocks all later ticks.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use std::time::Duration;
/// use tasklock::{Locker, MemoryLock, locks::Once};
///
/// const HOUR: Duration = Duration::from_hours(1);
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// let lock = Locker::new(MemoryLock::new())?;
/// for _ in 0..3 {
///     let clean_up = async { Ok::<_, tasklock::LockError>("42 files deleted") };
///     match lock.once("clean-up", HOUR).run_result(clean_up).await? {
///         Once::Ran(result) => println!("{result}"), // once in each hour
///         Once::Done => println!("done already"),
///         Once::Paused => println!("an operator has paused it"),
///         Once::RunningAt(_) => unreachable!("only after `no_wait`, or with a limit for the wait"),
///     }
/// }
/// # Ok(()) }
/// ```
///
/// In synchronous code, use `lock.blocking().call(async |lock| lock.once("report", DAY).run(async { work() }).await)`.
///
/// # If you know ShedLock
///
/// | ShedLock | tasklock |
/// |---|---|
/// | `@SchedulerLock(name = "report")` | `lock.once("report", DAY).no_wait().run(…)` |
/// | `@SchedulerLock` with `@Scheduled(cron = …, zone = …)` | `lock.schedule("report", expression, zone)` |
/// | `lockAtMostFor` | `ttl` (30 s, renewed while the job runs) for a dead instance; `max_hold` for a hung job |
/// | `lockAtLeastFor` | not needed, because the store remembers the tick |
/// | `LockAssert.assertLocked()` | `tasklock::current().is_some()` |
/// | a lock provider | the store |
#[derive(Clone, Debug)]
#[must_use = "nothing runs until `run` is called"]
pub struct OnceKey {
    lock: KeyLock,
    tick: Tick,
    /// Whether the tick seems to come from `SystemTime::now()`. Checked when the job is created, because it may run
    /// much later.
    nearness: Nearness,
    rules: Rules,
}

/// How a call of a job ends early, warns and retries. Only the CLI changes the defaults.
#[allow(missing_debug_implementations)]
pub struct CallSettings<'a> {
    /// No retry begins after this token is cancelled.
    pub stop: CancellationToken,
    /// Receives each warning, in addition to the log.
    pub warn: &'a (dyn Fn(String) + Sync),
    /// Receives what the result of the call does not show.
    pub on_event: &'a (dyn Fn(CallEvent) + Sync),
    /// Applies to outages, and to a job that a lost lock has interrupted.
    pub retries: Option<RetryRule<'a>>,
    /// Where the tick comes from.
    pub trigger: Trigger,
}

/// A job that is tried again after an error. Made by [`OnceKey::retries`].
#[derive(Clone, Debug)]
#[must_use = "nothing runs until `run_result` is called"]
pub struct RetriedOnce(OnceKey);

impl Locker {
    /// Creates a job that one process runs for each tick, such as a nightly report. `due` is a [`Tick`]: the time in
    /// the schedule, or a period such as an hour.
    ///
    /// The job holds the lock of `key` while it runs. The backend must store values.
    pub fn once(&self, key: impl IntoKey, due: impl Into<Tick>) -> OnceKey {
        let tick = due.into();
        // Read the clock first, because building the key can take longer than a time counts as current.
        let nearness = tick.nearness(SystemTime::now());
        let lock = self.key(key);
        let lock = match self.driver().check_values() {
            Ok(()) => lock,
            Err(error) => lock.failing(error),
        };
        OnceKey { lock, tick, nearness, rules: Rules { period: tick.period(), ..Rules::default() } }
    }
}

impl OnceKey {
    setters!();

    /// Does not wait for another process that runs the job: the result is then [`Once::RunningAt`].
    pub fn no_wait(self) -> Self {
        self.wait(Wait::Try)
    }

    /// Records the tick before the job runs. If the process dies or the job fails, nobody repeats the job for this
    /// tick.
    pub fn at_most_once(mut self) -> Self {
        self.rules.at_most_once = true;
        self
    }

    /// Delays the job by up to this time, so that many jobs do not start at one moment. The limit is 24 h.
    ///
    /// The delay is derived from the job's name, so it is the same in all processes. It counts from the tick, or from
    /// the call if the tick is a period.
    pub fn jitter(mut self, longest: Duration) -> Self {
        self.rules.jitter = longest;
        self
    }

    /// Runs the job again after an error or a panic, up to this number of times. Set all other options first.
    ///
    /// The backoff doubles from 1 s to 1 min. This process keeps the lock meanwhile, so [`max_hold`](OnceKey::max_hold)
    /// limits all attempts together. Combining this option with [`at_most_once`](OnceKey::at_most_once) makes the call
    /// fail.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use std::time::Duration;
    /// # use tasklock::{LockError, Locker, MemoryLock};
    /// # async fn send_report() -> Result<(), LockError> { Ok(()) }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
    /// # let lock = Locker::new(MemoryLock::new())?;
    /// let outcome = lock.once("report", Duration::from_hours(1)).retries(3).run_result(|| send_report()).await?;
    /// # assert_eq!(outcome, tasklock::locks::Once::Ran(()));
    /// # Ok(()) }
    /// ```
    pub fn retries(mut self, retries: u32) -> RetriedOnce {
        self.rules.retries = retries;
        RetriedOnce(self)
    }

    /// Runs `job`, unless it is done for this tick. The tick is done when `job` has ended. For a job that can fail or has
    /// a result, use [`run_result`](OnceKey::run_result).
    ///
    /// With a period, the tick is fixed when you call this method, however late the future is awaited or the store
    /// answers.
    ///
    /// # Errors
    ///
    /// As [`Locker::synchronized`], except that contention is [`Once::RunningAt`]. [`LockError::Unsupported`] if the
    /// backend stores no values. [`LockError::InvalidOption`] for an invalid option or tick, such as
    /// `SystemTime::now()`, although that check can miss on a busy machine.
    ///
    /// Recording the tick is retried for two minutes. After that, the error has
    /// [`Applied::Unknown`](crate::backend::Applied), and says whether the job has run.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, `job` is dropped, too. Another process then runs it again, unless it is
    /// [`at_most_once`](OnceKey::at_most_once).
    pub fn run<F: Future<Output: NoResult>>(&self, job: F) -> impl Future<Output = Result<Once<()>, LockError>> {
        self.run_result(async {
            job.await;
            Ok(())
        })
    }

    /// As [`run`](OnceKey::run), for a job that can fail. After an error, the tick is not done: a waiting process runs
    /// the job again, and so does your next call for this tick. Each first backs off within its `wait`: until 1 s after the
    /// first failure, and twice as long after each further one, up to 1 min.
    ///
    /// # Errors
    ///
    /// The error of `job`, or an error of [`run`](OnceKey::run).
    ///
    /// # Cancel safety
    ///
    /// As [`run`](OnceKey::run).
    pub fn run_result<T, E: From<LockError>>(
        &self,
        job: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<Once<T>, E>> {
        // Box the job, or its size would add to the future of each async function that passes it on.
        let mut job = Some(Box::pin(job));
        self.call(move || {
            let job = job.take();
            async move {
                match job {
                    Some(job) => job.await,
                    None => std::future::pending().await, // only `retries` calls a job twice
                }
            }
        })
    }

    fn call<T, E: From<LockError>, F: Future<Output = Result<T, E>>>(
        &self,
        mut job: impl FnMut() -> F,
    ) -> impl Future<Output = Result<Once<T>, E>> {
        let job = move || {
            let job = job();
            async move { job.await.map_err(|error| Failed::new(error, FailureCause::Error)) }
        };
        let stop = CancellationToken::new();
        self.call_with(CallSettings { stop, warn: &drop, on_event: &drop, retries: None, trigger: Trigger::Call }, job)
    }

    fn call_with<T, E: From<LockError>, F: Future<Output = Result<T, Failed<E>>>>(
        &self,
        CallSettings { stop, warn, on_event, retries, trigger }: CallSettings<'_>,
        job: impl FnMut() -> F,
    ) -> impl Future<Output = Result<Once<T>, E>> {
        let tick = self.tick.number();
        let called = wall_clock();
        async move {
            let (rules, delay) = self.checked()?;
            if self.nearness == Nearness::Now {
                let limit = "each caller would have its own tick, and run the job: pass a period, such as \
                             `Duration::from_hours(1)`, or the time in the schedule";
                return Err(LockError::from(InvalidOption::new("due", format_args!("the current time"), limit)).into());
            }
            if self.nearness == Nearness::Near {
                warn_of(&self.lock, Mistake::TickIsNow);
            }
            let warn = |warning: Warning| {
                report(&self.lock, &warning);
                warn(warning.to_string());
            };
            let retries = retries.unwrap_or_else(RetryRule::fail_fast);
            let tick = tick.map_err(LockError::from)?;
            let rest_of_delay = self.tick.rest_of(delay);
            let context = RunContext {
                trigger,
                // Judge other calls by their own time, so that an operator can repeat a tick after its pause.
                due: if trigger == Trigger::Crontab { time_of(tick) + delay } else { called + rest_of_delay },
                is_too_late: &|| false,
                clock: &wall_clock,
                warn: &warn,
                on_event,
                stop: &stop,
                has_worked: false,
                resumes: false,
                record_timeout: REJECTION_TIMEOUT.max(retries.outage_left()),
            };
            let run = Run::new(&self.lock, &rules, tick, context);
            Box::pin(run.perform(rest_of_delay, retries, job)).await.map_err(|undone| match undone {
                Undone::Job(failure) => failure.error.unwrap_or_else(|panic| resume_unwind(panic)),
                Undone::Lock(error) | Undone::Skipped(error) => error.into(),
            })
        }
    }

    /// Validates the options. Returns the rules, and the delay of `jitter`.
    pub(super) fn checked(&self) -> Result<(Rules, Duration), LockError> {
        let mut rules = self.rules.clone();
        let delay = delay_of(self.lock.wanted()?.0.name(), self.rules.jitter)?;
        rules.check()?;
        rules.times.iter_mut().for_each(|times| times.delay = delay.as_millis() as u64);
        Ok((rules, delay))
    }

    /// Returns the latest tick that is done, or `None` if there is none. [`Locker::job`] also describes its run.
    ///
    /// # Errors
    ///
    /// As [`Job::last_run`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn latest(&self) -> Result<Option<SystemTime>, LockError> {
        Ok(self.job().ticks().await?.latest().map(time_of))
    }

    /// Deletes the record of all ticks of this job, so that it can run again for the present tick. [`Job::forget`]
    /// removes only one tick.
    ///
    /// # Errors
    ///
    /// As [`Job::forget_all`].
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the record may be deleted or not.
    pub async fn forget(&self) -> Result<(), LockError> {
        self.job().forget_all().await.map(drop)
    }

    fn job(&self) -> Job {
        Job(self.lock.clone())
    }

    #[cfg(feature = "cron")]
    pub(super) fn lock(&self) -> &KeyLock {
        &self.lock
    }

    #[cfg(feature = "cron")]
    pub(super) fn with_rules(mut self, set: impl FnOnce(&mut Rules)) -> Self {
        set(&mut self.rules);
        self
    }

    pub(super) fn set(self, set: impl Fn(&mut Options)) -> Self {
        OnceKey { lock: self.lock.set(set), ..self }
    }
}

impl RetriedOnce {
    /// As [`OnceKey::run_result`], and calls `job` for each attempt.
    ///
    /// # Errors
    ///
    /// The error of the last attempt, or an error of [`OnceKey::run`].
    ///
    /// # Cancel safety
    ///
    /// As [`OnceKey::run`].
    pub fn run_result<T, E: From<LockError>, F: Future<Output = Result<T, E>>>(
        &self,
        mut job: impl FnMut() -> F,
    ) -> impl Future<Output = Result<Once<T>, E>> {
        self.0.call(move || Box::pin(job()))
    }
}

/// Runs a job for `tasklock once`, which also supplies a cron expression, a callback for warnings, and the child's exit
/// status.
///
/// # Errors
///
/// As [`RetriedOnce::run_result`].
#[cfg(feature = "cron")]
pub async fn run_once<E: From<LockError>, F: Future<Output = Result<(), Failed<E>>>>(
    RetriedOnce(mut once): RetriedOnce,
    cron: Option<super::cron::Cron>,
    settings: CallSettings<'_>,
    job: impl FnMut() -> F,
) -> Result<Once<()>, E> {
    if let Some(cron) = cron {
        once.rules.set_cron(cron);
    }
    once.call_with(settings, job).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryLock;

    #[tokio::test]
    async fn the_current_time_is_no_tick() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_micros(1_700_000_000_000_001);
        let job = Locker::new(MemoryLock::new()).unwrap().once("job", now);
        let job = OnceKey { nearness: job.tick.nearness(now), ..job };
        let error = job.run(async {}).await.unwrap_err().to_string();
        assert!(error.starts_with("due = the current time: each caller"), "{error}");
    }
}
