//! How an operator pauses and stops a [`Job`].
//!
//! 1. The operator writes the [`PauseRecord`].
//! 2. A run reads that record under the job's lock. So only the task that holds the lock right after that write can have
//!    missed it.
//! 3. In a pause, the other instances also hold the lock, but only to read the record. So the operator watches the lock, and
//!    takes a holder that keeps it for a run.

use std::time::Duration;

use tokio::time::sleep;

use super::{job::Job, pause_record::PauseRecord, tick::stored_now};
use crate::{
    backend::value_store::When,
    error::lock_error::{InvalidOption, LockError},
    model::holder::{Holder, LockState},
    policy::options::Ttl,
};

const WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// How often a holder must be seen again to count as a run.
const WATCH_POLLS: u32 = 10;

/// What [`Job::pause`] could not prevent.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PauseOutcome {
    /// The holder of the job's lock from before the pause. Its run continues, or is about to begin.
    pub running: Option<Holder>,
    /// Whether [`Job::stop`] has broken the lock of `running`. That job ends when its process notices: at once if the store
    /// notifies it, and otherwise at its next renewal.
    pub is_told_to_stop: bool,
}

impl Job {
    /// Pauses the job in all instances, until [`unpause`](Job::unpause). The status shows `note`, up to 200 bytes of it.
    ///
    /// After this call, no run begins except the one that the result names, and that run makes no further retry. Finding it
    /// takes up to 1 s. Calls of [`Locker::once`](crate::Locker::once) return [`Once::Paused`](crate::locks::Once::Paused),
    /// and a schedule never catches up on the ticks of a pause.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] if the store does not know the job. As
    /// [`LockValue::set_if`](crate::locks::LockValue::set_if).
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the job may be paused or not. Repeat the call.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use std::time::Duration;
    /// # use tasklock::{Locker, MemoryLock, locks::Once};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
    /// # let lock = Locker::new(MemoryLock::new())?;
    /// # _ = lock.once("report", std::time::UNIX_EPOCH).run(async {}).await?;
    /// lock.job("report").pause("the totals are wrong").await?;
    /// let hourly = lock.once("report", Duration::from_hours(1));
    /// assert_eq!(hourly.run(async {}).await?, Once::Paused);
    /// lock.job("report").unpause().await?;
    /// assert_eq!(hourly.run(async {}).await?, Once::Ran(()));
    /// # Ok(()) }
    /// ```
    pub async fn pause(&self, note: &str) -> Result<PauseOutcome, LockError> {
        self.check_known().await?;
        Ok(self.pause_and_watch(note).await?.0)
    }

    /// As [`pause`](Job::pause), also for a job that the store does not know yet. A plain lock, a leader or shards with this key
    /// go on, because only `once` and `schedule` obey a pause.
    ///
    /// # Errors
    ///
    /// As [`LockValue::set_if`](crate::locks::LockValue::set_if).
    ///
    /// # Cancel safety
    ///
    /// As [`pause`](Job::pause).
    pub async fn pause_new(&self, note: &str) -> Result<PauseOutcome, LockError> {
        self.add_to_index().await?;
        Ok(self.pause_and_watch(note).await?.0)
    }

    /// As [`pause`](Job::pause), and breaks the lock of the run in progress. That run counts as failed, and no instance
    /// restarts it. A lock that is parked under a ticket is no run, and stays.
    ///
    /// # Errors
    ///
    /// As [`pause`](Job::pause) and [`Locker::break_lock`](crate::Locker::break_lock).
    ///
    /// # Cancel safety
    ///
    /// As [`pause`](Job::pause).
    pub async fn stop(&self, note: &str) -> Result<PauseOutcome, LockError> {
        self.check_known().await?;
        let (outcome, seen) = self.pause_and_watch(note).await?;
        let stopped = self.stop_run(outcome.running.as_ref(), &seen).await;
        let is_told_to_stop = stopped.map_err(|error| error.in_doubt("the job is paused, but its run may go on"))?;
        Ok(PauseOutcome { is_told_to_stop, ..outcome })
    }

    /// Ends the pause. Returns whether the job was paused.
    ///
    /// # Errors
    ///
    /// As [`LockValue::set_if`](crate::locks::LockValue::set_if).
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the job may still be paused. Repeat the call.
    pub async fn unpause(&self) -> Result<bool, LockError> {
        self.end_present(&self.pauses().await?).await
    }

    /// Ends only the present pause of `record`. After a write that seems to have failed, the loop may find a later one.
    pub(super) async fn end_present(&self, record: &PauseRecord) -> Result<bool, LockError> {
        let Some(pause) = record.present() else { return Ok(false) };
        let ended = self.change_pauses(|record| record.end(pause, stored_now())).await;
        ended.map(|()| true)
    }

    async fn check_known(&self) -> Result<(), LockError> {
        if self.status().await?.is_some() {
            return Ok(());
        }
        let limit = "the store has no such job, and only `once` and `schedule` can be paused: check the name and the address, \
                     or call `pause_new`";
        Err(InvalidOption::new("key", self.0.wanted()?.0.name(), limit).into())
    }

    /// Writes the pause. Returns its outcome, and the state of the lock right after the write.
    async fn pause_and_watch(&self, note: &str) -> Result<(PauseOutcome, LockState), LockError> {
        let by = self.0.wanted()?.1.owner.name();
        self.change_pauses(|record| record.begin(stored_now(), by, note)).await?;
        self.find_run().await.map_err(|error| error.in_doubt("the job is paused, but a run may be in progress"))
    }

    async fn find_run(&self) -> Result<(PauseOutcome, LockState), LockError> {
        let inspect = async || self.0.locker()?.inspect(self.0.wanted()?.0).await;
        let holder = |state: &LockState| state.holder.as_deref().filter(|it| !it.owner.is_parked()).cloned();
        let seen = inspect().await?;
        let mut running = holder(&seen);
        for _ in 0..WATCH_POLLS {
            let Some(first) = &running else { break };
            sleep(WATCH_INTERVAL).await;
            let is_same = |now: &Holder| now.token == first.token && now.lease_id == first.lease_id;
            running = holder(&inspect().await?).filter(is_same);
        }
        Ok((PauseOutcome { running, is_told_to_stop: false }, seen))
    }

    /// Breaks the lock of `running`, and lets the pause cover its tick. Returns whether a lock was broken.
    async fn stop_run(&self, running: Option<&Holder>, seen: &LockState) -> Result<bool, LockError> {
        let locker = self.0.locker()?;
        let key = self.0.wanted()?.0;
        let is_broken = match running {
            Some(Holder { token: Some(token), lease_id: Some(_), .. }) => {
                locker.break_if_token(key.name(), seen, *token).await?
            }
            // This store cannot break a lock by its token.
            Some(_) => locker.break_lock(key).await?,
            None => false,
        };
        // Read after the break, because a slow run may have stored its start only during the watch.
        if let Some(start) = self.stored_status().await?.unfinished() {
            // The repeat of an old tick must not turn the ticks since then into paused ones.
            let is_repeat = start.done > start.tick;
            let from = if is_repeat { start.began } else { start.tick.min(start.began) };
            self.change_pauses(|record| record.extend_back_to(from)).await?;
        }
        Ok(is_broken)
    }

    /// Updates the record in a compare-and-swap loop. `change` must be idempotent.
    async fn change_pauses(&self, change: impl Fn(&mut PauseRecord) + Send + Sync) -> Result<(), LockError> {
        let value = self.pause_value()?;
        let mut may_have_written = false;
        loop {
            let attempt = async {
                let text = value.get().await?;
                let mut record = PauseRecord::read(text.as_deref().unwrap_or_default());
                change(&mut record);
                value.set_if(text.map_or(When::Absent, When::Equal), record.to_string(), Ttl::Never).await
            };
            match attempt.await {
                Ok(true) => return Ok(()),
                // A write that was sent twice reports a conflict, although it has succeeded.
                Ok(false) => may_have_written = true,
                Err(error) if may_have_written => return Err(error.in_doubt("the pause may have changed")),
                Err(error) => return Err(error),
            }
        }
    }
}
