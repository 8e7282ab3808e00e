//! [`Cron`]: the ticks of a cron expression in a time zone.

use std::{
    env, fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use croner::JobType;
use jiff::{
    Timestamp,
    civil::date,
    tz::{AmbiguousOffset, Offset, TimeZone},
};

use super::{
    expression::{check, parse, pitfalls},
    status::Times,
};
use crate::{error::lock_error::InvalidOption, report::warning::warn};

/// A job that starts up to this many seconds before a tick can still belong to that tick.
const MAX_EARLY_SECONDS: i64 = 60;
/// The longest expression, in bytes. One that lists every value of every field is shorter.
const MAX_EXPRESSION_LEN: usize = 1_000;

/// A cron expression in a time zone. It calculates ticks. [`Locker::schedule`](crate::Locker::schedule) runs a job for
/// each of them.
///
/// Needs the feature `cron`.
///
/// Use it directly if another scheduler starts your job: [`tick_at`](Cron::tick_at) finds the tick of a start.
///
/// | when the clocks change | ticks |
/// |---|---|
/// | a time does not exist | one tick at the end of the gap; none if the hour is `*` |
/// | a time comes twice, and the time fields have no `*` or `/` | the first one |
/// | a time comes twice, and a time field has `*` or `/` | both |
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use std::time::SystemTime;
/// use tasklock::locks::Cron;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = tasklock::Locker::new(tasklock::MemoryLock::new())?;
/// let nightly = Cron::new("0 3 * * *", "Europe/London")?;
/// if let Some(tick) = nightly.tick_at(SystemTime::now()) {
///     let outcome = lock.once("report", tick).run(async { println!("12 orders") }).await?;
/// #   assert_eq!(outcome, tasklock::locks::Once::Ran(()));
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Cron {
    /// The expression, normalized to one space between fields.
    expression: String,
    pattern: Box<croner::Cron>,
    zone: TimeZone,
    /// Whether `zone` is only the zone of this machine, and not the user's choice.
    is_local: bool,
    /// Whether the expression names fixed times. A time that occurs twice when the clocks go back is then only one
    /// tick.
    is_fixed: bool,
    /// Whether the job runs in every hour. If so, times that are skipped when the clocks go forward need no replacement
    /// tick.
    is_hourly: bool,
}

impl Cron {
    /// Reads an expression, such as `0 3 * * *`. The `zone` is a name such as `Europe/London` or `UTC`, or `local` for
    /// the zone of this machine.
    ///
    /// Logs a warning if other schedulers interpret the expression differently.
    ///
    /// # Errors
    ///
    /// [`InvalidOption`] names the wrong field of the expression, or the unknown zone. An expression without any tick
    /// is wrong, too, and so are forms such as `*/90 * * * *` and `0 3 */2 * 1`, which seem to have other ticks.
    /// An expression has at most 1,000 bytes.
    pub fn new(expression: &str, zone: &str) -> Result<Self, InvalidOption> {
        if expression.len() > MAX_EXPRESSION_LEN {
            let limit =
                format!("the limit is {MAX_EXPRESSION_LEN} bytes: write ranges and steps, such as `1-5` or `*/2`");
            return Err(InvalidOption::new("cron", format_args!("an expression of {} bytes", expression.len()), limit));
        }
        let cron = Cron::read(expression, zone)?;
        check(expression).map_err(|limit| InvalidOption::new("cron", expression, limit))?;
        pitfalls(expression)
            .iter()
            .for_each(|pitfall| warn(format_args!("the expression {:?} {pitfall}", cron.expression)));
        Ok(cron)
    }

    /// Accepts every expression that an earlier version may have stored.
    fn read(expression: &str, zone: &str) -> Result<Self, InvalidOption> {
        let wrong = |limit: String| InvalidOption::new("cron", expression, limit);
        let pattern = parse(expression).map_err(wrong)?;
        let is_fixed = pattern.determine_job_type() == JobType::FixedTime;
        let is_hourly = !is_fixed && (0..24).all(|hour| pattern.pattern.hour_match(hour) == Ok(true));
        let expression = expression.split_whitespace().collect::<Vec<_>>().join(" ");
        let is_local = zone == "local";
        let cron =
            Cron { expression, pattern: Box::new(pattern), zone: time_zone(zone)?, is_local, is_fixed, is_hourly };
        match cron.next_at_offset(0, Offset::UTC) {
            Some(_) => Ok(cron),
            None => Err(wrong("none of these months has that day, so the job would never run".to_owned())),
        }
    }

    /// Returns the first tick after `time`. Returns `None` only for a time thousands of years from now.
    #[must_use]
    pub fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        self.after(second_of(time)?).and_then(time_of)
    }

    /// Returns the latest tick that is not after `time`. Returns `None` if there was none since 1970.
    #[must_use]
    pub fn latest(&self, time: SystemTime) -> Option<SystemTime> {
        self.until(second_of(time)?).and_then(time_of)
    }

    /// Returns the tick to which a start at `time` belongs: the [latest](Cron::latest) one, however late the start is.
    ///
    /// A start shortly before a tick belongs to that tick, because the clock may be slow. The limit is 1 minute, or a
    /// quarter of the time between the two ticks if that is less.
    #[must_use]
    pub fn tick_at(&self, time: SystemTime) -> Option<SystemTime> {
        let now = second_of(time)?;
        let latest = self.until(now)?;
        let is_near = |next: &i64| next - now <= MAX_EARLY_SECONDS.min((next - latest) / 4);
        time_of(self.after(now).filter(is_near).unwrap_or(latest))
    }

    pub(super) fn times(&self) -> Times {
        let year = Offset::UTC.to_datetime(Timestamp::now()).year();
        let [january, july] = [1, 7].map(|month| {
            let time = Offset::UTC.to_timestamp(date(year, month, 1).at(0, 0, 0, 0));
            self.zone.to_offset(time.unwrap_or_default()).seconds()
        });
        Times {
            expression: self.expression.clone(),
            zone: self.zone_name().to_owned(),
            offsets: (january, july),
            delay: 0,
        }
    }

    /// Fails if the zone is this machine's, and gives the expression other ticks than the stored zone does. The job would
    /// otherwise run once for each zone.
    pub(super) fn check_zone(&self, stored: &Times) -> Result<(), InvalidOption> {
        /// 5 d 17 h 7 min, so that 64 samples meet each month, weekday and hour.
        const STRIDE: i64 = ((5 * 24 + 17) * 60 + 7) * 60;
        let next = |second, offset| self.next_at_offset(second, Offset::from_seconds(offset).ok()?);
        let agree = |here, there| here == there || (1..=64).all(|n| next(n * STRIDE, here) == next(n * STRIDE, there));
        let (january, july) = self.times().offsets;
        // The offsets of one zone change with the law.
        let is_same_zone = self.zone.iana_name() == Some(&stored.zone);
        if !self.is_local || is_same_zone || agree(january, stored.offsets.0) && agree(july, stored.offsets.1) {
            return Ok(());
        }
        let there = if stored.zone == "local" {
            "another machine's zone".to_owned()
        } else {
            format!("the zone {:?}", stored.zone)
        };
        let limit = format!(
            "this machine's zone gives the job other ticks than {there}, in which it has last run or started, so it would run \
             twice: name the job's zone here, or another zone in all instances"
        );
        Err(InvalidOption::new("zone", "local", limit))
    }

    /// Rebuilds a `Cron` from its stored form. Returns `None` if this machine does not know the zone.
    pub(super) fn of(times: &Times) -> Option<Self> {
        let cron = Cron::read(&times.expression, &times.zone).ok();
        cron.filter(|cron| times.zone != "local" || cron.times().offsets == times.offsets)
    }

    fn zone_name(&self) -> &str {
        self.zone.iana_name().unwrap_or("local")
    }

    /// Returns the first tick after `second`.
    ///
    /// This method handles daylight saving time itself, and lets `croner` search only in wall-clock time. Given a zone,
    /// `croner` would drop a skipped time if the expression has a step, or if the gap ends on a day that the expression
    /// excludes.
    fn after(&self, second: i64) -> Option<i64> {
        let mut now = Timestamp::from_second(second).ok()?;
        let mut first = second + 1;
        loop {
            let offset = self.zone.to_offset(now);
            let tick = self.next_at_offset(first, offset)?;
            match self.zone.following(now).next().filter(|change| change.timestamp().as_second() <= tick) {
                Some(change) => {
                    now = change.timestamp();
                    first = change.timestamp().as_second();
                    let gap = i64::from(change.offset().seconds() - offset.seconds());
                    if tick < first + gap && !self.is_hourly {
                        return Some(first);
                    }
                }
                None if self.is_fixed && self.is_repetition(tick, offset)? => first = tick + 1,
                None => return Some(tick),
            }
        }
    }

    /// Returns the first match at or after the second `first`, assuming that the UTC offset never changes.
    fn next_at_offset(&self, first: i64, offset: Offset) -> Option<i64> {
        let start = offset.to_datetime(Timestamp::from_second(first).ok()?);
        let found = self.pattern.find_next_occurrence(&start, true).ok()?;
        Some(offset.to_timestamp(found).ok()?.as_second())
    }

    /// Whether the wall-clock time of `second` occurs for the second time, because the clocks went back.
    fn is_repetition(&self, second: i64, offset: Offset) -> Option<bool> {
        let shown = offset.to_datetime(Timestamp::from_second(second).ok()?);
        let offsets = self.zone.to_ambiguous_timestamp(shown).offset();
        Some(matches!(offsets, AmbiguousOffset::Fold { after, .. } if after == offset))
    }

    /// Returns the latest tick at or before `second`. Bisects with [`after`](Self::after), so that both directions find
    /// the same ticks.
    fn until(&self, second: i64) -> Option<i64> {
        let due_after = |earlier| self.after(earlier).filter(|tick| *tick <= second);
        let mut tick = (1..8).find_map(|power| due_after((second - 32_i64.pow(power)).max(-1)))?;
        let mut none_after = second;
        while let Some(later) = due_after(tick) {
            let middle = later + (none_after - later) / 2;
            (tick, none_after) = due_after(middle).map_or((later, middle), |tick| (tick, none_after));
        }
        Some(tick)
    }
}

/// Finds a time zone by its name. `local` is the zone of this machine, or UTC if the machine has none.
///
/// # Errors
///
/// [`InvalidOption`] if `name` is unknown, or if it is `local` and the variable `TZ` names an unknown zone.
pub fn time_zone(name: &str) -> Result<TimeZone, InvalidOption> {
    const LIMIT: &str = "unknown time zone: write for example `Europe/London`, `America/New_York` or `UTC`";
    if name != "local" {
        let known = TimeZone::get(name).ok().filter(|zone| !zone.is_unknown());
        return known.ok_or_else(|| InvalidOption::new("zone", name.chars().take(100).collect::<String>(), LIMIT));
    }
    TimeZone::try_system().or_else(|_| match env::var_os("TZ") {
        Some(name) => Err(InvalidOption::new("TZ", name, LIMIT)),
        None => Ok(TimeZone::UTC),
    })
}

fn second_of(time: SystemTime) -> Option<i64> {
    time.duration_since(UNIX_EPOCH).ok()?.as_secs().try_into().ok().filter(|second| *second < 1 << 40)
}

fn time_of(second: i64) -> Option<SystemTime> {
    Some(UNIX_EPOCH + Duration::from_secs(second.try_into().ok()?))
}

impl fmt::Debug for Cron {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Cron").field(&self.expression).field(&self.zone_name()).finish()
    }
}

/// Checks that the ticks around a time are in order. The lines of `text` are the expression, the zone, and the Unix
/// time in seconds.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    let [expression, zone, seconds, ..] = text.lines().collect::<Vec<_>>()[..] else { return };
    let time =
        seconds.parse().ok().and_then(|it| SystemTime::UNIX_EPOCH.checked_add(std::time::Duration::from_secs(it)));
    let (Ok(cron), Some(time)) = (Cron::new(expression, zone), time) else { return };
    assert!(cron.next_after(time).is_none_or(|next| next > time));
    assert!(cron.latest(time).is_none_or(|latest| latest <= time));
    _ = cron.tick_at(time);
    assert_eq!(Cron::of(&cron.times()).map(|stored| stored.next_after(time)), Some(cron.next_after(time)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_rules_for_the_same_zone_stop_no_job() {
        let here = Cron { is_local: true, ..Cron::read("0 4 * * *", "America/Vancouver").unwrap() };
        let stored = Times { offsets: (-3_600, -3_600), ..here.times() };
        assert!(here.check_zone(&stored).is_ok());
        assert!(here.check_zone(&Times { zone: "Atlantic/Cape_Verde".to_owned(), ..stored }).is_err());
    }
}
