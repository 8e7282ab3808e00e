//! [`Beginning`]: the first tick of a starting instance, and what becomes of the ticks before its start.

use std::{
    sync::atomic::Ordering::Relaxed,
    time::{SystemTime, UNIX_EPOCH},
};

use futures_util::future::join;

use super::{Follower, Plan};
use crate::{
    error::lock_error::LockError,
    jobs::{
        events::log,
        job::Job,
        last_seen::LastSeen,
        pause_record::PauseRecord,
        retry_rule::RetryRule,
        run::may_resume,
        schedule_event::{LeftOutCause, ScheduleEvent},
        status::Status,
        tick::{number_of, utc},
        ticks::Ticks,
        timetable::Timetable,
        warning::Warning,
    },
};

/// Where a schedule begins.
pub(super) struct Beginning {
    pub(super) tick: Option<SystemTime>,
    /// Whether the store counts as having worked. If it does, a permanent error at that tick is retried instead of being
    /// treated as a wrong set-up.
    pub(super) has_worked: bool,
    /// Whether the tick is before the start, and only runs because no run of it has come to its end.
    pub(super) resumes: bool,
}

/// What the store has of the job.
pub(super) struct Survey {
    ticks: Ticks,
    status: Status,
    pauses: PauseRecord,
}

impl Follower<'_> {
    pub(super) async fn first_tick(&self) -> Result<Beginning, LockError> {
        let Plan { cron, since, catch_up, .. } = self.plan;
        let since = self.without_delay(*since);
        let latest = cron.latest(since);
        let next = cron.next_after(since.max(UNIX_EPOCH));
        let Survey { ticks, status, pauses } =
            self.survey_until_answered(latest.filter(|_| *catch_up).or(next)).await?;
        if let Some(pause) = pauses.present() {
            self.warn(Warning::Paused(pause.clone()));
        }
        let stored = Timetable { status: &status, ticks: &ticks, pauses: &pauses, now: self.stored_now() };
        let first_open = stored.first_open_tick();
        if let Some(first) = first_open.filter(|first| Some(*first) < latest)
            && !self.rules.at_most_once
            && self.has_backlog(&status).await
        {
            return Ok(Beginning { tick: Some(first), has_worked: true, resumes: true });
        }
        let beginning = match latest {
            Some(latest) if *catch_up && self.may_catch_up(latest, &stored) => {
                Beginning { tick: Some(latest), has_worked: false, resumes: false }
            }
            Some(latest) if !catch_up && self.is_owed(latest, first_open, &stored) => {
                Beginning { tick: Some(latest), has_worked: true, resumes: true }
            }
            _ => Beginning { tick: next, has_worked: true, resumes: false },
        };
        if let Some((first, kept)) = first_open.zip(beginning.tick) {
            self.report_left_out(first, kept, LeftOutCause::BeforeStart);
        }
        Ok(beginning)
    }

    /// Returns whether a living instance runs a tick, and has the open ones behind it. Beginning at the latest tick would
    /// overtake them. A killed instance seems to live until its lease expires, so its backlog then runs in a burst.
    async fn has_backlog(&self, status: &Status) -> bool {
        let Some(run) = &status.running else { return false };
        let lock = self.plan.job.lock();
        let state = async { lock.locker()?.inspect(lock.wanted()?.0).await };
        state.await.is_ok_and(|state| state.holder.is_some_and(|holder| holder.owner.name() == run.owner.name()))
    }

    fn may_catch_up(&self, latest: SystemTime, stored: &Timetable<'_>) -> bool {
        // After a change of the expression, its latest tick may lie before the last run.
        let is_overtaken = stored.ticks.latest_until(stored.now) > number_of(latest).ok();
        if is_overtaken {
            let text = format!("not catching up on {}: a later tick is done", utc(latest));
            log(self.plan.job.lock(), text, tracing::Level::DEBUG);
        }
        !is_overtaken
    }

    /// Returns whether the `latest` tick was interrupted, or has fallen into a restart.
    fn is_owed(&self, latest: SystemTime, first_open: Option<SystemTime>, stored: &Timetable<'_>) -> bool {
        // With `at_most_once`, a store that has gone back to a snapshot must not cause a second run.
        let Some(number) = number_of(latest).ok().filter(|_| !self.rules.at_most_once) else { return false };
        if stored.ticks.latest_until(stored.now) >= Some(number) {
            return false;
        }
        if let Some(interruptions) = stored.status.interruptions_of_unfinished(number) {
            return may_resume(interruptions);
        }
        // An operator may have forgotten a tick that has run.
        let has_begun = stored.status.past.iter().any(|run| run.tick == latest);
        let is_in_time = self.now().duration_since(latest).unwrap_or_default() <= self.plan.max_delay;
        first_open.is_some_and(|first| first <= latest) && !has_begun && is_in_time
    }

    /// Outlasts an outage, and reports it once `tick` is due. A run could not begin meanwhile, and would erase the signs of
    /// missed ticks.
    async fn survey_until_answered(&self, tick: Option<SystemTime>) -> Result<Survey, LockError> {
        let warn = |text| self.warn(Warning::Other(text));
        let mut failures = 0;
        loop {
            let has_worked = self.has_read.load(Relaxed);
            let retries = if has_worked {
                RetryRule::after_success(&warn)
            } else {
                RetryRule::at_start_of_service(self.plan.job.lock(), &warn)
            };
            match (retries.repeat(|| self.survey()).await, tick.filter(|tick| *tick <= self.now())) {
                (Err(error), Some(tick)) if error.is_retryable() => {
                    self.report(&ScheduleEvent::Interrupted { tick, error });
                }
                (Err(error), None) if error.is_retryable() => {}
                // The store has answered the first read, so its rejection of a later one is no sign of a wrong set-up.
                (Err(LockError::Backend(_)), _) if !has_worked && self.has_read.load(Relaxed) => {}
                (outcome, _) => return outcome,
            }
            failures += 1;
            self.back_off(failures).await;
        }
    }

    /// Reads the job, and reports a wrong clock or zone now, because the next tick may be a day away. Stores the schedule, so
    /// that `tasklock jobs --check` notices if it never runs.
    pub(super) async fn survey(&self) -> Result<Survey, LockError> {
        let job = Job(self.plan.job.lock().clone());
        let ticks = job.ticks().await?;
        self.has_read.store(true, Relaxed);
        if let Some(early) = ticks.early(self.stored_now()) {
            self.warn(Warning::Early(early));
        }
        let store_times = |status: &mut Status| {
            self.rules.check_zone(status)?;
            let mismatch = self.rules.mismatch(status);
            status.set_times(self.rules.times.as_ref(), self.started.min(self.stored_now()));
            Ok::<_, LockError>((status.clone(), mismatch))
        };
        let (changed, pauses) = join(job.change_status(&LastSeen::default(), false, store_times), job.pauses()).await;
        let (status, mismatch) = match changed {
            // A job can run without its status.
            Err(error) if !error.is_retryable() => Default::default(),
            outcome => outcome??,
        };
        mismatch.into_iter().for_each(|mismatch| self.warn(mismatch));
        Ok(Survey { ticks, status, pauses: pauses? })
    }
}
