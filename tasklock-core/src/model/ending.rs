//! How a lease ends: [`ReleaseOutcome`] and [`LossReason`].

use std::{fmt, num::NonZeroU16, time::Duration};

/// The outcome of a release.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReleaseOutcome {
    /// The lock was held until the release.
    Released,
    /// The lock was lost before the release.
    AlreadyLost,
    /// The [minimum hold](crate::LockerBuilder::min_hold) is not over. The lock stays taken until then, and is released
    /// in the background.
    Deferred,
}

/// Why a holder lost its lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[repr(u8)]
pub enum LossReason {
    /// The lease expired: renewal is off, the process was paused, or all workers of the runtime were blocked for too
    /// long.
    Expired,
    /// An operator broke the lock, or the store lost it, for example in a restart without data.
    Revoked,
    /// The store did not answer a renewal before the deadline.
    Unreachable,
    /// The session with the store ended, and the store keeps a lock only for one session.
    SessionClosed,
    /// The locker was shut down, or its runtime ended.
    ShutDown,
    /// The lock was held for as long as the option `max_hold` allows.
    MaxHold,
}

impl LossReason {
    /// Whether this process has ended the hold itself, so that the store still has the lease.
    pub(crate) fn leaves_the_lease(self) -> bool {
        matches!(self, LossReason::MaxHold | LossReason::ShutDown)
    }
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LossReason::Expired => "the lease expired: renewal is off, or the process was paused",
            LossReason::Revoked => "an operator broke the lock, or the store lost it",
            LossReason::Unreachable => "the store could not be reached to renew it in time",
            LossReason::SessionClosed => "the session with the store ended",
            LossReason::ShutDown => "the locker was shut down",
            LossReason::MaxHold => "it was held for longer than its `max_hold`",
        })
    }
}

/// How long the runtime was blocked before a lease expired, in tenths of a second.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Stall(NonZeroU16);

impl Stall {
    pub(crate) fn of(length: Duration) -> Self {
        let tenths = u16::try_from(length.as_millis() / 100).unwrap_or(u16::MAX);
        Stall(NonZeroU16::new(tenths).unwrap_or(NonZeroU16::MIN))
    }
}

/// Why a lease was not renewed in time.
#[derive(Clone, Debug)]
pub(crate) enum LossCause {
    Stall(Stall),
    /// The error of the last renewal, without control characters.
    Renewal(String),
}

impl fmt::Display for LossCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LossCause::Stall(Stall(tenths)) => write!(
                f,
                "the lease expired while the tokio runtime was blocked for {:.1} s or more: move work that blocks its thread into \
                 `tokio::task::spawn_blocking`",
                f32::from(tenths.get()) / 10.0
            ),
            LossCause::Renewal(error) => write!(f, "the lease was not renewed in time: {error}"),
        }
    }
}

/// Describes why a lease was lost, for errors and the log.
pub(crate) fn explain(reason: LossReason, cause: Option<impl fmt::Display>) -> String {
    cause.map_or_else(|| reason.to_string(), |cause| cause.to_string())
}
