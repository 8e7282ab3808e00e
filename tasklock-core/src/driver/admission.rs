//! [`Admission`]: limits the calls that a locker has in flight at its store. Further calls wait in this process, first
//! in, first out.
//!
//! Calls of each kind have a limit and a queue of their own, so that no kind waits behind another one:
//!
//! | calls | limit |
//! |---|---|
//! | [new](Priority::New): first attempts, and queries | `max_in_flight`; down to 64 while this process has a backlog |
//! | [begun](Priority::Begun): further attempts, further keys of `all`, the values of a body | `max_in_flight` |
//! | releases and withdrawals | twice `max_in_flight` |
//! | renewals, confirmations, and the wait for a notification | none |
//!
//! New calls also wait while releases are queued. Otherwise a store that grants faster than it releases would
//! accumulate locks that no task holds.
//!
//! A process has a *backlog* if its timers are late. Each call in flight then lengthens the runtime's queue, until
//! replies are read only after their callers have given up. So each new call that ends lowers the limit by one during a
//! backlog, and otherwise raises it by one, up to `max_in_flight`.
//!
//! [`Admission::wait`] is the only wait in a queue. A caller that gives up there gets an error for overload, unless
//! [`StoreHealth`] shows an outage.

use std::{
    future::{Future, ready},
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::coop::unconstrained,
    time::timeout,
};

use crate::{
    backend::BoxFuture,
    error::backend_error::BackendError,
    policy::time_limits::{BACKLOG, StoreHealth},
    report::audience::QueueGauge,
    runtime::{
        call_context::Priority,
        clock::{Clock, Mono, nanos, rounded},
        mutex::lock,
    },
};

/// How often a queued call checks whether the store still answers.
const OUTAGE_CHECK: Duration = Duration::from_secs(1);
const RELEASES_PER_ACQUISITION: usize = 2;
/// How long a new call yields to queued releases at most, so that hung releases cannot stop all work.
const MAX_YIELD_TO_RELEASES: Duration = Duration::from_secs(5);
/// A limit above this counts as unlimited, so the locker skips the counting.
const LARGEST_LIMIT: usize = 1 << 24;
/// A backlog never lowers the limit below this, because fewer calls would leave the store idle.
const LIMIT_IN_BACKLOG: usize = 64;

pub(super) struct Admission {
    max_in_flight: usize,
    clock: Clock,
    health: Mutex<StoreHealth>,
    /// `None` without a limit.
    quotas: Option<Quotas>,
    throttle: Arc<Throttle>,
    /// How long new calls have taken lately, in nanoseconds.
    average_latency: AtomicU64,
}

struct Quotas {
    new: Quota,
    begun: Quota,
    releases: Quota,
}

struct Quota {
    permits: Arc<Semaphore>,
    queued: Arc<AtomicUsize>,
    /// `Some` only in the quota for new calls.
    throttle: Option<Arc<Throttle>>,
}

/// Withholds permits while this process has a backlog.
struct Throttle {
    /// How late the last timer of the renewer was, in nanoseconds.
    lag: AtomicU64,
    /// Never more than `most_withheld`.
    withheld: AtomicUsize,
    most_withheld: usize,
}

/// A permit for one call to the store. Dropping it returns the permit.
#[derive(Default)]
pub(crate) struct Admitted {
    permit: Option<OwnedSemaphorePermit>,
    throttle: Option<Arc<Throttle>>,
}

/// The result of a successful wait for admission.
pub(super) struct EndOfWait {
    pub(super) admitted: Admitted,
    /// The call is worthwhile only if its caller has this time left.
    pub(super) needs: Duration,
    pub(super) outage_since: Option<Mono>,
}

/// A position in a queue. Dropping it leaves the queue.
pub(super) struct Queued {
    admitted: BoxFuture<'static, Admitted>,
    queued: Arc<AtomicUsize>,
    /// Counts this call in the metrics. Set later, because metrics are foreign code, which must not run under the mutex
    /// of a stripe.
    pub(super) gauge: Option<QueueGauge>,
}

impl Admission {
    pub(super) fn new(max_in_flight: usize, clock: Clock) -> Self {
        let most_withheld = max_in_flight.saturating_sub(LIMIT_IN_BACKLOG);
        let throttle = Arc::new(Throttle { lag: AtomicU64::new(0), withheld: AtomicUsize::new(0), most_withheld });
        let quotas = (max_in_flight <= LARGEST_LIMIT).then(|| Quotas {
            new: Quota::new(max_in_flight, Some(throttle.clone())),
            begun: Quota::new(max_in_flight, None),
            releases: Quota::new(max_in_flight * RELEASES_PER_ACQUISITION, None),
        });
        let health = Mutex::new(StoreHealth::new());
        Admission { max_in_flight, clock, health, quotas, throttle, average_latency: AtomicU64::new(0) }
    }

    /// Locks the record of the store's health. Do not lock another mutex while holding the returned guard.
    pub(super) fn health(&self) -> MutexGuard<'_, StoreHealth> {
        lock(&self.health)
    }

    /// Admits a call at once, or gives it a position in the queue.
    #[inline]
    pub(super) fn enter(&self, priority: Priority) -> Result<Admitted, Queued> {
        let Some(quotas) = &self.quotas else { return Ok(Admitted::default()) };
        match priority {
            Priority::Held => Ok(Admitted::default()),
            Priority::Begun => quotas.begun.enter(),
            Priority::Ending => quotas.releases.enter(),
            Priority::New => match quotas.new.enter() {
                // The call has its permit, but must still let the releases go first.
                Ok(admitted) if quotas.releases.queued() > 0 => Err(quotas.new.queue(Box::pin(ready(admitted)))),
                Err(queued) if quotas.new.queued() == 1 => {
                    // A new queue is forming. Reset the average latency, which may be very old.
                    self.average_latency.store(0, Relaxed);
                    Err(queued)
                }
                entered => entered,
            },
        }
    }

    /// Waits until a queued call is admitted. Once a second, `check` receives the time since which an outage has
    /// delayed the call, if any, and can end the wait by returning an error.
    pub(super) async fn wait<E>(
        &self,
        mut queued: Queued,
        priority: Priority,
        mut check: impl FnMut(Option<Mono>) -> Result<(), E>,
    ) -> Result<EndOfWait, E> {
        let entered = self.clock.now();
        let outage_since = || self.health().outage_since(self.clock.now()).map(|since| since.max(entered));
        let admitted = loop {
            match timeout(OUTAGE_CHECK, &mut queued).await {
                Ok(admitted) => break admitted,
                Err(_) => check(outage_since())?,
            }
        };
        // During an outage, the releases hang, too.
        if outage_since().is_none() {
            self.after_releases(priority).await;
        }
        drop(queued);
        Ok(EndOfWait { admitted, needs: self.time_needed(priority), outage_since: outage_since() })
    }

    /// Returns the error for a caller that has `waited` this long, mostly for its admission.
    pub(super) fn not_admitted(&self, waited: Duration) -> BackendError {
        let outage = self.health().outage_error(waited, self.clock.now());
        outage.unwrap_or_else(|| {
            let limit = self.max_in_flight - self.throttle.withheld.load(Relaxed);
            BackendError::overloaded(format!(
                "this process has too many calls at once: {} are waiting for the store, which is limited to {limit} at a time. Start \
                 fewer calls at once, allow a longer `wait` (`patience` for a try), or raise `max_in_flight` if the store has spare \
                 capacity",
                self.queued(),
            ))
        })
    }

    /// Returns the error for a caller that has `waited` this long, mostly because the timers of this process were late
    /// by `lag`.
    pub(super) fn too_late(&self, lag: Duration, waited: Duration) -> BackendError {
        let outage = self.health().outage_error(waited, self.clock.now());
        outage.unwrap_or_else(|| {
            BackendError::overloaded(format!(
                "this process was too busy to read the store's answer in time: its timers were {:?} late. Run less work at once, or \
                 allow a longer `wait`",
                rounded(lag)
            ))
        })
    }

    /// Waits until a release is admitted. There is no time limit, because a release has no caller that could give up.
    pub(super) async fn release(&self) -> Admitted {
        match self.enter(Priority::Ending) {
            Ok(admitted) => admitted,
            Err(queued) => queued.await,
        }
    }

    /// Lets the releases that wait now go before a new call.
    async fn after_releases(&self, priority: Priority) {
        let Some(Quotas { releases, .. }) = &self.quotas else { return };
        if priority == Priority::New && releases.queued() > 0 {
            _ = timeout(MAX_YIELD_TO_RELEASES, releases.permits.acquire()).await;
        }
    }

    /// Returns the number of queued acquisitions and queries.
    pub(super) fn queued(&self) -> usize {
        self.quotas.as_ref().map_or(0, |quotas| quotas.new.queued() + quotas.begun.queued())
    }

    /// Returns whether an admitted call may be in flight. Without a limit, calls are not counted.
    pub(super) fn may_have_calls(&self) -> bool {
        self.quotas.as_ref().is_none_or(|Quotas { new, begun, releases }| {
            let free: usize = [new, begun, releases].iter().map(|quota| quota.permits.available_permits()).sum();
            free + self.throttle.withheld.load(Relaxed) < self.max_in_flight * (2 + RELEASES_PER_ACQUISITION)
        })
    }

    /// Returns whether any call waits, including releases.
    pub(super) fn has_queue(&self) -> bool {
        self.queued() > 0 || self.quotas.as_ref().is_some_and(|quotas| quotas.releases.queued() > 0)
    }

    /// Records how late a timer of this process has fired.
    pub(super) fn note_lag(&self, lag: Duration) {
        self.throttle.lag.store(nanos(lag), Relaxed);
        self.health().lagged(lag, self.clock.now());
    }

    /// Adds the latency of a new call to the moving average.
    pub(super) fn note_time(&self, time: Duration) {
        let time = nanos(time);
        let average = match self.average_latency.load(Relaxed) {
            0 => time,
            usual => usual - usual / 8 + time / 8,
        };
        self.average_latency.store(average, Relaxed);
    }

    /// Returns the time that a call must have left, so that admitting it is worthwhile. Half of its wait is always
    /// enough.
    ///
    /// In a long traffic spike, the first queued call is always about to give up. Without this minimum, the store would
    /// only grant locks that nobody uses.
    fn time_needed(&self, priority: Priority) -> Duration {
        let others_wait = self.quotas.as_ref().is_some_and(|quotas| quotas.new.queued() > 0);
        let usual = if priority == Priority::New && others_wait { self.average_latency.load(Relaxed) } else { 0 };
        Duration::from_nanos(usual) * 3
    }
}

impl Quota {
    fn new(limit: usize, throttle: Option<Arc<Throttle>>) -> Self {
        Quota { permits: Arc::new(Semaphore::new(limit)), queued: Arc::default(), throttle }
    }

    fn enter(&self) -> Result<Admitted, Queued> {
        let throttle = self.throttle.clone();
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return Ok(Admitted { permit: Some(permit), throttle });
        }
        let permit = unconstrained(self.permits.clone().acquire_owned());
        let mut admitted = Box::pin(async move { Admitted { permit: permit.await.ok(), throttle } });
        // The first poll takes the position, so the order does not depend on when a task runs.
        if let Poll::Ready(admitted) = admitted.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return Ok(admitted);
        }
        Err(self.queue(admitted))
    }

    fn queue(&self, admitted: BoxFuture<'static, Admitted>) -> Queued {
        self.queued.fetch_add(1, Relaxed);
        Queued { admitted, queued: self.queued.clone(), gauge: None }
    }

    fn queued(&self) -> usize {
        self.queued.load(Relaxed)
    }
}

impl Throttle {
    fn lag(&self) -> Duration {
        Duration::from_nanos(self.lag.load(Relaxed))
    }

    /// Withholds the permit of a call that has ended, or returns it together with a withheld one.
    fn take_back(&self, permit: OwnedSemaphorePermit) {
        let one_more = |withheld: usize| (withheld < self.most_withheld).then_some(withheld + 1);
        let one_less = |withheld: usize| withheld.checked_sub(1);
        if self.lag() >= BACKLOG {
            if self.withheld.try_update(Relaxed, Relaxed, one_more).is_ok() {
                permit.forget();
            }
        } else if self.withheld.try_update(Relaxed, Relaxed, one_less).is_ok() {
            permit.semaphore().add_permits(1);
        }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        if let (Some(permit), Some(throttle)) = (self.permit.take(), &self.throttle) {
            throttle.take_back(permit);
        }
    }
}

impl Future for Queued {
    type Output = Admitted;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Admitted> {
        self.admitted.as_mut().poll(cx)
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        let before = self.queued.fetch_sub(1, Relaxed);
        debug_assert!(before > 0, "each position is counted once");
    }
}
