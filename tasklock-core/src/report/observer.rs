//! [`Observer`], the callback for events.

use std::{
    slice,
    time::{Duration, SystemTime},
};

use super::outcome::{AcquireOutcome, JobOutcome};
use crate::{
    error::backend_error::BackendError,
    model::{
        ending::{LossReason, ReleaseOutcome},
        holder::Blocked,
        key::name::Key,
        token::FencingToken,
    },
};

/// Receives every event of a locker's locks, for example to count waits. Set it with
/// [`LockerBuilder::add_observer`](crate::LockerBuilder::add_observer). The feature `metrics` needs no observer.
///
/// You can add several observers. tasklock calls them while it acquires and releases locks, on any thread, so they must
/// not block. If an observer panics, tasklock logs an error and continues.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use tasklock::{Locker, MemoryLock, Observed, Observer};
///
/// struct SlowWaits;
///
/// impl Observer for SlowWaits {
///     fn observe(&self, event: &Observed<'_>) {
///         match event {
///             Observed::AcquireEnded { keys, waited, outcome, .. } if waited.as_secs() >= 1 => {
///                 eprintln!("{keys:?}: {outcome:?} after {waited:?}");
///             }
///             _ => {}
///         }
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// let lock = Locker::builder(MemoryLock::new()).add_observer(SlowWaits).build()?;
/// # drop(lock); Ok(()) }
/// ```
pub trait Observer: Send + Sync + 'static {
    /// Receives one event.
    fn observe(&self, event: &Observed<'_>);
}

/// An event that an [`Observer`] receives.
///
/// Every activity ends with exactly one final event, even if its future is dropped:
///
/// | activity | first event | events in between | final event |
/// |---|---|---|---|
/// | a call that acquires locks | `AcquireStarted` | `Waiting`, `TimedOut` | `AcquireEnded`, with the outcome |
/// | the lease of one key | `Acquired` | `Renewed` | `Released`, `NotReleased` or `Lost` |
/// | a call of a job | `JobStarted` | `JobOverdue`, and the events of its lock | `JobEnded`, with the outcome |
/// | a leader's term | `TermStarted` | the events of its lease | `TermEnded` |
/// | the ownership of a shard | `ShardStarted` | `ShardFailed`, and the events of its lease | `ShardEnded` |
///
/// The other events stand alone. One call can have several leases, as with `all`, or none of its own, as when an owner
/// re-enters its reentrant lock.
///
/// Events of different tasks, and the events of a call and of its lease, may arrive in any order.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Observed<'a> {
    /// An acquisition found the lock held, and waits.
    #[non_exhaustive]
    Waiting {
        /// The lock.
        key: &'a Key,
        /// The number of waiters before this one at the store, if known.
        position: Option<u32>,
    },
    /// A task has acquired the lock. If the lease is lost before `acquire` returns, `Lost` follows. The same call then
    /// continues, and may report `Acquired` again.
    #[non_exhaustive]
    Acquired {
        /// The lock.
        key: &'a Key,
        /// The time from the call to the grant.
        waited: Duration,
        /// The fencing token of the lease.
        token: FencingToken,
    },
    /// The wait for a key has ended with a timeout. `AcquireEnded` follows.
    #[non_exhaustive]
    TimedOut {
        /// The lock.
        key: &'a Key,
        /// The time from the call to the timeout.
        waited: Duration,
    },
    /// A renewal has succeeded or failed.
    #[non_exhaustive]
    Renewed {
        /// The lock.
        key: &'a Key,
        /// The error of a failed renewal.
        error: Option<&'a BackendError>,
    },
    /// A task has lost the lock.
    #[non_exhaustive]
    Lost {
        /// The lock.
        key: &'a Key,
        /// The time from the grant to the loss.
        held: Duration,
        /// The reason of the loss.
        reason: LossReason,
    },
    /// A task has released the lock.
    #[non_exhaustive]
    Released {
        /// The lock.
        key: &'a Key,
        /// The time from the grant to the release.
        held: Duration,
        /// Whether the task still had the lock.
        outcome: ReleaseOutcome,
    },
    /// A task is done with the lock, but the store has not confirmed the release. The lease is left to expire.
    #[non_exhaustive]
    NotReleased {
        /// The lock.
        key: &'a Key,
        /// The time from the grant until tasklock gave up the release.
        held: Duration,
        /// The last error of the store.
        error: &'a BackendError,
    },
    /// A task has started to acquire a lock of any kind, with or without waiting. A call with an invalid key or option
    /// has no events.
    #[non_exhaustive]
    AcquireStarted {
        /// The lock or the pool; several keys after `all` or `any`.
        keys: &'a [Key],
    },
    /// The call that reported `AcquireStarted` has returned, or was dropped.
    #[non_exhaustive]
    AcquireEnded {
        /// The keys of `AcquireStarted`.
        keys: &'a [Key],
        /// The duration of the call.
        waited: Duration,
        /// Whether the caller has the lock, or why not.
        outcome: AcquireOutcome,
    },
    /// A call to the store has failed. tasklock may retry it.
    #[non_exhaustive]
    StoreFailed {
        /// The lock, unless the operation is `other`.
        key: Option<&'a Key>,
        /// `acquisition`, `wait`, `confirmation`, `renewal`, `release`, or `other` for calls such as `inspect`.
        operation: &'static str,
        /// The error of the store.
        error: &'a BackendError,
    },
    /// A task has called a job for one tick. The job may be done already.
    #[non_exhaustive]
    JobStarted {
        /// The job.
        key: &'a Key,
    },
    /// The call that reported `JobStarted` has returned, or was dropped.
    #[non_exhaustive]
    JobEnded {
        /// The job.
        key: &'a Key,
        /// The duration of the call, with its wait for the lock.
        took: Duration,
        /// Whether this call ran the job, or why not.
        outcome: JobOutcome,
    },
    /// A tick is due, but the job for an earlier tick has not ended. A schedule reports this at most once a minute.
    #[non_exhaustive]
    JobOverdue {
        /// The job.
        key: &'a Key,
        /// The tick that cannot begin.
        tick: SystemTime,
    },
    /// This process has become a candidate in an election.
    #[non_exhaustive]
    CampaignStarted {
        /// The election.
        key: &'a Key,
    },
    /// This process leads.
    #[non_exhaustive]
    TermStarted {
        /// The election.
        key: &'a Key,
        /// The fencing token of the term.
        token: FencingToken,
    },
    /// This process no longer leads.
    #[non_exhaustive]
    TermEnded {
        /// The election.
        key: &'a Key,
        /// The duration of the term.
        led: Duration,
    },
    /// Bodies wait for each other's locks. A process reports each deadlock in which it takes part at most once.
    #[non_exhaustive]
    Deadlock {
        /// The lock that a task of this process waits for.
        key: &'a Key,
        /// The bodies that wait for each other, beginning with that of this task.
        cycle: &'a [Blocked],
    },
    /// This process has begun to take part in the shards of a key.
    #[non_exhaustive]
    ShardingStarted {
        /// The key of all shards.
        key: &'a Key,
    },
    /// This process owns a shard.
    #[non_exhaustive]
    ShardStarted {
        /// The key of all shards.
        key: &'a Key,
        /// The number of the shard.
        index: u32,
        /// The fencing token of the shard's lock.
        token: FencingToken,
    },
    /// This process no longer owns a shard.
    #[non_exhaustive]
    ShardEnded {
        /// The key of all shards.
        key: &'a Key,
        /// The number of the shard.
        index: u32,
        /// For how long this process has owned the shard.
        owned: Duration,
    },
    /// The work of a shard has returned an error. It begins again after a pause.
    #[non_exhaustive]
    ShardFailed {
        /// The key of all shards.
        key: &'a Key,
        /// The number of the shard.
        index: u32,
    },
    /// A detached body was dropped before it finished, because its runtime shut down.
    #[non_exhaustive]
    BodyDropped {
        /// The lock of the body, or the last one of several.
        key: &'a Key,
    },
}

impl<'a> Observed<'a> {
    pub(super) fn keys(&self) -> &'a [Key] {
        match *self {
            Observed::AcquireStarted { keys } | Observed::AcquireEnded { keys, .. } => keys,
            Observed::StoreFailed { key, .. } => key.map_or(&[], slice::from_ref),
            Observed::Waiting { key, .. }
            | Observed::Acquired { key, .. }
            | Observed::TimedOut { key, .. }
            | Observed::Renewed { key, .. }
            | Observed::Lost { key, .. }
            | Observed::Released { key, .. }
            | Observed::NotReleased { key, .. }
            | Observed::JobStarted { key }
            | Observed::JobEnded { key, .. }
            | Observed::JobOverdue { key, .. }
            | Observed::CampaignStarted { key }
            | Observed::TermStarted { key, .. }
            | Observed::TermEnded { key, .. }
            | Observed::ShardingStarted { key }
            | Observed::ShardStarted { key, .. }
            | Observed::ShardEnded { key, .. }
            | Observed::ShardFailed { key, .. }
            | Observed::BodyDropped { key }
            | Observed::Deadlock { key, .. } => slice::from_ref(key),
        }
    }
}
