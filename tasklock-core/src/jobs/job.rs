//! [`Job`]: what the store knows about a job, for operators.

use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;

use super::{
    job_index::JobIndex,
    ticks::{Record, number_of, time_of},
};
use crate::{
    backend::value_store::When,
    error::LockError,
    holder::Owner,
    key::name::{IntoKey, Key},
    locker::locker::Locker,
    locks::{keyed::KeyLock, value::LockValue},
    options::Ttl,
};

/// The number of jobs that a list reads at a time.
const AT_A_TIME: usize = 32;
/// The number of characters that remain of each name of an owner. Three names must fit into a value.
const MAX_NAME: usize = 256;

/// The history of a job that runs by [`Locker::once`] or on a schedule. Made by [`Locker::job`].
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # use std::time::Duration;
/// # use tasklock::{Locker, MemoryLock};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = Locker::new(MemoryLock::new())?;
/// # _ = lock.once("report", Duration::from_secs(3600)).run(async {}).await?;
/// let report = lock.job("report");
/// if let Some(run) = report.last_run().await? {
///     println!("{:?} was done by {:?} in {:?}", run.tick, run.owner, run.took);
///     report.forget(run.tick).await?; // the next call for this tick runs the job again
/// }
/// # assert!(report.last_run().await?.is_none());
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is read or changed until something is called on it"]
pub struct Job(pub(super) KeyLock);

/// The run of a job for its latest tick that is done.
///
/// Only the tick is known if an older version of tasklock has run the job, or if the store failed at its end. This is also so for
/// an [`at_most_once`](crate::locks::OnceKey::at_most_once) job that has not ended.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct JobRun {
    /// The moment at which the job was due.
    pub tick: SystemTime,
    /// The end of the run, by the clock of its process.
    pub ended: Option<SystemTime>,
    /// The time from the start of the run to its end.
    pub took: Option<Duration>,
    /// The process that ran the job.
    pub owner: Option<Owner>,
    /// Whether the job returned an error. Only with [`at_most_once`](crate::locks::OnceKey::at_most_once) is such a tick done.
    pub failed: bool,
}

impl Locker {
    /// Returns the history of the job `key`: when it was last done, and by which process.
    pub fn job(&self, key: impl IntoKey) -> Job {
        Job(self.key(key))
    }

    /// Lists the jobs whose key begins with this text, sorted, each with its last run. A job appears after its first run.
    ///
    /// # Errors
    ///
    /// As [`LockValue::get`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn jobs(&self, begins_with: &str) -> Result<Vec<(Key, JobRun)>, LockError> {
        let names = JobIndex(self).names().await?;
        let names = names.into_iter().filter(|name| name.starts_with(begins_with));
        // Another program may have left a text that is no key.
        let keys: Vec<Key> = names.filter_map(|name| name.into_key_in(self.prefix()).ok()).collect();
        let mut found = Vec::new();
        for keys in keys.chunks(AT_A_TIME) {
            let jobs: Vec<Job> = keys.iter().map(|key| self.job(key)).collect();
            let runs = try_join_all(jobs.iter().map(Job::last_run)).await?;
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
        let Some(tick) = self.record()?.latest().await?.map(time_of) else { return Ok(None) };
        let details = self.details()?.get().await?;
        let run = details.as_deref().and_then(JobRun::read).filter(|run| run.tick == tick);
        Ok(Some(run.unwrap_or(JobRun { tick, ended: None, took: None, owner: None, failed: false })))
    }

    /// Removes one tick from the record, so that the next call for this tick runs the job again. Returns `false` if the tick is not
    /// among the latest 256 ticks that are done.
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
        let details = self.details()?;
        if let Some(text) = details.get().await?.filter(|text| JobRun::read(text).is_some_and(|run| run.tick == tick)) {
            details.delete_if(When::Equal(text)).await?;
        }
        Ok(was_done)
    }

    /// Deletes all that the store knows about this job. Returns whether the job had a record of ticks.
    ///
    /// # Errors
    ///
    /// As [`LockValue::delete_if`].
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, a part of the history may remain. Repeat the call.
    pub async fn forget_all(&self) -> Result<bool, LockError> {
        let had_ticks = self.record()?.value.delete_if(When::Always).await?;
        // In this order, a run at the same time cannot leave details without a name in the index.
        JobIndex(self.0.locker()?).remove(self.0.wanted()?.0.name()).await?;
        self.details()?.delete_if(When::Always).await?;
        Ok(had_ticks)
    }

    /// Stores the details of a run that has just ended, unless a later tick is done.
    pub(super) async fn describe(&self, tick: u64, took: Duration, failed: bool) -> Result<(), LockError> {
        let ((key, options), details) = (self.0.wanted()?, self.details()?);
        let text = write(tick, number_of(SystemTime::now())?, took, failed, &options.owner);
        match details.get().await?.as_deref().and_then(JobRun::read) {
            None => JobIndex(self.0.locker()?).add(key.name()).await?,
            Some(later) if later.tick > time_of(tick) && self.record()?.latest().await? != Some(tick) => return Ok(()),
            Some(_) => {}
        }
        details.set(text, Ttl::Never).await
    }

    pub(super) fn record(&self) -> Result<Record, LockError> {
        Ok(Record { value: self.value("ticks")?, patience: self.0.wanted()?.1.patience })
    }

    /// The details are a value of their own, because older versions rewrite the record of ticks and drop what is no tick.
    fn details(&self) -> Result<LockValue, LockError> {
        self.value("last")
    }

    fn value(&self, part: &str) -> Result<LockValue, LockError> {
        let (key, options) = self.0.wanted()?;
        Ok(LockValue::at(self.0.locker()?, key.part(part)).waiting_as(options))
    }
}

/// The format is frozen: one field in each line, with times in ms. Later versions may add lines.
fn write(tick: u64, ended: u64, took: Duration, failed: bool, owner: &Owner) -> String {
    let line = |name: &str| name.chars().take(MAX_NAME).collect::<String>().replace(char::is_control, "\u{fffd}");
    let [name, host, application] = [owner.name(), owner.host(), owner.application()].map(line);
    let (took, outcome, pid) = (took.as_millis(), if failed { "failed" } else { "done" }, owner.pid());
    format!("{tick}\n{ended}\n{took}\n{outcome}\n{pid}\n{name}\n{host}\n{application}\n")
}

impl JobRun {
    fn read(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut number = || lines.next()?.parse::<u64>().ok();
        let (tick, ended, took) = (time_of(number()?), time_of(number()?), Duration::from_millis(number()?));
        let (failed, pid) = (lines.next()? == "failed", lines.next()?.parse().ok()?);
        let owner = Owner::recorded(lines.next()?, lines.next()?, pid, lines.next()?);
        Some(JobRun { tick, ended: Some(ended), took: Some(took), owner: Some(owner), failed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::value_store::check_value;

    #[test]
    fn format() {
        let owner = Owner::recorded("billing@web-3:4711", "web-3", 4711, "billing");
        let text = write(1_797_490_800_000, 1_797_490_812_345, Duration::from_secs(12), false, &owner);
        assert_eq!(text, "1797490800000\n1797490812345\n12000\ndone\n4711\nbilling@web-3:4711\nweb-3\nbilling\n");
        assert_eq!(JobRun::read(&format!("{text}a later field\n")).unwrap().owner, Some(owner));
        assert_eq!(JobRun::read("17\n"), None);
    }

    #[test]
    fn any_owner_fits() {
        let name = format!("a\nb{}", "\u{10ffff}".repeat(5000));
        let text = write(u64::MAX, 7, Duration::from_secs(1), true, &Owner::recorded(&name, &name, u32::MAX, ""));
        check_value(&text).unwrap();
        let run = JobRun::read(&text).unwrap();
        assert!(run.failed && run.owner.unwrap().host().starts_with("a\u{fffd}b"));
    }
}
