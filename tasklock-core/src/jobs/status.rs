//! [`Status`]: the run in progress, the last failure, the schedule and the latest runs of a job, as one value at the store.
//!
//! The format is frozen, and consists of [lines](super::fields). A stored job may have no status, and then shows only in the
//! record of ticks.

use std::{fmt, time::Duration};

use super::{
    fields::{Fields, field},
    job_status::{FailureCause, JobFailure, JobStart, PastRun},
    past_runs::PastRuns,
    tick::time_of,
};
use crate::model::holder::Owner;

const MAX_EXPRESSION: usize = 2000;
/// A tick that is further ahead than this, in ms, comes from a wrong clock. The tick of a local day is ahead by less.
const FAR_AHEAD: u64 = 24 * 3_600_000;

#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Status {
    /// A run that has not reported its end. Only the lock shows whether it still lives.
    pub(super) running: Option<Start>,
    /// The progress of `running`. Meaningless while that is `None`.
    pub(super) progress: Progress,
    pub(super) failure: Option<FailedRun>,
    /// The job's schedule, and the time since which it has applied.
    pub(super) times: Option<(Times, u64)>,
    pub(super) past: PastRuns,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Start {
    /// The random ID of the run, which makes its writes idempotent.
    pub(super) run: u64,
    pub(super) tick: u64,
    pub(super) began: u64,
    /// The latest tick that counts as done even if this run fails. A later tick in the record proves that a run has
    /// succeeded since.
    pub(super) done: u64,
    pub(super) owner: Owner,
}

/// How far the run in progress has come. This is stored on a separate line, which may be missing.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(super) struct Progress {
    /// The length of the period in ms, or 0 if the tick is not a period.
    pub(super) period: u64,
    pub(super) failed_attempts: u32,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct FailedRun {
    pub(super) start: Start,
    /// `None` if the run was interrupted, also by a stop signal for the CLI.
    pub(super) ended: Option<u64>,
    cause: FailureCause,
    in_a_row: u32,
    /// Whether no run has succeeded since.
    pub(super) is_last: bool,
    /// The failed runs of the same tick before this one. They are stored on a separate line, which may be missing.
    earlier: TickFailures,
}

/// Counts failed runs of one tick.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(super) struct TickFailures {
    /// The runs that have reported their end.
    pub(super) ended: u32,
    pub(super) interrupted: u32,
}

/// The cron expression of a job, and its zone.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Times {
    pub(super) expression: String,
    pub(super) zone: String,
    /// The zone's UTC offsets in January and July, in seconds. Used to compare zones, because a zone may have several
    /// names, or none.
    pub(super) offsets: (i32, i32),
    /// The delay of `jitter`.
    pub(super) delay: u64,
}

impl Status {
    /// Infers the outcome of runs that have not reported their end. `latest` is the latest tick that is done.
    pub(super) fn settle(&mut self, latest: Option<u64>, is_running: bool) {
        let is_outdated = |start: &Start| latest > Some(start.done);
        if let Some(failure) = &mut self.failure {
            // The repeat of an earlier tick also raises `latest`.
            failure.is_last &= !is_outdated(&failure.start) || latest < Some(failure.start.tick);
        }
        if let Some(start) = self.running.take_if(|start| !is_running || is_outdated(start)) {
            self.end(&start, None, (!is_outdated(&start)).then_some(FailureCause::Interrupted));
        }
    }

    /// Records the start of a run. Only the holder of the lock starts a run, so any earlier run has ended.
    pub(super) fn begin(&mut self, start: &Start, latest: Option<u64>) {
        self.running.take_if(|running| running.run == start.run);
        self.settle(latest, false);
        self.running = Some(start.clone());
        self.progress = Progress::default();
        self.past.note(start.run, start.as_past_run());
    }

    /// Records the end of a run. `cause` is `None` if the run has succeeded.
    pub(super) fn end(&mut self, start: &Start, ended: Option<u64>, cause: Option<FailureCause>) {
        self.running.take_if(|running| running.run == start.run);
        let took = ended.map(|ended| Duration::from_millis(ended.saturating_sub(start.began)));
        self.past.note(start.run, PastRun { took, outcome: Some(cause.map_or(Ok(()), Err)), ..start.as_past_run() });
        // The next holder may already have recorded this run as interrupted.
        let own = self.failure.take_if(|failure| failure.start.run == start.run);
        match (cause, own) {
            (Some(cause), Some(own)) => self.failure = Some(FailedRun { ended, cause, ..own }),
            // The repeat of an earlier tick must not hide the failure of a later one, whatever its outcome.
            _ if self.failure.as_ref().is_some_and(|failure| failure.is_last && failure.start.is_after(start)) => {}
            (Some(cause), None) => {
                let earlier = self.failure_of(start.tick).map(FailedRun::of_tick).unwrap_or_default();
                let before = self.failure.take().filter(|failure| failure.is_last).map_or(0, |it| it.in_a_row);
                let start = start.clone();
                let in_a_row = before.saturating_add(1);
                self.failure = Some(FailedRun { start, ended, cause, in_a_row, is_last: true, earlier });
            }
            (None, _) => self.failure.iter_mut().for_each(|failure| failure.is_last = false),
        }
    }

    /// Removes the start of a run whose job does not begin.
    pub(super) fn withdraw(&mut self, start: &Start) {
        self.running.take_if(|running| running.run == start.run);
        self.past.remove(start.run);
    }

    /// Returns the last run, if it has not come to its end.
    pub(super) fn unfinished(&self) -> Option<&Start> {
        let interrupted = self.failure.as_ref().filter(|failure| failure.is_last && failure.ended.is_none());
        self.running.as_ref().or(interrupted.map(|failure| &failure.start))
    }

    /// Returns the stored schedule, if it differs from `times`.
    pub(super) fn other_times(&self, times: &Times) -> Option<&Times> {
        self.times.as_ref().map(|(stored, _)| stored).filter(|stored| !stored.agree_with(times))
    }

    /// Returns the last run that has ended, if it was for this tick and has failed.
    pub(super) fn failure_of(&self, tick: u64) -> Option<&FailedRun> {
        self.failure.as_ref().filter(|failure| failure.is_last && failure.start.tick == tick)
    }

    /// Returns how often this tick was interrupted, if its last run has not come to its end. A run in progress counts.
    pub(super) fn interruptions_of_unfinished(&self, tick: u64) -> Option<u32> {
        let failure = self.failure_of(tick);
        let is_running = self.running.as_ref().is_some_and(|start| start.tick == tick);
        let is_unfinished = is_running || failure.is_some_and(|failure| failure.ended.is_none());
        let known = failure.map_or(0, |failure| failure.of_tick().interrupted);
        is_unfinished.then(|| known.saturating_add(is_running.into()))
    }

    /// Replaces the schedule. It applies from `since`, unless the store has it already.
    pub(super) fn set_times(&mut self, times: Option<&Times>, since: u64) {
        let former = self.times.take();
        let Some(times) = times.filter(|times| times.expression.len() <= MAX_EXPRESSION) else { return };
        let since = former.filter(|(former, _)| former.agree_with(times)).map_or(since, |(_, since)| since);
        self.times = Some((times.clone(), since));
    }

    pub(super) fn read(text: &str) -> Self {
        let line = |kind| Fields::lines(text, kind).next();
        let earlier = line("earlier").and_then(|mut fields| fields.tick_failures()).unwrap_or_default();
        Status {
            running: line("running").and_then(|mut fields| fields.start()),
            progress: line("progress").and_then(|mut fields| fields.progress()).unwrap_or_default(),
            failure: line("failed").and_then(|mut fields| fields.failure(earlier)),
            times: line("times").and_then(|mut fields| fields.times()),
            past: PastRuns::read(text),
        }
    }
}

impl Start {
    /// Whether this run has a later tick than `other`, and not only by a wrong clock.
    fn is_after(&self, other: &Start) -> bool {
        other.tick < self.tick && self.tick < other.began.saturating_add(FAR_AHEAD)
    }

    fn as_past_run(&self) -> PastRun {
        let owner_name = self.owner.name().to_owned();
        PastRun { tick: time_of(self.tick), began: time_of(self.began), took: None, outcome: None, owner_name }
    }
}

impl FailedRun {
    /// Counts this run, and the earlier failed runs of its tick.
    pub(super) fn of_tick(&self) -> TickFailures {
        let mut all = self.earlier;
        let count = if self.ended.is_none() { &mut all.interrupted } else { &mut all.ended };
        *count = count.saturating_add(1);
        all
    }
}

impl Times {
    fn agree_with(&self, other: &Times) -> bool {
        let is_same_zone = self.offsets == other.offsets || (self.zone == other.zone && self.zone != "local");
        is_same_zone && self.expression.eq_ignore_ascii_case(&other.expression)
    }
}

impl Fields<'_> {
    fn start(&mut self) -> Option<Start> {
        let run = self.next()?;
        let tick = self.next()?;
        let began = self.next()?;
        let done = self.next()?;
        let pid = self.next()?;
        let owner = Owner::recorded(self.text()?, self.text()?, pid, self.text()?);
        Some(Start { run, tick, began, done, owner })
    }

    fn progress(&mut self) -> Option<Progress> {
        Some(Progress { period: self.next()?, failed_attempts: self.next()? })
    }

    fn tick_failures(&mut self) -> Option<TickFailures> {
        Some(TickFailures { ended: self.next()?, interrupted: self.next()? })
    }

    fn failure(&mut self, earlier: TickFailures) -> Option<FailedRun> {
        let ended = Some(self.next()?).filter(|ended| *ended > 0);
        let cause = FailureCause::from_field(self.text()?);
        let in_a_row = self.next()?;
        let is_last = self.next()?;
        Some(FailedRun { ended, cause, in_a_row, is_last, earlier, start: self.start()? })
    }

    fn times(&mut self) -> Option<(Times, u64)> {
        let since = self.next()?;
        let delay = self.next()?;
        let offsets = (self.next()?, self.next()?);
        Some((Times { delay, offsets, zone: self.next()?, expression: self.next()? }, since))
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = fmt::from_fn(|f| self.write_without_past(f)).to_string();
        self.past.append_to(&mut text);
        f.write_str(&text)
    }
}

impl Status {
    fn write_without_past(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Always write a first line, because some stores cannot keep an empty value.
        writeln!(f, "status")?;
        if let Some(start) = &self.running {
            writeln!(f, "running\t{start}")?;
            if self.progress != Progress::default() {
                writeln!(f, "progress\t{}\t{}", self.progress.period, self.progress.failed_attempts)?;
            }
        }
        if let Some(FailedRun { start, ended, cause, in_a_row, is_last, earlier }) = &self.failure {
            let cause = cause.to_field();
            writeln!(f, "failed\t{}\t{cause}\t{in_a_row}\t{is_last}\t{start}", ended.unwrap_or(0))?;
            if *earlier != TickFailures::default() {
                writeln!(f, "earlier\t{}\t{}", earlier.ended, earlier.interrupted)?;
            }
        }
        if let Some((Times { expression, zone, offsets: (january, july), delay }, since)) = &self.times {
            writeln!(f, "times\t{since}\t{delay}\t{january}\t{july}\t{}\t{expression}", field(zone))?;
        }
        Ok(())
    }
}

impl fmt::Display for Start {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Start { run, tick, began, done, owner } = self;
        let [name, host, application] = [owner.name(), owner.host(), owner.application()].map(field);
        write!(f, "{run}\t{tick}\t{began}\t{done}\t{}\t{name}\t{host}\t{application}", owner.pid())
    }
}

impl fmt::Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the schedule {:?} in the zone {}", self.expression, self.zone)
    }
}

impl From<Start> for JobStart {
    fn from(start: Start) -> Self {
        JobStart { tick: time_of(start.tick), began: time_of(start.began), owner: start.owner }
    }
}

impl From<FailedRun> for JobFailure {
    fn from(FailedRun { start, ended, cause, in_a_row, .. }: FailedRun) -> Self {
        JobFailure { start: start.into(), ended: ended.map(time_of), cause, in_a_row }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::value_store::check_value;

    fn status(name: &str, expression: &str, number: u64) -> Status {
        let owner = Owner::recorded(name, name, 7, name);
        let start = |run| Start { run, tick: number, began: number, done: number, owner: owner.clone() };
        let times = Times { expression: expression.to_owned(), zone: name.to_owned(), offsets: (0, 3600), delay: 5 };
        let mut status = Status::default();
        status.end(&start(1), Some(number), Some(FailureCause::Exit(3)));
        status.begin(&start(2), None);
        status.set_times(Some(&times), number);
        status
    }

    #[test]
    fn format() {
        let text = "status\nrunning\t2\t9\t9\t9\t7\ta\ta\ta\nfailed\t9\t3\t1\ttrue\t1\t9\t9\t9\t7\ta\ta\ta\n\
                    times\t9\t5\t0\t3600\ta\t0 3 * * *\npast\t1\t9\t9\t0\t3\ta\npast\t2\t9\t9\t-\t-\ta\n";
        assert_eq!(status("a", "0 3 * * *", 9).to_string(), text);
        assert_eq!(Status::read(&text.replace('\n', "\tlater\nlater\t1\n")), status("a", "0 3 * * *", 9));
        assert_eq!(Status::read("running\t17\nfailed\t\n"), Status::default());
    }

    #[test]
    fn progress_is_a_further_line_of_a_run() {
        let mut status = status("a", "0 3 * * *", 9);
        let without = status.to_string();
        status.progress = Progress { period: 3_600_000, failed_attempts: 2 };
        assert_eq!(status.to_string(), without.replace("\nfailed", "\nprogress\t3600000\t2\nfailed"));
        assert_eq!(Status::read(&status.to_string()), status);
        status.running = None;
        assert!(!status.to_string().contains("progress"));
    }

    #[test]
    fn the_earlier_failures_of_a_tick_are_a_further_line() {
        let mut status = status("a", "0 3 * * *", 9);
        let start = status.running.clone().unwrap();
        for run in [3, 4] {
            status.begin(&Start { run, ..start.clone() }, None);
        }
        assert!(status.to_string().contains("\nearlier\t1\t1\ntimes"), "{status}");
        assert_eq!(Status::read(&status.to_string()), status);
        assert_eq!([9, 10].map(|tick| status.interruptions_of_unfinished(tick)), [Some(3), None]);

        status.end(&Start { run: 5, tick: 10, ..start }, None, Some(FailureCause::Interrupted));
        assert_eq!(status.interruptions_of_unfinished(10), Some(1));
    }

    #[test]
    fn any_owner_and_expression_fit() {
        let name = format!("a\nb\t{}", "\u{10ffff}".repeat(5000));
        for length in [MAX_EXPRESSION, 5000] {
            let progress = Progress { period: u64::MAX, failed_attempts: u32::MAX };
            let mut status = status(&name, &"1".repeat(length), u64::MAX);
            let start = status.running.clone().unwrap();
            (0..12).for_each(|run| status.begin(&Start { run: u64::MAX - run, ..start.clone() }, None));
            let text = Status { progress, ..status }.to_string();
            check_value(&text).unwrap();
            // Windows stores these extreme times as 0, so each past run is shorter, and one more fits.
            let beside_expression = if cfg!(windows) { 3 } else { 2 };
            let past_runs = if length == MAX_EXPRESSION { beside_expression } else { 10 };
            assert_eq!(Status::read(&text).past.iter().count(), past_runs);
            assert!(Status::read(&text).running.unwrap().owner.application().starts_with("a\u{fffd}b"));
        }
    }

    #[test]
    fn an_expression_keeps_its_last_character() {
        let text = "status\ntimes\t1\t0\t0\t0\tUTC\t@daily\r\n";
        assert_eq!(Status::read(text).to_string(), text);
    }
}
