//! The clock for leases and deadlines, in core and in backends.

use std::{
    fmt,
    sync::LazyLock,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// A moment on the [`Clock`], in nanoseconds. The zero point is arbitrary, so a `Mono` means nothing to other
/// processes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mono(u64);

impl Mono {
    /// The end of a lease that never expires: later than every other moment.
    pub const NEVER: Mono = Mono(u64::MAX);

    /// Returns the moment `nanos` nanoseconds after the zero point.
    #[must_use]
    pub const fn from_nanos(nanos: u64) -> Self {
        Mono(nanos)
    }

    /// Returns the nanoseconds since the zero point.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time from `earlier` to this moment, or zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Mono) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Returns the moment that is `by` later. [`Mono::NEVER`] stays as it is; an overflow also returns `NEVER`.
    #[must_use]
    pub fn after(self, by: Duration) -> Self {
        Mono(self.0.saturating_add(nanos(by)))
    }

    /// Returns the moment that is `by` earlier. [`Mono::NEVER`] stays as it is.
    #[must_use]
    pub fn before(self, by: Duration) -> Self {
        if self == Mono::NEVER { self } else { Mono(self.0.saturating_sub(nanos(by))) }
    }
}

impl fmt::Debug for Mono {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Mono::NEVER { f.write_str("never") } else { write!(f, "{:?}", Duration::from_nanos(self.0)) }
    }
}

pub(crate) fn nanos(d: Duration) -> u64 {
    d.as_secs().saturating_mul(1_000_000_000).saturating_add(u64::from(d.subsec_nanos()))
}

/// Returns a ttl in whole milliseconds. Rounded up, because a lease must not end earlier at the store than at its
/// holder.
#[must_use]
pub fn ceil_millis(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// As [`ceil_millis`], in microseconds.
#[must_use]
pub fn ceil_micros(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000)).unwrap_or(u64::MAX)
}

/// Rounds a duration for display: to three significant digits, or to whole seconds from 100 s on.
#[must_use]
pub fn rounded(time: Duration) -> Duration {
    let digits = time.as_nanos().checked_ilog10().map_or(0, |log| log + 1);
    let step = 10_u32.pow(digits.saturating_sub(3).min(9));
    let nanos = (time.subsec_nanos() + step / 2) / step * step;
    Duration::from_secs(time.as_secs()).saturating_add(Duration::from_nanos(nanos.into()))
}

/// Measures the time of leases. Backends keep one clock, and read it before they send a request.
///
/// Do not use [`std::time::Instant`]: on Linux it stops while the machine sleeps, but the lease at the store goes on.
/// This clock continues (`CLOCK_BOOTTIME`), and nobody can set it. In a test with paused time, it follows tokio's
/// clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clock(Source);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Boot,
    Tokio,
}

/// The zero point of tokio's clock. Every reading adds an hour: a runtime may have paused its time before the zero
/// point was taken, and must not read a negative time.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
const HEAD_START: Duration = Duration::from_secs(3600);

impl Clock {
    /// Returns the clock for the current runtime: tokio's clock if time is paused, otherwise the clock of the machine.
    /// Call this at the first request, not when you construct the backend.
    #[must_use]
    pub fn current() -> Self {
        let origin = *ORIGIN;
        let first = tokio::time::Instant::now();
        let real = Instant::now();
        while Instant::now() <= real {}
        // Real time has passed since the first reading. If tokio's time has not, it is paused.
        let paused =
            tokio::time::Instant::now() == first && origin.saturating_duration_since(first.into_std()) <= HEAD_START;
        Clock(if paused { Source::Tokio } else { Source::Boot })
    }

    pub(crate) fn is_paused(self) -> bool {
        self.0 == Source::Tokio
    }

    /// Returns the present moment.
    #[must_use]
    pub fn now(self) -> Mono {
        match self.0 {
            Source::Boot => Mono(nanos(boot_time())),
            Source::Tokio => {
                let now = tokio::time::Instant::now().into_std() + HEAD_START;
                let origin = *ORIGIN;
                #[cfg(feature = "testing")]
                let origin = crate::runtime::replay::start().unwrap_or(origin);
                Mono(nanos(now.saturating_duration_since(origin)))
            }
        }
    }

    /// Waits until [`now`](Clock::now) has reached `until`. Never returns early.
    ///
    /// # Cancel safety
    ///
    /// This future can be dropped at any time without effect.
    pub async fn sleep_until(self, until: Mono) {
        if until == Mono::NEVER {
            std::future::pending::<()>().await;
        }
        loop {
            let left = until.since(self.now());
            if left.is_zero() {
                return;
            }
            // Sleep for at most a day at a time, because tokio's timer does not support very long durations.
            tokio::time::sleep(left.min(Duration::from_secs(86_400))).await;
        }
    }
}

#[cfg(any(target_os = "linux", target_os = "android"))]
pub(crate) fn boot_time() -> Duration {
    monotonic(rustix::time::ClockId::Boottime)
}

/// Uses `CLOCK_MONOTONIC`, because other Unix systems have no better clock. On Apple's systems, it keeps running during
/// sleep.
#[cfg(all(unix, not(any(target_os = "linux", target_os = "android"))))]
pub(crate) fn boot_time() -> Duration {
    monotonic(rustix::time::ClockId::Monotonic)
}

#[cfg(unix)]
fn monotonic(id: rustix::time::ClockId) -> Duration {
    let t = rustix::time::clock_gettime(id);
    Duration::new(u64::try_from(t.tv_sec).unwrap_or(0), u32::try_from(t.tv_nsec).unwrap_or(0))
}

#[cfg(not(unix))]
pub(crate) fn boot_time() -> Duration {
    (Instant::now() + HEAD_START).saturating_duration_since(*ORIGIN)
}

/// Returns the wall-clock time in microseconds since 1970. Backends use it as a lower limit for new fencing tokens, so
/// that tokens rise even if the store has lost the last one.
#[must_use]
pub fn wall_micros() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| u64::try_from(d.as_micros()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_in_messages_are_rounded() {
        for (nanos, shown) in [
            (0, "0ns"),
            (53_599_582, "53.6ms"),
            (1_250_000_000, "1.25s"),
            (9_999_830_000, "10s"),
            (3_601_400_000_000, "3601s"),
        ] {
            assert_eq!(format!("{:?}", rounded(Duration::from_nanos(nanos))), shown);
        }
        assert_eq!(rounded(Duration::MAX), Duration::MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn follows_paused_time() {
        let clock = Clock::current();
        let start = clock.now();
        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(clock.now().since(start), Duration::from_secs(5));
        clock.sleep_until(start.after(Duration::from_secs(9))).await;
        assert!(clock.now().since(start) >= Duration::from_secs(9));
    }

    #[tokio::test]
    async fn runs_in_life() {
        let clock = Clock::current();
        assert_eq!(clock, Clock(Source::Boot));
        let start = clock.now();
        while clock.now() == start {}
        assert!(clock.now() > start);
    }

    #[test]
    fn never_stays_never() {
        assert_eq!(Mono::NEVER.before(Duration::from_secs(1)), Mono::NEVER);
        assert_eq!(Mono::NEVER.after(Duration::from_secs(1)), Mono::NEVER);
        assert_eq!(Mono(5).since(Mono(7)), Duration::ZERO);
    }
}
