//! [`PauseRecord`]: the present pause of a job and its earlier ones, as one value at the store. Only operators write it.
//!
//! Each pause covers a range of time, and a run that was due in that range never begins. The format is frozen, and has
//! [the lines](super::fields) of the status:
//!
//! | kind | fields |
//! |---|---|
//! | `paused` | the start of the range, the time of the pause, the operator's process, the note |
//! | `ended` | the start and the end of the range |

use std::fmt;

use super::{
    fields::{Fields, field},
    job_status::JobPause,
    tick::{number_of, time_of},
    ticks::MAX_CLOCK_SKEW_MS,
};

/// The number of ended pauses that the store remembers. Earlier ones are merged with the oldest.
const REMEMBERED: usize = 32;
/// A run that is less late than this, in ms, is on time.
const ON_TIME: u64 = 1_000;

#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct PauseRecord {
    /// The present pause, and the start of its range.
    present: Option<(JobPause, u64)>,
    /// The first and the last moment of each ended range, oldest first.
    ended: Vec<(u64, u64)>,
}

impl PauseRecord {
    pub(super) fn read(text: &str) -> Self {
        // A damaged line still pauses the job.
        let present = Fields::lines(text, "paused").next().map(|mut fields| {
            let from = fields.next().unwrap_or(0);
            let since = time_of(fields.next().unwrap_or(0));
            let by = fields.next().unwrap_or_default();
            (JobPause { since, by, note: fields.next().unwrap_or_default() }, from)
        });
        let ended = Fields::lines(text, "ended").filter_map(|mut fields| Some((fields.next()?, fields.next()?)));
        PauseRecord { present, ended: ended.collect() }
    }

    pub(super) fn present(&self) -> Option<&JobPause> {
        self.present.as_ref().map(|(pause, _)| pause)
    }

    /// Returns whether a run that was due at `due` must not begin.
    pub(super) fn forbids(&self, due: u64, now: u64) -> bool {
        // A run that is on time finds the pause ended, so it is after the pause, even if the operator's clock was ahead.
        let is_late = due.saturating_add(ON_TIME) < now;
        self.present.is_some() || is_late && self.end_of_range(due).is_some()
    }

    /// Returns the end of the range that covers this moment: `u64::MAX` for the present pause.
    pub(super) fn end_of_range(&self, moment: u64) -> Option<u64> {
        let ranges = self.ended.iter().copied().chain(self.present.as_ref().map(|(_, from)| (*from, u64::MAX)));
        ranges.filter(|(from, until)| (*from..=*until).contains(&moment)).map(|(_, until)| until).max()
    }

    pub(super) fn last_end(&self) -> Option<u64> {
        self.ended.last().map(|(_, until)| *until)
    }

    /// Begins a pause at `now`. A present pause keeps its start, and gets the new name. It keeps its note unless there is a new one.
    pub(super) fn begin(&mut self, now: u64, by: &str, note: &str) {
        let new = || (JobPause { since: time_of(now), by: String::new(), note: String::new() }, u64::MAX);
        let (pause, _) = self.present.get_or_insert_with(new);
        by.clone_into(&mut pause.by);
        if !note.is_empty() {
            note.clone_into(&mut pause.note);
        }
        self.extend_back_to(now);
    }

    /// Lets the present pause cover this moment. Its range begins earlier still, for a tick that is due but has not read
    /// this record yet, and for an operator's clock that is ahead.
    pub(super) fn extend_back_to(&mut self, moment: u64) {
        if let Some((_, from)) = &mut self.present {
            *from = moment.saturating_sub(MAX_CLOCK_SKEW_MS).min(*from);
        }
    }

    /// Ends `pause`, unless a later pause has replaced it.
    pub(super) fn end(&mut self, pause: &JobPause, now: u64) {
        let Some((_, from)) = self.present.take_if(|(present, _)| present.since == pause.since) else { return };
        self.ended.push((from, now));
        if self.ended.len() > REMEMBERED {
            let (oldest, _) = self.ended.remove(0);
            self.ended[0].0 = self.ended[0].0.min(oldest);
        }
    }
}

impl fmt::Display for PauseRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "pauses")?;
        if let Some((JobPause { since, by, note }, from)) = &self.present {
            writeln!(f, "paused\t{from}\t{}\t{}\t{}", number_of(*since).unwrap_or(0), field(by), field(note))?;
        }
        self.ended.iter().try_for_each(|(from, until)| writeln!(f, "ended\t{from}\t{until}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::value_store::check_value;

    const HOUR: u64 = 3_600_000;

    impl PauseRecord {
        fn pause_between(&mut self, from: u64, until: u64) {
            self.begin(from, "operator", "");
            self.end(&self.present().unwrap().clone(), until);
        }
    }

    #[test]
    fn format() {
        let mut record = PauseRecord::default();
        record.pause_between(100_000, 200_000);
        record.begin(300_000, "ann@host", "wrong totals");
        let text = "pauses\npaused\t240000\t300000\tann@host\twrong totals\nended\t40000\t200000\n";
        assert_eq!(record.to_string(), text);
        assert_eq!(PauseRecord::read(&text.replace('\n', "\tlater\nlater\t1\n")), record);
        assert!(PauseRecord::read("paused\tdamaged").forbids(HOUR, HOUR));
    }

    #[test]
    fn only_a_late_run_obeys_an_ended_range() {
        let mut record = PauseRecord::default();
        record.pause_between(HOUR, 2 * HOUR);
        let due = [HOUR - 60_001, HOUR - 60_000, 2 * HOUR, 2 * HOUR + 1];
        assert_eq!(due.map(|due| record.forbids(due, 3 * HOUR)), [false, true, true, false]);
        assert!(!record.forbids(2 * HOUR, 2 * HOUR + ON_TIME));
    }

    #[test]
    fn any_number_of_pauses_and_any_note_fit() {
        let mut record = PauseRecord::default();
        let first = u64::MAX / 2;
        (0..100).for_each(|day| record.pause_between(first + 24 * day * HOUR, first + (24 * day + 1) * HOUR));
        assert!(record.forbids(first, u64::MAX), "the oldest pause is merged, and not forgotten");
        let note = format!("a\nended\t1\t2{}", "\u{10ffff}".repeat(5000));
        record.begin(0, &note, &note);
        check_value(&record.to_string()).unwrap();
        assert_eq!(PauseRecord::read(&record.to_string()).ended.len(), REMEMBERED);
    }
}
