//! [`Record`]: the ticks of a job that are done.
//!
//! The format is frozen: numbers with spaces between them, each a tick in ms since 1970. Readers ignore all other
//! words. A *mark*, `TICK@RUN`, says which run has added one of the latest ticks.

use std::{fmt, mem, ops::RangeInclusive};

use super::last_seen::LastSeen;
use crate::{
    backend::value_store::{MAX_VALUE_BYTES, When},
    error::{backend_error::Applied, lock_error::LockError},
    kinds::value::LockValue,
    policy::options::Ttl,
};

/// The number of ticks that the store remembers for each job.
pub(super) const REMEMBERED: usize = 256;
/// The text of a record without ticks.
const EMPTY: &str = "-";
const MAX_MARKS: usize = 8;
/// Fewer gaps between ticks may be equal by chance.
const MIN_GAPS: usize = 6;
/// The tolerated clock skew between processes, in ms.
pub(super) const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// The stored value that lists the ticks that are done. Its methods do not retry after an error.
pub(super) struct Record(pub(super) LockValue);

/// The latest ticks that are done. If there are [`REMEMBERED`], all earlier ticks count as done.
#[derive(Default)]
pub(super) struct Ticks {
    sorted: Vec<u64>,
    /// Pairs of tick and run ID, in write order. A mark survives even if a process with a wrong clock evicts its tick
    /// from `sorted`.
    marks: Vec<(u64, u64)>,
    /// `None`: the store has no record.
    text: Option<String>,
}

/// What the record says about one tick.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Known {
    Missing,
    /// The tick is done. Holds the ID of the run that added it, if its mark remains.
    Done(Option<u64>),
    /// The tick is earlier than all ticks of a full record.
    Overtaken,
}

/// Whether a run may have added its tick.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Write {
    NotSent,
    InDoubt,
}

/// What follows the write of a tick.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    /// The job of an `at_most_once` run begins.
    Claim,
    /// The job has ended.
    Conclusion,
}

impl Record {
    pub(super) async fn read(&self) -> Result<Ticks, LockError> {
        self.0.get().await.map(Ticks::read)
    }

    /// Creates the record unless it exists, and returns its ticks. Called before the job, because a store may allow
    /// updates but reject new values.
    pub(super) async fn create(&self) -> Result<Ticks, LockError> {
        if self.0.set_if(When::Absent, EMPTY, Ttl::Never).await? { Ok(Ticks::default()) } else { self.read().await }
    }

    /// Adds a tick unless it is done, and returns what the record then says. `write` says whether a write may have
    /// taken effect.
    ///
    /// The mark lets a run recognize its own write, whatever the reply to that write was. But a read does not prove that
    /// this write survives a failover: a primary shows a cancelled commit that its standby lacks. So a claim writes the
    /// record again, until the store has confirmed a write.
    pub(super) async fn add(
        &self,
        tick: u64,
        run: u64,
        now: u64,
        purpose: Purpose,
        seen: &LastSeen,
        write: &mut Write,
    ) -> Result<Known, LockError> {
        loop {
            let mut ticks = match seen.take().map(|text| Ticks::read(Some(text))) {
                Some(ticks) if ticks.know(tick, now) == Known::Missing => ticks,
                _ => self.read().await?,
            };
            match ticks.know(tick, now) {
                Known::Missing => ticks.add(tick, run, now),
                Known::Done(Some(marked)) if marked == run && purpose == Purpose::Claim => {}
                known => return Ok(known),
            }
            let before = mem::replace(write, Write::InDoubt);
            let replaced = self.replace(&ticks).await;
            if matches!(&replaced, Err(LockError::Backend(error)) if error.applied() == Applied::No) {
                *write = before;
            }
            if replaced? {
                return Ok(Known::Done(Some(run)));
            }
        }
    }

    /// Removes a tick. Returns whether the record had it.
    pub(super) async fn remove(&self, tick: u64) -> Result<bool, LockError> {
        let mut ticks = self.read().await?;
        let was_done = ticks.remove(tick);
        let mut is_left = was_done;
        // After a conflict, read again but keep `was_done`: the write may have been sent twice, and succeeded the first
        // time.
        while is_left && !self.replace(&ticks).await? {
            ticks = self.read().await.map_err(|error| error.in_doubt("the tick may have been forgotten"))?;
            is_left = ticks.remove(tick);
        }
        Ok(was_done)
    }

    /// Writes the record with a compare-and-swap. Returns `false` if it has changed since it was read.
    async fn replace(&self, ticks: &Ticks) -> Result<bool, LockError> {
        self.0.write_if(ticks.text.clone().map_or(When::Absent, When::Equal), ticks.to_string()).await
    }
}

impl Ticks {
    pub(super) fn read(text: Option<String>) -> Self {
        let words = || text.as_deref().unwrap_or_default().split(' ');
        let mark = |word: &str| {
            let (tick, run) = word.split_once('@')?;
            Some((tick.parse().ok()?, u64::from_str_radix(run, 16).ok()?))
        };
        let sorted = words().filter_map(|word| word.parse().ok()).collect();
        Ticks { sorted, marks: words().filter_map(mark).collect(), text }
    }

    /// The text at the store, once the record is created.
    pub(super) fn text(&self) -> &str {
        self.text.as_deref().unwrap_or(EMPTY)
    }

    pub(super) fn exist(&self) -> bool {
        self.text.is_some()
    }

    pub(super) fn latest(&self) -> Option<u64> {
        self.sorted.last().copied()
    }

    /// Returns the latest tick that is not after this time.
    pub(super) fn latest_until(&self, time: u64) -> Option<u64> {
        self.sorted.iter().copied().rfind(|tick| *tick <= time)
    }

    /// Returns the second-longest gap between two ticks, if the job is regular: three quarters of its gaps are within an eighth
    /// of their median, as months are. The longest gap is taken for an outage. A gap does not count if its middle `is_paused`.
    pub(super) fn usual_gap(&self, is_paused: impl Fn(u64) -> bool) -> Option<u64> {
        let pairs = self.sorted.array_windows().filter(|[earlier, later]| !is_paused(earlier.midpoint(*later)));
        let mut gaps: Vec<u64> = pairs.map(|[earlier, later]| later.saturating_sub(*earlier)).collect();
        if gaps.len() < MIN_GAPS {
            return None;
        }
        gaps.sort_unstable();
        let median = gaps[gaps.len() / 2];
        let equal = gaps.iter().filter(|gap| gap.abs_diff(median) <= median / 8).count();
        (4 * equal >= 3 * gaps.len()).then(|| gaps[gaps.len() - 2])
    }

    /// Returns the range of recorded ticks that are still in the future, and so ran too early.
    pub(super) fn early(&self, now: u64) -> Option<RangeInclusive<u64>> {
        Some(*self.sorted.iter().find(|tick| is_future(**tick, now))?..=self.latest()?)
    }

    pub(super) fn know(&self, tick: u64, now: u64) -> Known {
        let run = self.marks.iter().find(|mark| mark.0 == tick).map(|mark| mark.1);
        if run.is_some() || self.sorted.binary_search(&tick).is_ok() {
            return Known::Done(run);
        }
        // Ticks of the future come from a wrong clock, and say nothing about the present.
        let overtakes = |first: &u64| self.sorted.len() >= REMEMBERED && tick < *first && !is_future(*first, now);
        if self.sorted.first().is_some_and(overtakes) { Known::Overtaken } else { Known::Missing }
    }

    fn add(&mut self, tick: u64, run: u64, now: u64) {
        self.sorted.insert(self.sorted.partition_point(|other| *other < tick), tick);
        if self.sorted.len() > REMEMBERED {
            self.sorted.remove(if self.early(now).is_some() { self.sorted.len() - 1 } else { 0 });
        }
        self.marks.push((tick, run));
        while self.marks.len() > MAX_MARKS || (self.marks.len() > 1 && self.to_string().len() > MAX_VALUE_BYTES) {
            self.marks.remove(0);
        }
    }

    fn remove(&mut self, tick: u64) -> bool {
        let was_marked = self.marks.iter().any(|mark| mark.0 == tick);
        self.marks.retain(|mark| mark.0 != tick);
        let Ok(at) = self.sorted.binary_search(&tick) else { return was_marked };
        let before_all = self.sorted[0].checked_sub(1).filter(|_| self.sorted.len() >= REMEMBERED);
        self.sorted.remove(at);
        // Pad a full record, because earlier ticks count as done only while the record is full.
        self.sorted.splice(..0, before_all);
        true
    }
}

fn is_future(tick: u64, now: u64) -> bool {
    tick > now.saturating_add(MAX_CLOCK_SKEW_MS)
}

impl fmt::Display for Ticks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let marks = self.marks.iter().map(|(tick, run)| format!("{tick}@{run:x}"));
        f.write_str(&self.sorted.iter().map(u64::to_string).chain(marks).collect::<Vec<_>>().join(" "))
    }
}

/// Checks that a tick added to an arbitrary record still counts as done after a round trip.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    const NOW: u64 = 1_800_000_000_000;
    let mut ticks = Ticks::read(Some(text.to_owned()));
    if ticks.know(NOW, NOW) == Known::Missing {
        ticks.add(NOW, 7, NOW);
        assert_eq!(Ticks::read(Some(ticks.to_string())).know(NOW, NOW), Known::Done(Some(7)));
    }
    ticks.remove(NOW);
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_797_490_926_305;
    const HOUR: u64 = 3_600_000;

    fn add(ticks: &mut Ticks, tick: u64, now: u64) {
        assert_eq!(ticks.know(tick, now), Known::Missing);
        ticks.add(tick, u64::MAX, now);
        assert!(ticks.to_string().len() <= MAX_VALUE_BYTES);
        *ticks = Ticks::read(Some(ticks.to_string()));
    }

    /// Written by a process whose clock shows `now`.
    fn full(first: u64, now: u64) -> Ticks {
        let mut ticks = Ticks::default();
        (first..).take(REMEMBERED + 1).for_each(|tick| add(&mut ticks, tick, now));
        ticks
    }

    #[test]
    fn format() {
        let mut ticks = Ticks::read(Some("- 1000 3000".to_owned()));
        ticks.add(2000, 255, NOW);
        assert_eq!(ticks.to_string(), "1000 2000 3000 2000@ff");
        assert_eq!([1000, 2000].map(|tick| ticks.know(tick, NOW)), [Known::Done(None), Known::Done(Some(255))]);
    }

    #[test]
    fn only_a_regular_job_has_a_usual_gap() {
        let usual_gap = |days: &[u64]| Ticks { sorted: days.to_vec(), ..Ticks::default() }.usual_gap(|_| false);
        assert_eq!(usual_gap(&[1, 2, 3, 4, 5, 6]), None);
        assert_eq!(usual_gap(&[1, 2, 3, 4, 5, 6, 30]), Some(1));
        assert_eq!(usual_gap(&[1, 2, 3, 4, 5, 8, 9, 10, 11, 12, 15]), Some(3));
        assert_eq!(usual_gap(&[0, 31, 59, 90, 120, 151, 181]), Some(31));
        assert_eq!(usual_gap(&[1, 2, 5, 12, 14, 30, 35, 36]), None);
    }

    #[test]
    fn ticks_before_a_full_record_are_overtaken() {
        let ticks = full(1_000, NOW);
        assert_eq!((ticks.sorted.len(), ticks.sorted[0]), (REMEMBERED, 1_001));
        let known = [7, 1_000, 2_000].map(|tick| ticks.know(tick, NOW));
        assert_eq!(known, [Known::Overtaken, Known::Overtaken, Known::Missing]);
    }

    #[test]
    fn a_full_record_forgets_only_one_tick() {
        for tick in [1_001, 1_100, 1_256] {
            let mut ticks = full(1_000, NOW);
            assert!(ticks.remove(tick) && !ticks.remove(tick) && !ticks.remove(7));
            let missing: Vec<_> = (0..=1_256).filter(|tick| ticks.know(*tick, NOW) == Known::Missing).collect();
            assert_eq!(missing, [tick]);
        }
    }

    #[test]
    fn the_farthest_future_tick_is_dropped_before_a_real_one() {
        let mut ticks = full(NOW + HOUR, NOW + 2 * HOUR);
        [NOW - 1, NOW].into_iter().for_each(|tick| add(&mut ticks, tick, NOW));
        assert_eq!((ticks.sorted.len(), &ticks.sorted[..2]), (REMEMBERED, &[NOW - 1, NOW][..]));
        assert_eq!(ticks.early(NOW), Some(NOW + HOUR + 1..=NOW + HOUR + 254));
    }

    #[test]
    fn a_clock_that_stays_ahead_lets_no_process_repeat_the_present_tick() {
        let mut ticks = full(NOW + HOUR, NOW + 2 * HOUR);
        add(&mut ticks, NOW, NOW);
        add(&mut ticks, NOW + 2 * HOUR, NOW + 2 * HOUR);
        assert_eq!(ticks.know(NOW, NOW), Known::Done(Some(u64::MAX)));
    }
}
