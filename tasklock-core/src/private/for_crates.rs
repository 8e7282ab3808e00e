//! What the backends, the crate `tasklock` and the CLI need of the core, in addition to its public API.

use crate::{
    error::lock_error::LockError,
    locker::{builder::LockerBuilder, locker::Locker},
    model::key::name::Key,
};

pub use crate::{
    backend::offline::{Expected, Offline},
    error::lock_error::HIDDEN_ADDRESS,
    locker::builder::{apart_from_single_worker, start_offline},
    policy::{
        backoff::Backoff,
        options::{DEFAULT_QUARANTINE, LONGEST_QUARANTINE, LONGEST_WAIT},
    },
    report::warning::{SETUP, warn},
    runtime::{
        call_context::{CallContext, Priority, reply_within, when_overdue},
        clock::{ceil_micros, ceil_millis, rounded},
        escape::Escaped,
        mutex::lock,
        workers::let_others_run,
    },
};

#[cfg(feature = "testing")]
pub use crate::model::lease_id::seed_this_thread;

/// The internals of jobs, leader election and shards that the CLI uses.
pub mod jobs {
    pub use crate::jobs::{
        attempts::Failed,
        no_result::{JobWithoutResult, NoResult, TermWithoutResult},
        once::CallSettings,
        retry_rule::RetryRule,
        run::{CallEvent, Trigger, may_repeat},
        tick::{delay_of, period_from},
    };
    #[cfg(feature = "cron")]
    pub use crate::jobs::{
        cron::time_zone,
        ended_pause::{EndedPause, MAX_COUNTED_TICKS, SkippedTicks, end_pause},
        once::run_once,
        schedule::run_schedule,
    };
    pub use crate::{
        leaders::leader::run_leader,
        shards::{
            entry::Notice,
            overview::{Listed, Overview},
        },
    };
}

/// Creates a key from text that the store has returned. `text` includes the prefix.
#[must_use]
pub fn stored_key(text: &str) -> Key {
    Key::stored(text)
}

/// Returns a clone of `locker` whose holders have another name.
#[must_use]
pub fn with_owner(locker: &Locker, owner: crate::model::holder::Owner) -> Locker {
    locker.with_owner(owner)
}

/// Fails if the store cannot park a lock under this ticket. The CLI checks that before it waits for the lock.
pub fn check_ticket(locker: &Locker, ticket: &crate::tickets::ticket::Ticket) -> Result<(), LockError> {
    crate::tickets::calls::check_store(locker.driver(), ticket)
}

/// Parks the lock again, and retries for at least `patience` while the store fails. The CLI cannot rely on background
/// retries.
pub async fn park_with_patience(
    guard: crate::tickets::resumed::ResumedGuard,
    patience: std::time::Duration,
) -> Result<(), LockError> {
    guard.park_with_patience(patience).await
}

/// Implements `tasklock break --if-token`. `seen` is the result of `inspect` for this key.
pub async fn break_if_token(
    locker: &Locker,
    key: &str,
    seen: &crate::model::holder::LockState,
    token: crate::model::token::FencingToken,
) -> Result<bool, LockError> {
    locker.break_if_token(key, seen, token).await
}

/// Explains why a lease is lost, or is about to be: the CLI stops its child process before the deadline.
#[must_use]
pub fn why_not_kept(lease: &crate::locker::lease::Lease) -> String {
    match (lease.check(), lease.0.renewal_error()) {
        (Err(LockError::Lost { reason, cause, .. }), _) => crate::model::ending::explain(reason, cause),
        (_, Some(error)) => format!("the last renewal failed: {error}"),
        _ => "no renewal completed in time, because the store is slow or this process was paused".to_owned(),
    }
}

/// Turns on the logging of lock events, for the environment variable `IS_DEBUG`.
pub fn log_events(builder: LockerBuilder) -> LockerBuilder {
    builder.log_events()
}
