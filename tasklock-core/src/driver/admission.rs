//! [`Admission`]: limits the calls that a locker has under way at its store. Further calls wait in this process.
//!
//! Calls of each kind have a limit and a queue of their own, so that no kind waits behind another one:
//!
//! | calls | limit |
//! |---|---|
//! | [new](Priority::New): first attempts, and questions | `max_in_flight` |
//! | [begun](Priority::Begun): further attempts, further keys of `all`, the values of a body | `max_in_flight` |
//! | releases and withdrawals | twice `max_in_flight` |
//! | renewals and confirmations | none |
//!
//! The wait for a notification is no call under way. New calls also wait while releases do: a store that grants faster than it
//! releases would otherwise keep ever more locks that no task holds.

use std::{
    future::{Future, ready},
    pin::Pin,
    sync::{
        Arc,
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

use crate::{backend::BoxFuture, clock::nanos, connect::Priority, report::audience::QueueGauge};

const RELEASES_PER_ACQUISITION: usize = 2;
/// The longest wait of a new call for releases. Releases that hang must not stop all work.
const RELEASES_FIRST: Duration = Duration::from_secs(5);
/// A larger limit is none. A locker then spends no time on counting.
const LARGEST_LIMIT: usize = 1 << 24;

pub(super) struct Admission {
    pub(super) max_in_flight: usize,
    new: Option<Lane>,
    begun: Option<Lane>,
    releases: Option<Lane>,
    /// How long new calls have taken lately, in nanoseconds.
    usual_time: AtomicU64,
}

struct Lane {
    permits: Arc<Semaphore>,
    queued: Arc<AtomicUsize>,
}

/// The right to make one call, until it is dropped.
#[derive(Default)]
pub(crate) struct Admitted {
    _permit: Option<OwnedSemaphorePermit>,
}

/// A position in a queue. Dropping it leaves the queue.
pub(super) struct Queued {
    admitted: BoxFuture<'static, Admitted>,
    queued: Arc<AtomicUsize>,
    /// Set later, because metrics are foreign code, which must not run under the mutex of a stripe.
    pub(super) gauge: Option<QueueGauge>,
}

impl Admission {
    pub(super) fn new(max_in_flight: usize) -> Self {
        let lane = |times| {
            let permits = (max_in_flight <= LARGEST_LIMIT).then(|| Semaphore::new(max_in_flight * times))?;
            Some(Lane { permits: Arc::new(permits), queued: Arc::default() })
        };
        let (new, begun, releases) = (lane(1), lane(1), lane(RELEASES_PER_ACQUISITION));
        Admission { max_in_flight, new, begun, releases, usual_time: AtomicU64::new(0) }
    }

    /// Admits a call at once, or gives it a position in the queue.
    #[inline]
    pub(super) fn enter(&self, priority: Priority) -> Result<Admitted, Queued> {
        match (priority, &self.new, &self.begun) {
            (Priority::New, Some(lane), _) => match lane.enter() {
                Ok(admitted) if self.waiting_releases().is_some() => Err(lane.queue(Box::pin(ready(admitted)))),
                Err(queued) if lane.queued.load(Relaxed) == 1 => {
                    // The times of an earlier queue may be very old.
                    self.usual_time.store(0, Relaxed);
                    Err(queued)
                }
                entered => entered,
            },
            (Priority::Begun, _, Some(lane)) => lane.enter(),
            _ => Ok(Admitted::default()),
        }
    }

    /// Follows the wait of a queued call: a new one lets the waiting releases go first.
    pub(super) async fn after_releases(&self, priority: Priority) {
        if let Some(releases) = self.waiting_releases().filter(|_| priority == Priority::New) {
            let _ = timeout(RELEASES_FIRST, releases.permits.acquire()).await;
        }
    }

    fn waiting_releases(&self) -> Option<&Lane> {
        self.releases.as_ref().filter(|lane| lane.queued.load(Relaxed) > 0)
    }

    pub(super) async fn release(&self) -> Admitted {
        match self.releases.as_ref().map(Lane::enter) {
            Some(Err(queued)) => queued.await,
            Some(Ok(admitted)) => admitted,
            None => Admitted::default(),
        }
    }

    /// The number of acquisitions and questions that wait.
    pub(super) fn queued(&self) -> usize {
        self.new.iter().chain(&self.begun).map(|lane| lane.queued.load(Relaxed)).sum()
    }

    /// The store has answered a new call after this time.
    pub(super) fn note_time(&self, time: Duration) {
        let (usual, time) = (self.usual_time.load(Relaxed), nanos(time));
        self.usual_time.store(if usual == 0 { time } else { usual - usual / 8 + time / 8 }, Relaxed);
    }

    /// The time that a call must have left, so that admitting it is worthwhile. Half of its wait is always enough.
    ///
    /// In a long peak, the first call of the queue is always about to give up. The store would only grant locks that nobody uses.
    pub(super) fn time_needed(&self, priority: Priority) -> Duration {
        let others_wait = self.new.as_ref().is_some_and(|lane| lane.queued.load(Relaxed) > 0);
        let usual = if priority == Priority::New && others_wait { self.usual_time.load(Relaxed) } else { 0 };
        Duration::from_nanos(usual) * 3
    }
}

impl Lane {
    fn enter(&self) -> Result<Admitted, Queued> {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return Ok(Admitted { _permit: Some(permit) });
        }
        let permit = unconstrained(self.permits.clone().acquire_owned());
        let mut admitted = Box::pin(async move { Admitted { _permit: permit.await.ok() } });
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
}

impl Future for Queued {
    type Output = Admitted;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Admitted> {
        self.admitted.as_mut().poll(cx)
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        self.queued.fetch_sub(1, Relaxed);
    }
}
