//! [`Record`]: the ticks of a job that are done.

use std::{
    fmt,
    future::Future,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use tokio::time::{Instant, sleep};

use crate::{
    backend::value_store::When,
    error::{BackendError, InvalidOption, LockError},
    locks::value::LockValue,
    options::Ttl,
    retry::ERROR_PAUSES,
};

/// The number of ticks that the store remembers for each job.
const REMEMBERED: usize = 256;
/// How often a waiting call looks up whether its tick is done. Later ticks can be before it in the wait queue.
const LOOK: Duration = Duration::from_secs(5);

/// Returns a tick as the store has it: in ms since 1970.
pub(super) fn number_of(tick: SystemTime) -> Result<u64, InvalidOption> {
    let since = tick.duration_since(UNIX_EPOCH).ok().and_then(|since| u64::try_from(since.as_millis()).ok());
    since.ok_or_else(|| InvalidOption::new("due", tick, "it is later than 1970"))
}

pub(super) fn time_of(number: u64) -> SystemTime {
    UNIX_EPOCH.checked_add(Duration::from_millis(number)).unwrap_or(UNIX_EPOCH)
}

/// The ticks that are done, as a text at the store.
pub(super) struct Record {
    pub(super) value: LockValue,
    /// How long a call is repeated while the store fails.
    pub(super) patience: Duration,
}

impl Record {
    pub(super) async fn has(&self, tick: u64) -> Result<bool, LockError> {
        let read = self.repeat(|_| true, || self.value.get()).await?;
        Ok(Ticks::read(read.as_deref()).has(tick)?)
    }

    /// Waits until the tick is done.
    pub(super) async fn filled(&self, tick: u64) {
        loop {
            sleep(LOOK).await;
            if self.has(tick).await.is_ok_and(|done| done) {
                return;
            }
        }
    }

    /// Adds a tick. Returns whether it was missing. After an error, the change is repeated if `can_repeat` allows it.
    pub(super) async fn add(&self, tick: u64, can_repeat: fn(&BackendError) -> bool) -> Result<bool, LockError> {
        loop {
            let seen = self.repeat(|_| true, || self.value.get()).await?;
            let mut ticks = Ticks::read(seen.as_deref());
            if ticks.has(tick)? {
                return Ok(false);
            }
            ticks.add(tick);
            let unchanged = seen.map_or(When::Absent, When::Equal);
            let change = || self.value.set_if(unchanged.clone(), ticks.to_string(), Ttl::Never);
            if self.repeat(can_repeat, change).await? {
                return Ok(true);
            }
        }
    }

    /// Removes a tick. Returns whether the record had it.
    pub(super) async fn remove(&self, tick: u64) -> Result<bool, LockError> {
        loop {
            let Some(seen) = self.value.get().await? else { return Ok(false) };
            let mut ticks = Ticks::read(Some(&seen));
            if !ticks.remove(tick) {
                return Ok(false);
            }
            if self.value.set_if(When::Equal(seen), ticks.to_string(), Ttl::Never).await? {
                return Ok(true);
            }
        }
    }

    /// Returns the latest tick.
    pub(super) async fn latest(&self) -> Result<Option<u64>, LockError> {
        Ok(Ticks::read(self.value.get().await?.as_deref()).0.last().copied())
    }

    async fn repeat<T, F: Future<Output = Result<T, LockError>>>(
        &self,
        can_repeat: fn(&BackendError) -> bool,
        call: impl Fn() -> F,
    ) -> Result<T, LockError> {
        let (start, mut attempts) = (Instant::now(), 0);
        loop {
            match call().await {
                // The call has waited in the queue for as long as its options allow.
                Err(error) if error.is_overloaded() => return Err(error),
                Err(LockError::Backend(error))
                    if error.is_retryable() && can_repeat(&error) && start.elapsed() < self.patience =>
                {
                    attempts += 1;
                    sleep(ERROR_PAUSES.pause(attempts)).await;
                }
                outcome => return outcome,
            }
        }
    }
}

/// The latest ticks that are done, sorted. If there are [`REMEMBERED`], all earlier ticks count as done.
struct Ticks(Vec<u64>);

impl Ticks {
    fn read(text: Option<&str>) -> Self {
        Ticks(text.unwrap_or_default().split(' ').filter_map(|tick| tick.parse().ok()).collect())
    }

    fn has(&self, tick: u64) -> Result<bool, InvalidOption> {
        match self.0.first() {
            Some(first) if self.0.len() >= REMEMBERED && tick < *first => {
                if time_of(*first) <= SystemTime::now() {
                    return Ok(true);
                }
                // Without this error, the job would silently stop until that time.
                let limit = "later ticks are done, all of them in the future: correct the clocks, then call `forget`";
                Err(InvalidOption::new("due", time_of(tick), limit))
            }
            _ => Ok(self.0.binary_search(&tick).is_ok()),
        }
    }

    fn add(&mut self, tick: u64) {
        self.0.insert(self.0.partition_point(|other| *other < tick), tick);
        if self.0.len() > REMEMBERED {
            self.0.remove(0);
        }
    }

    fn remove(&mut self, tick: u64) -> bool {
        let Ok(at) = self.0.binary_search(&tick) else { return false };
        let before_all = self.0[0].checked_sub(1).filter(|_| self.0.len() >= REMEMBERED);
        self.0.remove(at);
        // A full record stays full. Otherwise, no earlier tick would count as done.
        self.0.splice(..0, before_all);
        true
    }
}

impl fmt::Display for Ticks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, tick) in self.0.iter().enumerate() {
            write!(f, "{}{tick}", if at == 0 { "" } else { " " })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full(first: u64) -> Ticks {
        let mut ticks = Ticks::read(None);
        for tick in (first..).take(REMEMBERED + 1) {
            assert!(!ticks.has(tick).unwrap());
            ticks.add(tick);
            ticks = Ticks::read(Some(&ticks.to_string()));
        }
        ticks
    }

    #[test]
    fn ticks_before_a_full_record_are_done() {
        let ticks = full(1_000);
        assert_eq!((ticks.0.len(), ticks.0[0]), (REMEMBERED, 1_001));
        assert!(ticks.has(7).unwrap() && ticks.has(1_000).unwrap() && !ticks.has(2_000).unwrap());
    }

    #[test]
    fn a_full_record_forgets_only_one_tick() {
        for tick in [1_001, 1_100, 1_256] {
            let mut ticks = full(1_000);
            assert!(ticks.remove(tick) && !ticks.remove(tick) && !ticks.remove(7));
            let missing: Vec<_> = (0..=1_256).filter(|tick| !ticks.has(*tick).unwrap()).collect();
            assert_eq!(missing, [tick]);
        }
    }

    #[test]
    fn clocks_that_disagree_stop_no_job_silently() {
        let ticks = full(9_999_999_999_000);
        assert!(ticks.to_string().len() <= 4096);
        let error = ticks.has(1_797_490_926_305).unwrap_err().to_string();
        assert!(error.contains("correct the clocks"), "{error}");
    }
}
