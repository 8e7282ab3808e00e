//! [`Settings`]: what the user has chosen for the shards of one key.

use std::{fmt, sync::Arc, time::Duration};

use tokio::sync::watch;

use super::shard::Shard;
use crate::{
    error::lock_error::{InvalidOption, LockError, missing},
    jobs::events::log,
    kinds::keyed::KeyLock,
    model::{holder::LockState, key::name::Key},
    policy::options::DEFAULT_TTL,
    report::observer::Observed,
};

/// The maximum shard count. It is limited because an instance below its share inspects every shard in each round.
pub(super) const MAX_SHARD_COUNT: u32 = 256;
/// A round takes a sixth of the ttl, within these limits.
const SHORTEST_ROUND: Duration = Duration::from_millis(250);
const LONGEST_ROUND: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Settings {
    /// The template for all locks: it supplies their options, and its key is the prefix of their keys.
    pub(super) lock: KeyLock,
    pub(super) count: u32,
    pub(super) max_shards: Option<usize>,
    pub(super) grace: Duration,
    pub(super) status: Arc<watch::Sender<Vec<Shard>>>,
}

pub(super) fn round_of(ttl: Duration) -> Duration {
    (ttl / 6).clamp(SHORTEST_ROUND, LONGEST_ROUND)
}

impl Settings {
    /// Creates the settings. If `count` is invalid, or the store lacks read-write locks, every later use returns that
    /// error.
    pub(super) fn checked(mut lock: KeyLock, count: u32) -> Self {
        if !(1..=MAX_SHARD_COUNT).contains(&count) {
            lock = lock.failing(InvalidOption::new("count", count, format!("must be between 1 and {MAX_SHARD_COUNT}")));
        } else if let Some(locker) = lock.locker().ok().filter(|locker| !locker.capabilities().shared) {
            let unsupported = locker.driver().unsupported(missing::SHARDS);
            lock = lock.failing(unsupported);
        }
        Settings { lock, count, max_shards: None, grace: Duration::ZERO, status: Arc::default() }
    }

    /// Returns the lock `key:part`, with the options of the shards.
    pub(super) fn part(&self, part: impl fmt::Display) -> Result<KeyLock, LockError> {
        let (key, options) = self.lock.wanted()?;
        let lock = self.lock.locker()?.key(format!("{}:{part}", key.name()));
        let lock = lock.set(|own| own.clone_from(options));
        lock.locker()?;
        Ok(lock)
    }

    pub(super) fn key(&self) -> Result<&Key, LockError> {
        Ok(self.lock.wanted()?.0)
    }

    /// Returns the ttl of this instance's entry in the list. An entry expires even if the locks of the shards do not.
    pub(super) fn ttl(&self) -> Result<Duration, LockError> {
        Ok(self.lock.wanted()?.1.ttl.duration().unwrap_or(DEFAULT_TTL))
    }

    /// Returns the states of the locks `key:part`, in the order of `parts`.
    pub(super) async fn inspect(
        &self,
        parts: impl IntoIterator<Item = impl fmt::Display>,
    ) -> Result<Vec<LockState>, LockError> {
        let name = self.key()?.name();
        let keys: Vec<_> = parts.into_iter().map(|part| format!("{name}:{part}")).collect();
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let states = self.lock.locker()?.inspect_all(keys).await?;
        Ok(states.into_iter().map(|(_, state)| state).collect())
    }

    pub(super) fn warn(&self, text: String) {
        log(&self.lock, text, tracing::Level::WARN);
    }

    /// Builds an event from the key, and reports it to the observers.
    pub(super) fn observe<'a>(&'a self, event: impl FnOnce(&'a Key) -> Observed<'a>) {
        if let (Ok(locker), Ok(key)) = (self.lock.locker(), self.key()) {
            locker.driver().reporter().audience.observe(&event(key));
        }
    }
}
