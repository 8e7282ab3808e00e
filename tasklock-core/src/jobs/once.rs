//! [`OnceKey`]: a job that one process runs for each tick.

use std::{
    future::{Future, pending},
    time::{Duration, SystemTime},
};

use tokio::{select, time::Instant};

use super::{
    events::JobCall,
    job::Job,
    ticks::{Record, number_of, time_of},
};
use crate::{
    error::{Applied, InvalidOption, LockError},
    holder::Holder,
    key::name::IntoKey,
    locker::{current, guard::Guard, lease::Lease, locker::Locker},
    locks::keyed::KeyLock,
    options::{Options, Wait, setters},
    report::{outcome::JobOutcome, reporter::Report},
};

/// A job that many processes start, and that one of them runs for each *tick*: the moment at which the job is due. Made by
/// [`Locker::once`].
///
/// The store remembers the ticks that are done. So a process that starts late, or whose clock is late, does not repeat the job.
///
/// | case | default | [`at_most_once`](OnceKey::at_most_once) |
/// |---|---|---|
/// | another process runs the job | the call waits for the end | the call waits for the end |
/// | that process dies | a waiting process runs the job again | the job stays undone until the next tick |
/// | the lock is lost while the job runs | the job is cancelled, and runs again | the job is cancelled |
///
/// Two ticks never run at a time. Set [`max_hold`](OnceKey::max_hold), or a job that hangs blocks all later ticks.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use std::time::Duration;
/// use tasklock::{Locker, MemoryLock, locks::Once};
///
/// const HOUR: Duration = Duration::from_secs(3600);
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// let lock = Locker::new(MemoryLock::new())?;
/// for _ in 0..3 {
///     match lock.once("clean-up", HOUR).run(async { "42 files deleted" }).await? {
///         Once::Ran(result) => println!("{result}"), // once in each hour
///         Once::Done => println!("done already"),
///         Once::RunningAt(_) => unreachable!("only after `no_wait`, or with a limit for the wait"),
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing runs until `run` is called"]
pub struct OnceKey {
    lock: KeyLock,
    tick: Tick,
    at_most_once: bool,
}

/// What happened to a tick.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use = "the job may be running elsewhere"]
pub enum Once<T> {
    /// This call ran the job. Here is its result.
    Ran(T),
    /// The job was done for this tick before. With [`at_most_once`](OnceKey::at_most_once), it may also have been begun and not ended.
    Done,
    /// Another process runs the job, and this call does not wait for it any longer.
    RunningAt(Option<Holder>),
}

/// The moment at which a job is due, to the millisecond. It identifies one run, so all processes must have the same tick.
///
/// - A [`SystemTime`] is the time in the schedule, not the time of the call.
/// - A [`Duration`] means once in each such period. Periods count from 1970-01-01 00:00 UTC, so a day begins at midnight UTC. For a
///   daily job at a local time, pass the time in the schedule: with daylight saving time, two runs could fall on one day in UTC.
#[derive(Clone, Copy, Debug)]
pub struct Tick(Due);

#[derive(Clone, Copy, Debug)]
enum Due {
    At(SystemTime),
    Every(Duration),
}

impl From<SystemTime> for Tick {
    fn from(due: SystemTime) -> Self {
        Tick(Due::At(due))
    }
}

impl From<Duration> for Tick {
    fn from(period: Duration) -> Self {
        Tick(Due::Every(period))
    }
}

impl Tick {
    /// Returns the tick in ms since 1970. A period has another tick each time it begins.
    fn number(self) -> Result<u64, InvalidOption> {
        match self.0 {
            Due::At(due) => number_of(due),
            Due::Every(period) => {
                let length = u64::try_from(period.as_millis()).ok().filter(|length| *length > 0);
                let length = length.ok_or_else(|| InvalidOption::new("due", period, "a period is at least 1 ms"))?;
                let now = number_of(SystemTime::now())?;
                Ok(now - now % length)
            }
        }
    }
}

impl Locker {
    /// Creates a job that one process runs for each tick, such as a nightly report. `due` is a [`Tick`]: the time in the
    /// schedule, or a period such as an hour.
    ///
    /// The job holds the lock of `key` while it runs. The backend must store values.
    pub fn once(&self, key: impl IntoKey, due: impl Into<Tick>) -> OnceKey {
        let (lock, tick) = (self.key(key), due.into());
        let lock = match self.driver().check_values() {
            Ok(()) => lock,
            Err(error) => lock.failing(error),
        };
        OnceKey { lock, tick, at_most_once: false }
    }
}

impl OnceKey {
    setters!();

    /// Does not wait for another process that runs the job: the result is then [`Once::RunningAt`].
    pub fn no_wait(self) -> Self {
        self.wait(Wait::Try)
    }

    /// Records the tick before the job runs. If the process dies or the job fails, nobody repeats the job for this tick.
    pub fn at_most_once(mut self) -> Self {
        self.at_most_once = true;
        self
    }

    /// Runs `job`, unless it is done for this tick. The tick is done when `job` has ended, whatever its result is.
    ///
    /// With a period, the tick is that of this call, however late the future is awaited or the store answers.
    ///
    /// # Errors
    ///
    /// As [`Locker::synchronized`], except that contention is [`Once::RunningAt`]. [`LockError::Unsupported`] if the backend
    /// stores no values. [`LockError::InvalidOption`] for an invalid tick or option.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, `job` is dropped, too. Another process then runs it again, unless it is
    /// [`at_most_once`](OnceKey::at_most_once).
    pub fn run<F: Future>(&self, job: F) -> impl Future<Output = Result<Once<F::Output>, LockError>> {
        self.run_result(async { Ok(job.await) })
    }

    /// As [`run`](OnceKey::run), for a job that can fail. After an error, the tick is not done: a waiting process runs the job
    /// again, and so does your next call for this tick.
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
        // Without the box, each async function that passes the job on would keep room for it.
        self.run_tick(self.tick.number(), pending(), Box::pin(job))
    }

    /// Runs `job` for another tick. If `stop` comes before this process has the lock, the result is [`Once::RunningAt`].
    #[cfg(feature = "cron")]
    pub(super) async fn run_until<T, E: From<LockError>>(
        &self,
        tick: SystemTime,
        stop: impl Future<Output = ()>,
        job: impl Future<Output = Result<T, E>>,
    ) -> Result<Once<T>, E> {
        self.run_tick(number_of(tick), stop, Box::pin(job)).await
    }

    async fn run_tick<T, E: From<LockError>>(
        &self,
        tick: Result<u64, InvalidOption>,
        stop: impl Future<Output = ()>,
        job: impl Future<Output = Result<T, E>>,
    ) -> Result<Once<T>, E> {
        let record = self.job().record()?;
        let tick = tick.map_err(LockError::from)?;
        let call = JobCall::start(self.lock.locker()?.driver(), self.lock.wanted()?.0);
        let turn = select! {
            biased;
            () = stop => return Ok(Once::RunningAt(None)),
            turn = self.turn(&record, tick) => turn,
        };
        let ended = self.take_turn(turn, &record, tick, job).await;
        call.end(match ended {
            Ok(Once::Ran(_)) => JobOutcome::Ran,
            Ok(Once::Done) => JobOutcome::Done,
            Ok(Once::RunningAt(_)) => JobOutcome::Running,
            Err(_) => JobOutcome::Failed,
        });
        ended
    }

    async fn take_turn<T, E: From<LockError>>(
        &self,
        turn: Result<Option<Guard>, LockError>,
        record: &Record,
        tick: u64,
        job: impl Future<Output = Result<T, E>>,
    ) -> Result<Once<T>, E> {
        let guard = match turn {
            Ok(Some(guard)) => guard,
            Ok(None) => return Ok(Once::Done),
            Err(error) if error.is_contended() => return Ok(Once::RunningAt(error.holder().cloned())),
            Err(error) => return Err(error.into()),
        };
        let mut outcome = None;
        let under_lock = |lease| async {
            let mut took = None;
            let timed = async {
                let start = Instant::now();
                let result = job.await;
                took = Some(start.elapsed());
                result
            };
            let failed = outcome.insert(self.run_under(lease, record, tick, timed).await).is_err();
            if let Some(took) = took.filter(|_| self.at_most_once || !failed) {
                self.describe(tick, took, failed).await;
            }
        };
        let ended = current::run(guard, self.lock.ending(), under_lock).await;
        match (outcome, ended) {
            // The outcome is certain, even if the lock was lost afterwards.
            (Some(outcome), _) => outcome,
            (None, Err(error)) => Err(error.into()),
            (None, Ok(())) => Ok(Once::Done),
        }
    }

    /// Waits for the lock. Returns `None` as soon as the tick is done.
    async fn turn(&self, record: &Record, tick: u64) -> Result<Option<Guard>, LockError> {
        if record.has(tick).await? {
            return Ok(None);
        }
        let guard = select! {
            biased;
            guard = self.lock.acquire() => guard,
            () = record.filled(tick) => return Ok(None),
        };
        match guard {
            Err(error) if error.is_contended() && record.has(tick).await? => Ok(None),
            guard => guard.map(Some),
        }
    }

    async fn run_under<T, E: From<LockError>>(
        &self,
        lease: Lease,
        record: &Record,
        tick: u64,
        job: impl Future<Output = Result<T, E>>,
    ) -> Result<Once<T>, E> {
        if self.at_most_once {
            // A paused process can be here beside the next holder. The store lets only one of them add the tick.
            if !record.add(tick, |error| error.applied() == Applied::No).await? {
                return Ok(Once::Done);
            }
            return job.await.map(Once::Ran);
        }
        if record.has(tick).await? {
            return Ok(Once::Done);
        }
        let result = job.await?;
        // While the lock is held, nobody else can run the job. So there is time until the store answers.
        while let Err(error) = record.add(tick, |_| true).await {
            if !error.is_retryable() || !lease.is_held() {
                return Err(error.into());
            }
        }
        Ok(Once::Ran(result))
    }

    /// The details only inform people, so the tick is done without them, too.
    async fn describe(&self, tick: u64, took: Duration, failed: bool) {
        let Err(error) = self.job().describe(tick, took, failed).await else { return };
        if let (Ok(locker), Ok((key, _))) = (self.lock.locker(), self.lock.wanted()) {
            let text = format!("the tick is done, but the details of its run were not stored: {error}");
            locker.driver().report(key, Report::Job { text, is_problem: true });
        }
    }

    /// Returns the latest tick that is done, or `None` if there is none. [`Locker::job`] has the details of its run.
    ///
    /// # Errors
    ///
    /// As [`Job::last_run`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn latest(&self) -> Result<Option<SystemTime>, LockError> {
        Ok(self.job().record()?.latest().await?.map(time_of))
    }

    /// Deletes the record of all ticks of this job, so that it can run again for the present tick. [`Job::forget`] removes
    /// only one tick.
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

    pub(super) fn set(self, set: impl Fn(&mut Options)) -> Self {
        OnceKey { lock: self.lock.set(set), ..self }
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn a_period_is_one_tick() {
        let year = Duration::from_secs(365 * 24 * 3600);
        let ticks = [Tick::from(year), Tick::from(year)].map(|tick| tick.number().unwrap());
        assert_eq!(ticks[0], ticks[1]);
        assert_eq!(ticks[0] % u64::try_from(year.as_millis()).unwrap(), 0);
        let error = Tick::from(Duration::ZERO).number().unwrap_err().to_string();
        assert!(error.contains("at least 1 ms"), "{error}");
        assert!(Tick::from(UNIX_EPOCH - year).number().is_err());
    }
}
