//! [`Job`]: what the store knows about a job, for operators.

use std::{
    future::Future,
    time::{Duration, SystemTime},
};

use futures_util::future::{try_join, try_join_all};

use super::{
    attempts::Verdict,
    job_index::JobIndex,
    job_status::{JobRun, JobStatus},
    last_run,
    last_seen::LastSeen,
    pause_record::PauseRecord,
    status::{Progress, Start, Status},
    tick::{number_of, stored_now, time_of},
    ticks::{Record, Ticks},
    timetable::Timetable,
};
use crate::{
    backend::value_store::When,
    error::lock_error::{InvalidOption, LockError},
    kinds::{keyed::KeyLock, value::LockValue},
    locker::locker::Locker,
    model::key::name::{IntoKey, Key},
    policy::{options::Ttl, part::Part},
};

/// How many jobs a listing reads concurrently.
const CONCURRENT_READS: usize = 32;

/// What the store knows about a job that runs by [`Locker::once`] or on a schedule. Made by [`Locker::job`].
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # use std::time::Duration;
/// # use tasklock::{Locker, MemoryLock};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = Locker::new(MemoryLock::new())?;
/// # _ = lock.once("report", Duration::from_hours(1)).run(async {}).await?;
/// let report = lock.job("report");
/// if let Some(run) = report.last_run().await? {
///     println!("{:?} was done by {:?} in {:?}", run.tick, run.owner, run.took);
///     report.forget(run.tick).await?; // the next call for this tick runs the job again
/// }
/// # assert!(report.last_run().await?.is_none());
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is read or changed until you call one of its methods"]
pub struct Job(pub(super) KeyLock);

impl Locker {
    /// Returns the job `key`, to read its status or to pause it.
    pub fn job(&self, key: impl IntoKey) -> Job {
        Job(self.key(key))
    }

    /// Lists the jobs whose key begins with this text, sorted, each with its last run. A job appears when its first
    /// tick is done.
    ///
    /// # Errors
    ///
    /// As [`LockValue::get`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn jobs(&self, begins_with: &str) -> Result<Vec<(Key, JobRun)>, LockError> {
        self.list_jobs(begins_with, |job| async move { job.last_run().await }).await
    }

    /// As [`jobs`](Locker::jobs), with the whole status of each job. A job appears when its first run or its
    /// schedule begins, or when it is paused.
    ///
    /// # Errors
    ///
    /// As [`LockValue::get`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn job_statuses(&self, begins_with: &str) -> Result<Vec<(Key, JobStatus)>, LockError> {
        self.list_jobs(begins_with, |job| async move { job.status().await }).await
    }

    async fn list_jobs<T, F: Future<Output = Result<Option<T>, LockError>>>(
        &self,
        begins_with: &str,
        read: impl Fn(Job) -> F,
    ) -> Result<Vec<(Key, T)>, LockError> {
        let names = JobIndex { locker: self, options: self.options(), part: Part::default() }.names().await?;
        let names = names.into_iter().filter(|name| name.starts_with(begins_with));
        // Skip names that are not valid keys. Another program may have written them.
        let keys: Vec<Key> = names.filter_map(|name| name.into_key_in(self.prefix()).ok()).collect();
        let mut found = Vec::new();
        for keys in keys.chunks(CONCURRENT_READS) {
            let reads: Vec<F> = keys.iter().map(|key| read(self.job(key))).collect();
            let runs = try_join_all(reads).await?;
            found.extend(keys.iter().zip(runs).filter_map(|(key, run)| Some((key.clone(), run?))));
        }
        Ok(found)
    }
}

impl Job {
    /// Returns the run for the latest tick that is done, or `None` if no tick is done.
    ///
    /// # Errors
    ///
    /// As [`LockValue::get`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn last_run(&self) -> Result<Option<JobRun>, LockError> {
        self.run_of(self.ticks().await?.latest()).await
    }

    /// Returns the last run, the run in progress, the last failure, the schedule and the pause. Returns `None` if the store
    /// does not know the job.
    ///
    /// # Errors
    ///
    /// As [`LockValue::get`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn status(&self) -> Result<Option<JobStatus>, LockError> {
        let (mut status, pauses) = try_join(self.stored_status(), self.pauses()).await?;
        let mut is_running = true;
        if status.running.is_some() && self.0.locker()?.inspect(self.0.wanted()?.0).await?.is_free() {
            // The lock is free, but the run may have ended normally since the first read, so read again.
            let before = std::mem::replace(&mut status, self.stored_status().await?);
            is_running = before.running != status.running;
        }
        let ticks = self.ticks().await?;
        let last_run = self.run_of(ticks.latest()).await?;
        status.settle(ticks.latest(), is_running);
        let runs = status.past.iter().cloned().collect();
        let schedule = Timetable { status: &status, ticks: &ticks, pauses: &pauses, now: stored_now() }.schedule();
        let usual_gap = ticks.usual_gap(|moment| pauses.end_of_range(moment).is_some()).filter(|_| schedule.is_none());
        let pause = pauses.present().cloned();
        let Status { running, progress, failure, .. } = status;
        let Progress { period, failed_attempts } = if running.is_some() { progress } else { Progress::default() };
        let period = (period > 0).then(|| Duration::from_millis(period));
        // A stored job may have a failure only in its last run, and not in its status.
        let is_only_in_last_run =
            |run: &JobRun| run.failed && failure.as_ref().is_none_or(|it| time_of(it.start.tick) < run.tick);
        let is_failing =
            failure.as_ref().is_some_and(|it| it.is_last) || last_run.as_ref().is_some_and(is_only_in_last_run);
        let running = running.map(Into::into);
        let last_failure = failure.map(Into::into);
        let has_run = last_run.is_some() || running.is_some() || last_failure.is_some();
        let is_known = has_run || schedule.is_some() || pause.is_some();
        Ok(is_known.then_some(JobStatus {
            last_run,
            running,
            period,
            failed_attempts,
            last_failure,
            is_failing,
            schedule,
            pause,
            unpaused: pauses.last_end().map(time_of),
            runs,
            usual_gap: usual_gap.map(Duration::from_millis),
        }))
    }

    async fn run_of(&self, latest: Option<u64>) -> Result<Option<JobRun>, LockError> {
        let Some(tick) = latest.map(time_of) else { return Ok(None) };
        let text = self.last_run_value()?.get().await?;
        let run = text.as_deref().and_then(JobRun::read).filter(|run| run.tick == tick);
        Ok(Some(run.unwrap_or(JobRun { tick, ended: None, took: None, owner: None, failed: false })))
    }

    /// Removes one tick from the record, so that the next call for this tick runs the job again. Returns `false` if the
    /// tick is not among the latest 256 ticks that are done.
    ///
    /// # Errors
    ///
    /// As [`LockValue::set_if`].
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the tick may be removed or not.
    pub async fn forget(&self, tick: SystemTime) -> Result<bool, LockError> {
        let was_done = self.record()?.remove(number_of(tick)?).await?;
        let value = self.last_run_value()?;
        // Ignore errors from here on: the last run is never shown for a tick that is not done.
        let text = value.get().await.ok().flatten();
        if let Some(text) = text.filter(|text| JobRun::read(text).is_some_and(|run| run.tick == tick)) {
            _ = value.delete_if(When::Equal(text)).await;
        }
        Ok(was_done)
    }

    /// Deletes all that the store knows about this job. Returns whether the job had a record of ticks, or a schedule.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if the job is paused, because it would start again. As [`LockValue::delete_if`].
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, some of the job's values may remain. Repeat the call.
    pub async fn forget_all(&self) -> Result<bool, LockError> {
        let pause_value = self.pause_value()?;
        let (pauses, status) = try_join(pause_value.get(), self.stored_status()).await?;
        if pauses.as_deref().is_some_and(|text| PauseRecord::read(text).present().is_some()) {
            let name = self.0.wanted()?.0.name();
            return Err(InvalidOption::new("key", name, "the job is paused: unpause it before you forget it").into());
        }
        // Read first: if the deletion is sent twice, its reply may say that there was nothing to delete.
        let had_ticks = self.ticks().await?.exist() | self.record()?.0.delete_if(When::Always).await?;
        let other_values = async {
            // Remove the index entry first, so that a concurrent run cannot leave values that the index does not list.
            self.index()?.remove(self.0.wanted()?.0.name()).await?;
            self.last_run_value()?.delete_if(When::Always).await?;
            if let Some(ended) = pauses {
                pause_value.delete_if(When::Equal(ended)).await?;
            }
            self.value("status")?.delete_if(When::Always).await
        };
        other_values
            .await
            .map_err(|error| error.in_doubt("the ticks were forgotten, but other values of the job may remain"))?;
        Ok(had_ticks || status.times.is_some())
    }

    pub(super) async fn note_failed_attempts(
        &self,
        seen: &LastSeen,
        start: &Start,
        count: u32,
    ) -> Result<(), LockError> {
        self.change_status(seen, false, |status| {
            if status.running.as_ref().is_some_and(|running| running.run == start.run) {
                status.progress.failed_attempts = count;
            }
        })
        .await
    }

    /// Stores the end of a run. `failure` is `None` if the run has succeeded.
    pub(super) async fn note_end(
        &self,
        seen: &LastSeen,
        start: &Start,
        ended: u64,
        failure: Option<Verdict>,
    ) -> Result<(), LockError> {
        let ended = failure.is_none_or(|failure| !failure.is_unfinished).then_some(ended);
        let cause = failure.map(|failure| failure.cause);
        self.change_status(seen, false, |status| status.end(start, ended, cause)).await
    }

    pub(super) async fn withdraw(&self, seen: &LastSeen, start: &Start) -> Result<(), LockError> {
        self.change_status(seen, false, |status| status.withdraw(start)).await
    }

    pub(super) async fn add_to_index(&self) -> Result<(), LockError> {
        self.index()?.add(self.0.wanted()?.0.name()).await
    }

    /// Updates the status in a compare-and-swap loop. `change` must be idempotent, because a write may succeed and
    /// still report a conflict.
    pub(super) async fn change_status<T>(
        &self,
        seen: &LastSeen,
        is_new: bool,
        change: impl Fn(&mut Status) -> T,
    ) -> Result<T, LockError> {
        let value = self.value("status")?;
        loop {
            let remembered = seen.take();
            let is_read = remembered.is_none();
            let text = if is_read { value.get().await? } else { remembered };
            let before = Status::read(text.as_deref().unwrap_or_default());
            let mut status = before.clone();
            let result = change(&mut status);
            if is_read && status == before {
                return Ok(result);
            }
            if is_new || text.is_none() {
                self.add_to_index().await?;
            }
            let changed = status.to_string();
            if value.set_if(text.map_or(When::Absent, When::Equal), &changed, Ttl::Never).await? {
                seen.set(&changed);
                return Ok(result);
            }
        }
    }

    /// Stores a run that has just ended as the last run, unless a later tick is done.
    pub(super) async fn note_last_run(
        &self,
        tick: u64,
        ended: u64,
        took: Duration,
        failed: bool,
    ) -> Result<(), LockError> {
        let value = self.last_run_value()?;
        let text = last_run::write(tick, ended, took, failed, &self.0.wanted()?.1.owner);
        match value.get().await?.as_deref().and_then(JobRun::read) {
            None => self.add_to_index().await?,
            Some(later) if later.tick > time_of(tick) && self.ticks().await?.latest() != Some(tick) => return Ok(()),
            Some(_) => {}
        }
        value.set(text, Ttl::Never).await
    }

    pub(super) async fn stored_status(&self) -> Result<Status, LockError> {
        Ok(Status::read(&self.value("status")?.get().await?.unwrap_or_default()))
    }

    pub(super) async fn pauses(&self) -> Result<PauseRecord, LockError> {
        Ok(PauseRecord::read(&self.pause_value()?.get().await?.unwrap_or_default()))
    }

    pub(super) fn pause_value(&self) -> Result<LockValue, LockError> {
        self.value("pause")
    }

    pub(super) async fn ticks(&self) -> Result<Ticks, LockError> {
        self.record()?.read().await
    }

    pub(super) fn record(&self) -> Result<Record, LockError> {
        self.value("ticks").map(Record)
    }

    fn last_run_value(&self) -> Result<LockValue, LockError> {
        self.value("last")
    }

    fn index(&self) -> Result<JobIndex<'_>, LockError> {
        Ok(JobIndex { locker: self.0.locker()?, options: self.0.wanted()?.1, part: self.0.part() })
    }

    fn value(&self, part: &str) -> Result<LockValue, LockError> {
        let (key, options) = self.0.wanted()?;
        Ok(LockValue::at(self.0.locker()?, key.part(part)).waiting_as(options, self.0.part()))
    }
}

/// Parses `text` as the status, the pauses, the last run and the ticks of a job. Checks that the first three survive a
/// round trip.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    // Serialize once before comparing, because that truncates names.
    let mut status = Status::read(&Status::read(text).to_string());
    assert_eq!(Status::read(&status.to_string()), status);
    let ticks = Ticks::read(Some(text.to_owned()));
    let pauses = PauseRecord::read(&PauseRecord::read(text).to_string());
    assert_eq!(PauseRecord::read(&pauses.to_string()), pauses);
    _ = Timetable { status: &status, ticks: &ticks, pauses: &pauses, now: stored_now() }.schedule();
    _ = ticks.usual_gap(|_| false);
    status.settle(ticks.latest(), false);
    _ = status.failure.map(super::job_status::JobFailure::from);

    let Some(JobRun { tick, took: Some(took), owner: Some(owner), failed, .. }) = JobRun::read(text) else { return };
    let again = JobRun::read(&last_run::write(number_of(tick).unwrap_or(0), 0, took, failed, &owner));
    assert_eq!(again.map(|run| (run.tick, run.took, run.failed)), Some((tick, Some(took), failed)));
}
