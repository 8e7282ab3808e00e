//! [`Limits`]: when a command must end.

use std::time::Duration;

use tasklock::{
    Lease, LossReason, Ttl,
    backend::{Clock, Mono},
};
use tokio::time::sleep;

use super::{family::LOOK, order::Times};
use crate::{
    args::{Guarded, OnLost},
    exit::{Failure, USAGE},
};

/// The ttl of a lock, unless the command line or the address has another one.
const TTL: Duration = Duration::from_secs(30);
/// The command must have ended before the store grants the lock again.
const MARGIN: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) ttl: Ttl,
    pub(super) on_lost: OnLost,
    pub(super) grace: Duration,
    pub(super) max_hold: Option<Duration>,
    margin: Duration,
}

impl Limits {
    pub(crate) fn of(guarded: &Guarded) -> Result<Self, Failure> {
        let (ttl, on_lost) = (guarded.ttl.unwrap_or(Ttl::For(TTL)), guarded.on_lost);
        let usual = ttl.duration().unwrap_or(TTL).min(TTL);
        let grace = guarded.grace.unwrap_or(usual / 3);
        if let Some(ttl) = ttl.duration().filter(|ttl| on_lost == OnLost::Term && grace > *ttl / 2) {
            let problem =
                format!("--grace {grace:?} is more than half of the ttl of {ttl:?}, which leaves no time for renewals");
            return Err(Failure::new(USAGE, problem));
        }
        Ok(Limits { ttl, on_lost, grace, max_hold: guarded.max_hold, margin: MARGIN.min(usual / 4) })
    }

    /// Waits until a lease that was nearly lost is renewed or lost. Returns whether it was renewed.
    pub(crate) async fn recovers(&self, lease: &Lease) -> bool {
        while lease.is_held() && !self.has_time(lease) {
            sleep(LOOK).await;
        }
        lease.is_held()
    }

    pub(super) fn has_time(&self, lease: &Lease) -> bool {
        lease.remaining() > if self.on_lost == OnLost::Term { self.grace.max(self.margin) } else { self.margin }
    }

    /// The times that count if the lease is not renewed.
    pub(super) fn of_lease(&self, lease: &Lease, clock: Clock) -> Times {
        // With the clock first, a pause of this process makes the times earlier, never later.
        let deadline = clock.now().after(lease.remaining());
        let kill = deadline.before(self.margin);
        match self.on_lost {
            OnLost::Term => Times { term: deadline.before(self.grace), kill },
            OnLost::Kill => Times { kill, ..Times::NEVER },
            OnLost::Keep => Times::NEVER,
        }
    }

    pub(super) fn after_loss(&self, reason: Option<LossReason>, now: Mono) -> Times {
        match (self.on_lost, reason) {
            // The next command may have begun. Even so, every program should end cleanly.
            (OnLost::Term, Some(LossReason::Revoked)) => self.with_grace(now),
            _ => Times { kill: now, ..Times::NEVER },
        }
    }

    pub(super) fn with_grace(&self, now: Mono) -> Times {
        Times { term: now, kill: now.after(self.grace) }
    }
}
