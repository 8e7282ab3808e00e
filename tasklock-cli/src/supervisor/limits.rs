//! [`Limits`]: when a command must end.

use std::time::Duration;

use tasklock::{
    Lease, LossReason, Ttl,
    backend::{Clock, Mono},
};
use tokio::time::{sleep, timeout};

use super::protocol::{Recipients, Times};
use crate::args::{Guarded, OnLost};

/// The ttl of a lock, unless the command line or the address has another one.
const DEFAULT_TTL: Duration = Duration::from_secs(30);
/// How long before the deadline KILL is sent, so that the command has exited before the store grants the lock again.
const MARGIN: Duration = Duration::from_millis(200);
/// The interval for polling a state that is expected to change soon.
pub(super) const POLL: Duration = Duration::from_millis(20);
/// The shortest time between two starts under one lease, so that a command which kills its watcher does not spin.
const MIN_RESTART_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) ttl: Ttl,
    pub(super) on_lost: OnLost,
    /// The time from TERM to KILL while the lock is renewed.
    pub(super) grace: Duration,
    /// The time from TERM to KILL if the lock is lost. It is at most half of the ttl, because the renewals need the
    /// rest.
    grace_after_loss: Duration,
    pub(super) max_hold: Option<Duration>,
    pub(super) recipients: Recipients,
    margin: Duration,
}

impl Limits {
    pub(crate) fn of(guarded: &Guarded) -> Self {
        let ttl = guarded.ttl.unwrap_or(Ttl::For(DEFAULT_TTL));
        let usual = ttl.duration().unwrap_or(DEFAULT_TTL).min(DEFAULT_TTL);
        let grace = guarded.grace.unwrap_or(usual / 3);
        Limits {
            ttl,
            on_lost: guarded.on_lost,
            grace,
            grace_after_loss: ttl.duration().map_or(grace, |ttl| grace.min(ttl / 2)),
            max_hold: guarded.max_hold,
            recipients: if guarded.signal_command_only { Recipients::Command } else { Recipients::All },
            margin: MARGIN.min(usual / 4),
        }
    }

    /// The ttl with which a command outlasts this outage, if it has the default `--grace`. The outage may begin just
    /// before a renewal, when two thirds of the ttl are left, and the command is ended one grace period before the
    /// deadline.
    pub(crate) fn ttl_to_outlast(outage: Duration) -> Duration {
        let longest_grace = DEFAULT_TTL / 3;
        (outage + outage.min(longest_grace)) * 3 / 2
    }

    /// Waits until a lease that was nearly lost is renewed or lost. Returns whether it was renewed.
    pub(crate) async fn recovers(&self, lease: &Lease) -> bool {
        _ = timeout(MIN_RESTART_INTERVAL, lease.lost()).await;
        while lease.is_held() && !self.has_time(lease) {
            sleep(POLL).await;
        }
        lease.is_held()
    }

    pub(super) fn has_time(&self, lease: &Lease) -> bool {
        let grace = if self.on_lost == OnLost::Term { self.grace_after_loss } else { Duration::ZERO };
        lease.remaining() > grace.max(self.margin)
    }

    /// Returns when to send TERM and KILL if the lease is not renewed.
    pub(super) fn times_for_lease(&self, lease: &Lease, clock: Clock) -> Times {
        // Read the clock before the lease, so that a pause of this process makes the times earlier, never later.
        let deadline = clock.now().after(lease.remaining());
        let kill = deadline.before(self.margin);
        match self.on_lost {
            OnLost::Term => Times { term: deadline.before(self.grace_after_loss), kill },
            OnLost::Kill => Times { kill, ..Times::NEVER },
            OnLost::Keep => Times::NEVER,
        }
    }

    pub(super) fn after_loss(&self, reason: Option<LossReason>, now: Mono) -> Times {
        match (self.on_lost, reason) {
            // The next holder may already be running. Still send TERM first, so that the program can exit cleanly.
            (OnLost::Term, Some(LossReason::Revoked)) => Times { term: now, kill: now.after(self.grace_after_loss) },
            _ => Times { kill: now, ..Times::NEVER },
        }
    }

    pub(super) fn with_grace(&self, now: Mono) -> Times {
        Times { term: now, kill: now.after(self.grace) }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn the_ttl_for_an_outage_leaves_exactly_that_time() {
        for outage in [1, 6, 10, 15, 80].map(Duration::from_secs) {
            let ttl = Limits::ttl_to_outlast(outage);
            let mut cli = Cli::parse_from(["tasklock", "run", "job", "--ttl", &ttl.as_secs_f64().to_string(), "true"]);
            let limits = Limits::of(cli.task.guarded().unwrap().1);
            assert_eq!(ttl - ttl / 3 - limits.grace_after_loss, outage);
        }
    }
}
