//! [`Tick`]: the moment at which a job is due.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::{error::lock_error::InvalidOption, model::key::hash::stable_hash};

const LONGEST_JITTER: Duration = Duration::from_secs(24 * 3600);

/// The moment at which a job is due, to the millisecond. It identifies one run, so all processes must have the same
/// tick.
///
/// - A [`SystemTime`] is the time in the schedule, not the time of the call.
/// - A [`Duration`] means once in each such period. Periods count from 1970-01-01 00:00 UTC, so a day begins at
///   midnight UTC. For a daily job at a local time, pass the time in the schedule: with daylight saving time, two runs
///   could fall on one day in UTC.
#[derive(Clone, Copy, Debug)]
pub struct Tick(Due);

#[derive(Clone, Copy, Debug)]
enum Due {
    At(SystemTime),
    Every(Duration),
    /// The beginning of a period, which the caller has calculated, and its length.
    Period(SystemTime, Duration),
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

/// Returns the tick of the period with this beginning and length.
#[must_use]
pub fn period_from(beginning: SystemTime, length: Duration) -> Tick {
    Tick(Due::Period(beginning, length))
}

/// How close a tick is to the current time.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Nearness {
    Now,
    /// A time that the caller has just read, or a shared time for which it has just woken up.
    Near,
    Far,
}

impl Tick {
    /// Returns the tick in ms since 1970. For `Due::Every`, this is the start of the current period.
    pub(super) fn number(self) -> Result<u64, InvalidOption> {
        match self.0 {
            Due::At(due) | Due::Period(due, _) => number_of(due),
            Due::Every(period) => {
                let length = u64::try_from(period.as_millis()).ok().filter(|length| *length > 0);
                let length =
                    length.ok_or_else(|| InvalidOption::new("due", period, "the period must be at least 1 ms"))?;
                let now = number_of(SystemTime::now())?;
                Ok(now - now % length)
            }
        }
    }

    /// Returns whether this tick seems to come from `SystemTime::now()`. A time in a schedule has no fraction of a
    /// millisecond.
    pub(super) fn nearness(self, now: SystemTime) -> Nearness {
        /// Less than a timer needs to wake a task that has slept until a shared time.
        const SAME: Duration = Duration::from_micros(30);
        const NEAR: Duration = Duration::from_millis(5);
        let Due::At(due) = self.0 else { return Nearness::Far };
        let age = now.duration_since(due);
        match age {
            _ if number_of(due).ok().is_none_or(|number| time_of(number) == due) => Nearness::Far,
            Ok(age) if age <= SAME => Nearness::Now,
            _ if age.unwrap_or_else(|ahead| ahead.duration()) <= NEAR => Nearness::Near,
            _ => Nearness::Far,
        }
    }

    pub(super) fn period(self) -> Option<Duration> {
        match self.0 {
            Due::At(_) => None,
            Due::Every(length) | Due::Period(_, length) => Some(length),
        }
    }

    /// Returns the remaining part of `delay`. For a period, the delay counts from the call, because calls can come at
    /// any time within it.
    pub(super) fn rest_of(self, delay: Duration) -> Duration {
        match self.0 {
            Due::At(due) => delay.saturating_sub(due.elapsed().unwrap_or_default()),
            Due::Every(_) | Due::Period(..) => delay,
        }
    }
}

/// Returns a tick as the store has it: in ms since 1970.
pub(super) fn number_of(tick: SystemTime) -> Result<u64, InvalidOption> {
    let since = tick.duration_since(UNIX_EPOCH).ok().and_then(|since| u64::try_from(since.as_millis()).ok());
    since.ok_or_else(|| InvalidOption::new("due", tick, "must be later than 1970"))
}

pub(super) fn time_of(number: u64) -> SystemTime {
    UNIX_EPOCH.checked_add(Duration::from_millis(number)).unwrap_or(UNIX_EPOCH)
}

/// Returns the time by which jobs date their runs and pauses. In a seeded test, it follows the paused clock.
pub(super) fn wall_clock() -> SystemTime {
    #[cfg(feature = "testing")]
    if let Some(now) = crate::runtime::replay::wall_clock() {
        return now;
    }
    SystemTime::now()
}

/// Returns the [`wall_clock`] as the store has it.
pub(super) fn stored_now() -> u64 {
    number_of(wall_clock()).unwrap_or(0)
}

/// Writes a tick in UTC, for messages. Without the feature `cron`, the core has no calendar.
pub(super) fn utc(tick: SystemTime) -> String {
    #[cfg(feature = "cron")]
    return jiff::Timestamp::try_from(tick).unwrap_or(jiff::Timestamp::MAX).to_string();
    #[cfg(not(feature = "cron"))]
    format!("{} (Unix time)", tick.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64())
}

/// Returns the delay of a job for the option `jitter`. The values are frozen, because all versions must agree on them.
///
/// # Errors
///
/// If `jitter` is too long.
pub fn delay_of(name: &str, jitter: Duration) -> Result<Duration, InvalidOption> {
    if jitter > LONGEST_JITTER {
        return Err(InvalidOption::new("jitter", jitter, "must be at most 24 h"));
    }
    // Fibonacci hashing spreads names that differ only in a number.
    let fraction = stable_hash(name).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    Ok(Duration::from_millis(((u128::from(fraction) * jitter.as_millis()) >> 64) as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_time_that_was_just_read_is_current() {
        let micros = |micros| UNIX_EPOCH + Duration::from_secs(1_800_000_000) + Duration::from_micros(micros);
        for (due, now, nearness) in [
            (1, 1, Nearness::Now),
            (1, 31, Nearness::Now),
            (1, 32, Nearness::Near),
            (2, 1, Nearness::Near),
            (1, 5_002, Nearness::Far),
            (1_000, 1_000, Nearness::Far),
        ] {
            assert_eq!(Tick::from(micros(due)).nearness(micros(now)), nearness, "{due} at {now}");
        }
    }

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

    #[test]
    fn delays_are_frozen_and_spread() {
        let delay = |name: &str| delay_of(name, Duration::from_secs(600)).unwrap();
        assert_eq!(delay("report").as_millis(), 209_753);
        let mut in_minute = [0; 10];
        (0..1000).for_each(|tenant| in_minute[delay(&format!("report:{tenant}")).as_secs() as usize / 60] += 1);
        assert!(in_minute.iter().all(|jobs| (70..130).contains(jobs)), "{in_minute:?}");
        assert!(delay_of("report", Duration::MAX).is_err());
    }
}
