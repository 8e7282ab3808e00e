//! [`Settings`]: what the user has chosen for the shards of one key.

use std::{fmt, sync::Arc, time::Duration};

use tokio::sync::watch;

use super::shard::Shard;
use crate::{error::LockError, key::name::Key, locks::keyed::KeyLock};

#[derive(Clone)]
pub(super) struct Settings {
    /// Has the options, and the key that the names of all locks begin with.
    pub(super) lock: KeyLock,
    pub(super) count: u32,
    pub(super) grace: Duration,
    pub(super) status: Arc<watch::Sender<Vec<Shard>>>,
}

impl Settings {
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
}
