//! [`Term`]: the time in which a process leads, or owns a shard.

use std::{
    future::{Future, pending, poll_fn},
    ops::Deref,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};

use tokio::{select, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    jobs::events::warn_of, kinds::keyed::KeyLock, locker::lease::Lease, report::reporter::Mistake,
    runtime::cutting::Cuttable,
};

/// The pause after a term, in which other candidates can take over. Some candidates poll only every 1.5 s.
pub(crate) const BETWEEN_TERMS: Duration = Duration::from_secs(2);

/// The time in which a process leads, or owns a shard. It has the methods of [`Lease`], such as
/// [`fencing_token`](Lease::fencing_token). Cheap to clone.
#[derive(Clone, Debug)]
pub struct Term {
    lease: Lease,
    pub(crate) end: CancellationToken,
}

impl Term {
    pub(crate) fn new(lease: Lease) -> Self {
        Term { end: lease.cancellation_token(), lease }
    }

    /// Returns a token that is cancelled when the work must end: after a loss of the lock, after
    /// [`step_down`](crate::locks::Leader::step_down), when a shard moves to another process, when the process stops,
    /// or one grace period before `max_hold`.
    #[must_use]
    pub fn cancellation_token(&self) -> CancellationToken {
        self.end.clone()
    }

    /// Runs `work` until it ends, or until `grace` after the end of the term. Calls `lost` if the lock is lost.
    pub(crate) async fn limit(
        &self,
        work: impl Future<Output = ()>,
        stop: &CancellationToken,
        grace: Duration,
        lost: impl FnOnce(),
    ) {
        let end = async {
            select! {
                () = stop.cancelled() => self.end.cancel(),
                () = self.end.cancelled() => {}
                () = self.nears_max_hold(grace) => {
                    self.end.cancel();
                    // The loss of the lock ends this grace period.
                    stop.run_until_cancelled(self.ended()).await;
                }
            }
            if !self.is_held() {
                lost();
                stop.cancelled().await; // until then, the option `on_lost` decides
            }
            sleep(grace).await;
        };
        select! { biased; () = Cuttable::new(Box::pin(work)) => return, () = end => {} }
        // Wait here, and do not defer the release: the process may exit next, and a successor must find the lock free.
        self.wait_out_delay().await;
    }

    /// Completes when only the grace period is left of `max_hold`. The work keeps at least half of that time.
    async fn nears_max_hold(&self, grace: Duration) {
        match self.lease.0.max_hold().filter(|_| !grace.is_zero()) {
            Some(max_hold) => {
                let working_time = max_hold - grace.min(max_hold / 2);
                sleep(working_time.saturating_sub(self.held())).await;
            }
            None => pending().await,
        }
    }
}

/// Counts the terms in a row whose work has succeeded at its first poll. Such work has probably only spawned a task.
#[derive(Clone, Default)]
pub(crate) struct InstantEnds(Arc<AtomicU32>);

impl InstantEnds {
    const SUSPICIOUS: u32 = 3;

    /// Runs the work of one term, and warns if it keeps finishing at its first poll.
    ///
    /// `T` is a separate parameter because, with `F::Output`, a leader whose work is a combinator could not be spawned.
    pub(crate) async fn watch<T, F: Future<Output = T>>(
        &self,
        lock: &KeyLock,
        mut work: Pin<Box<F>>,
        is_success: impl Fn(&T) -> bool,
    ) -> T {
        let before = self.0.swap(0, Relaxed);
        if let Poll::Ready(output) = poll_fn(|cx| Poll::Ready(work.as_mut().poll(cx))).await {
            let count = if is_success(&output) { before.saturating_add(1) } else { 0 };
            self.0.store(count, Relaxed);
            if count == Self::SUSPICIOUS {
                warn_of(lock, Mistake::WorkEndsAtOnce);
            }
            return output;
        }
        work.await
    }
}

/// Clears the `max_hold` that a new lock has from its locker. That limit is meant for ordinary bodies, and would end the
/// healthy work of a leader or shard.
pub(crate) fn without_max_hold(lock: KeyLock) -> KeyLock {
    lock.set(|options| options.max_hold = None)
}

impl Deref for Term {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}
