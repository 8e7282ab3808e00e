//! The phases before the lock: the run waits for the lock, or until another process has done the tick.

use std::{sync::Arc, time::Duration};

use futures_util::future::join;
use tokio::{
    select,
    time::{Instant, sleep, timeout},
};

use super::{CallEvent, Once, Run, RunPhase};
use crate::{
    driver::driver::Driver,
    error::lock_error::LockError,
    jobs::{
        job::Job,
        retry_rule::{REJECTION_TIMEOUT, RetryRule, Warn},
        tick::time_of,
        ticks::{Known, Ticks, Write},
        warning::Warning,
    },
    kinds::keyed::KeyLock,
    locker::current::is_under_lock,
    policy::{options::Wait, part::Part},
};

/// How often a waiting call checks whether its tick is done. Calls for later ticks may be ahead of it in the wait
/// queue.
const TICK_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a call outlasts an outage at the end of its wait, even if it has more `patience`.
const OUTAGE_AFTER_WAIT: Duration = Duration::from_secs(10);

impl Run<'_> {
    pub(super) async fn unless_stopped<T, E>(
        &self,
        claim: Write,
        wait: impl Future<Output = Result<RunPhase<T, E>, LockError>>,
    ) -> RunPhase<T, E> {
        let waited = select! {
            biased;
            () = self.context.stop.cancelled() => Err(LockError::ShutDown),
            waited = wait => waited,
        };
        waited.unwrap_or_else(|error| RunPhase::Setback(error, claim))
    }

    pub(super) async fn start<T, E>(&self, delay: Duration) -> Result<RunPhase<T, E>, LockError> {
        let warn = |text| self.warn(text);
        let rule =
            || if self.context.has_worked { RetryRule::after_success(&warn) } else { RetryRule::at_start(&warn) };
        let ticks = self.read_without_lock(rule()).await?;
        if let Some(early) = ticks.early(self.now()) {
            (self.context.warn)(Warning::Early(early));
        }
        if let Some(ending) = self.ending_if_done(&ticks) {
            return Ok(RunPhase::Ended(ending));
        }
        if delay.is_zero() {
            return self.wait(self.lock.clone(), rule(), &warn).await;
        }
        sleep(delay).await;
        self.wait(self.lock.clone(), RetryRule::after_success(&warn), &warn).await
    }

    pub(super) async fn wait_again<T, E>(&self, claim: Write) -> Result<RunPhase<T, E>, LockError> {
        let warn = |text| self.warn(text);
        if claim == Write::InDoubt {
            // Wait only for the lock, and ignore the record: it may show the tick as done because of this run's own
            // claim.
            let lock = self.job.0.clone().wait(Wait::For(REJECTION_TIMEOUT));
            return Ok(RunPhase::Checking(RetryRule::after_success(&warn).acquire(&lock).await?, claim));
        }
        self.wait_unless_done(self.lock.clone()).await
    }

    /// Backs off, and waits again. Both count towards the option `wait`.
    pub(super) async fn back_off<T, E>(&self, time: Duration) -> Result<RunPhase<T, E>, LockError> {
        (self.context.on_event)(CallEvent::Backoff(time));
        select! {
            biased;
            () = self.lock.locker()?.driver().drains() => return Err(LockError::ShutDown),
            () = sleep(time) => {}
            _ = self.until_done() => {}
        }
        self.wait_unless_done(self.lock.clone().wait(self.wait_left().map_or(Wait::Forever, Wait::from))).await
    }

    /// Returns what is left of the option `wait`, or `None` if it has no limit.
    pub(super) fn wait_left(&self) -> Option<Duration> {
        let waited = self.waits_since.get().map(Instant::elapsed).unwrap_or_default();
        match self.lock.options().ok()?.wait {
            Wait::Try => Some(Duration::ZERO),
            Wait::For(wait) => Some(wait.saturating_sub(waited)),
            Wait::Forever => None,
        }
    }

    /// Whether a shutdown has begun, and could cancel this job after its tick is recorded. Another instance should run it.
    pub(super) fn would_be_lost_in_drain(&self, driver: &Arc<Driver>) -> bool {
        self.rules.at_most_once && driver.is_draining() && !is_under_lock(driver)
    }

    async fn wait_unless_done<T, E>(&self, lock: KeyLock) -> Result<RunPhase<T, E>, LockError> {
        let warn = |text| self.warn(text);
        let ticks = self.read_without_lock(RetryRule::after_success(&warn)).await?;
        if let Some(ending) = self.ending_if_done(&ticks) {
            return Ok(RunPhase::Ended(ending));
        }
        self.wait(lock, RetryRule::after_success(&warn), &warn).await
    }

    async fn wait<T, E>(
        &self,
        lock: KeyLock,
        mut retries: RetryRule<'_>,
        warn: Warn<'_>,
    ) -> Result<RunPhase<T, E>, LockError> {
        let driver = lock.locker()?.driver();
        if driver.rejects_new_jobs() && !is_under_lock(driver) || self.would_be_lost_in_drain(driver) {
            return Err(LockError::ShutDown);
        }
        // With `at_most_once`, the holder records the tick before its job, and that ends this wait.
        let lock = lock.with_part(Part { can_end_without_key: self.rules.at_most_once, ..Part::default() });
        let started = Instant::now();
        self.waits_since.get_or_init(|| started);
        let acquired = select! {
            biased;
            acquired = retries.acquire(&lock) => acquired,
            ticks = self.until_done() => return Ok(self.ending_if_done(&ticks).map_or(RunPhase::Waiting(Write::NotSent), RunPhase::Ended)),
        };
        let error = match acquired {
            Ok(guard) => return Ok(RunPhase::Checking(guard, Write::NotSent)),
            Err(error) => error,
        };
        let is_wait_over = matches!(lock.wanted()?.1.wait, Wait::For(wait) if started.elapsed() >= wait);
        let read = self.read_without_lock(RetryRule::after_success(warn));
        if error.is_contended() {
            // In a pause, the holder may be a call that only reads the pause.
            let (ticks, is_paused) = join(read, self.is_paused()).await;
            let ending = self.ending_if_done(&ticks?).or(is_paused.then_some(Ok(Once::Paused)));
            return ending.map(RunPhase::Ended).ok_or(error);
        }
        if !is_wait_over || !is_outage_after_contention(&error) {
            return Err(error);
        }
        let ticks = timeout(OUTAGE_AFTER_WAIT, read).await.map_err(|_| error)??;
        Ok(match self.ending_if_done(&ticks) {
            Some(ending) => RunPhase::Ended(ending),
            // The store answers again, and the other run may have failed meanwhile.
            None => RunPhase::Checking(lock.wait(Wait::Try).acquire().await?, Write::NotSent),
        })
    }

    /// Polls the record until the tick is done, and returns the record. Warns if the job of an earlier tick is still
    /// running.
    async fn until_done(&self) -> Ticks {
        let job = Job(self.lock.clone());
        let mut is_first_poll = true;
        loop {
            sleep(TICK_POLL_INTERVAL).await;
            match job.ticks().await {
                Ok(ticks) if self.know(&ticks) != Known::Missing => return ticks,
                _ if is_first_poll => is_first_poll = false,
                _ => continue,
            }
            let running = job.stored_status().await.ok().and_then(|status| status.running);
            if let Some(earlier) = running.filter(|running| running.tick < self.tick) {
                (self.context.warn)(Warning::Overdue { tick: time_of(self.tick), behind: time_of(earlier.tick) });
            }
        }
    }

    async fn read_without_lock(&self, retries: RetryRule<'_>) -> Result<Ticks, LockError> {
        let job = Job(self.lock.clone());
        retries.for_outage(self.lock.wanted()?.1.patience).repeat(|| job.ticks()).await
    }
}

/// Returns whether the store has reported the lock as held, and has failed afterwards.
fn is_outage_after_contention(error: &LockError) -> bool {
    matches!(error, LockError::Backend(error) if error.ends_a_wait() && error.is_retryable() && !error.is_overload())
}
