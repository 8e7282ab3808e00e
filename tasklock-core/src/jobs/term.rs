//! [`Term`]: the time in which a process leads, or owns a shard.

use std::{future::Future, ops::Deref, time::Duration};

use tokio::{select, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::locker::lease::Lease;

/// After a term, other candidates have this time to take over. Some of them poll once in 1.5 s.
pub(super) const BETWEEN_TERMS: Duration = Duration::from_secs(2);

/// The time in which a process leads, or owns a shard. It has the methods of [`Lease`], such as
/// [`fencing_token`](Lease::fencing_token). Cheap to clone.
#[derive(Clone, Debug)]
pub struct Term {
    lease: Lease,
    pub(super) end: CancellationToken,
}

impl Term {
    pub(super) fn new(lease: Lease) -> Self {
        Term { end: lease.cancellation_token().child_token(), lease }
    }

    /// Returns a token that is cancelled when the work must end: after a loss of the lock, after
    /// [`step_down`](crate::locks::Leader::step_down), when a shard moves to another process, or when the process stops.
    #[must_use]
    pub fn cancellation_token(&self) -> CancellationToken {
        self.end.clone()
    }

    /// Runs `work` until it ends, or until `grace` after the end of the term. Calls `lost` if the lock is lost.
    pub(super) async fn limit(
        &self,
        work: impl Future<Output = ()>,
        stop: &CancellationToken,
        grace: Duration,
        lost: impl FnOnce(),
    ) {
        let end = async {
            select! { () = stop.cancelled() => self.end.cancel(), () = self.end.cancelled() => {} }
            if !self.is_held() {
                lost();
                stop.cancelled().await; // until then, the option `on_lost` decides
            }
            sleep(grace).await;
        };
        select! { biased; () = work => {}, () = end => {} }
    }
}

impl Deref for Term {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}
