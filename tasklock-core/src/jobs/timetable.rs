//! [`Timetable`]: the stored schedule of a job, beside its runs and pauses.
//!
//! `tasklock jobs --check` finds a missed tick by that schedule, and so does a starting instance. So the store must keep the
//! schedule that the living instances have: an erased one hides a dead job, and an outdated one gives false alarms.

use std::{
    iter::successors,
    time::{Duration, SystemTime},
};

use super::{
    job_status::JobSchedule,
    pause_record::PauseRecord,
    status::{Start, Status, Times},
    tick::time_of,
    ticks::{Known, MAX_CLOCK_SKEW_MS, Ticks},
};

pub(super) struct Timetable<'a> {
    pub(super) status: &'a Status,
    pub(super) ticks: &'a Ticks,
    pub(super) pauses: &'a PauseRecord,
    pub(super) now: u64,
}

impl Timetable<'_> {
    pub(super) fn schedule(&self) -> Option<JobSchedule> {
        let (times, _) = self.status.times.as_ref()?;
        let next_due = self.first_open_tick().and_then(|tick| tick.checked_add(Duration::from_millis(times.delay)));
        Some(JobSchedule { expression: times.expression.clone(), zone: times.zone.clone(), next_due })
    }

    /// Returns the first tick after the last run and outside all pauses. It may be in the past.
    pub(super) fn first_open_tick(&self) -> Option<SystemTime> {
        let (times, since) = self.status.times.as_ref()?;
        let next_after = calendar(times)?;
        let stored_at = Some(since.saturating_sub(times.delay)).filter(|time| *time <= self.now);
        let mut tick = next_after(stored_at.max(self.latest_begun())?)?;
        while let Some(end) = self.pauses.end_of_range(tick.saturating_add(times.delay)) {
            let end = Some(end).filter(|end| *end < u64::MAX)?;
            tick = next_after(end.saturating_sub(times.delay)).filter(|later| *later > tick)?;
        }
        Some(time_of(tick))
    }

    /// Returns whether a call for this tick repeats a run of the stored schedule, or of an earlier one.
    pub(super) fn is_repeat(&self, tick: u64) -> bool {
        let Some((times, since)) = &self.status.times else { return false };
        // Without a calendar, keep the schedule: a false alarm is better than a missing one.
        tick < *since || calendar(times).is_none_or(|next_after| next_after(tick.saturating_sub(1)) == Some(tick))
    }

    /// Returns whether the stored schedule is from a later start than `started`, and has not missed a tick. `run` has another
    /// schedule, so it belongs to an old instance in a rolling deploy.
    pub(super) fn is_newer_and_alive(&self, started: u64, run: &Start) -> bool {
        let Some((times, since)) = self.status.times.as_ref().filter(|(_, since)| *since > started) else {
            return false;
        };
        let Some(next_after) = calendar(times) else { return false };
        let stored_at = since.saturating_sub(times.delay);
        // Frequent runs can do each tick of a rare schedule whose deploy was cancelled.
        let is_taken_over = run.tick > stored_at && next_after(run.tick - 1) == Some(run.tick);
        let due_until = self.now.saturating_sub(times.delay).saturating_sub(MAX_CLOCK_SKEW_MS);
        let due = successors(next_after(stored_at), |tick| next_after(*tick));
        let has_missed = due.take_while(|tick| *tick <= due_until).any(|tick| self.is_missed(tick, times));
        !is_taken_over && !has_missed
    }

    /// A tick that the record has forgotten counts as missed, so that a search over many ticks ends early.
    fn is_missed(&self, tick: u64, times: &Times) -> bool {
        let is_done = matches!(self.ticks.know(tick, self.now), Known::Done(_));
        let is_paused = self.pauses.end_of_range(tick.saturating_add(times.delay)).is_some();
        !is_done && !is_paused && !self.begun_ticks().any(|begun| begun == tick)
    }

    /// Ignores ticks in the future: they ran too early, and would hide that a schedule has stopped.
    pub(super) fn latest_begun(&self) -> Option<u64> {
        self.begun_ticks().filter(|tick| *tick <= self.now).max().max(self.ticks.latest_until(self.now))
    }

    fn begun_ticks(&self) -> impl Iterator<Item = u64> {
        let failed = self.status.failure.iter().map(|failure| &failure.start);
        self.status.running.iter().chain(failed).map(|start| start.tick)
    }
}

/// Returns the function that finds the first tick after a time, or `None` if this machine does not know the zone.
#[cfg(feature = "cron")]
fn calendar(times: &Times) -> Option<impl Fn(u64) -> Option<u64>> {
    let cron = super::cron::Cron::of(times)?;
    Some(move |time| super::tick::number_of(cron.next_after(time_of(time))?).ok())
}

#[cfg(not(feature = "cron"))]
fn calendar(_: &Times) -> Option<fn(u64) -> Option<u64>> {
    None
}
