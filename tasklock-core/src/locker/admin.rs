//! Inspecting and breaking locks.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;

use super::locker::Locker;
use crate::{
    backend::erased::gone,
    driver::driver::Driver,
    error::lock_error::{LockError, missing},
    model::{
        holder::{Holder, LockState},
        key::name::{IntoKey, Key},
        lease_id::LeaseId,
        token::FencingToken,
    },
    report::reporter::Report,
};

/// The number of keys that are inspected at a time.
const AT_ONCE: usize = 64;

/// Whether it is worth waiting for a lock: see [`Locker::availability`]. A holder that renews its lease may keep the
/// lock longer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Availability {
    /// The lock is free.
    Free,
    /// The lock is held. Without a renewal, its lease expires within the given time.
    ExpiresInTime(Arc<Holder>),
    /// The lock is held. Even without a renewal, its lease lasts longer than the given time.
    ExpiresLater(Arc<Holder>),
    /// The lock is held. Its lease does not expire, or the store does not know when.
    NoKnownExpiry(Arc<Holder>),
}

impl LockState {
    /// Returns whether it is worth waiting for up to `patience`. If several holders share the lock, the last lease to
    /// expire counts.
    #[must_use]
    pub fn availability(&self, patience: Duration) -> Availability {
        let left = |holder: &&Arc<Holder>| holder.remaining.unwrap_or(Duration::MAX);
        match self.holders().max_by_key(left).cloned() {
            None => Availability::Free,
            Some(holder) => match holder.remaining {
                None => Availability::NoKnownExpiry(holder),
                Some(left) if left > patience => Availability::ExpiresLater(holder),
                Some(_) => Availability::ExpiresInTime(holder),
            },
        }
    }
}

impl Locker {
    /// Returns the holder of `key` and the number of waiters, if the store knows them.
    ///
    /// Another process may pass the lock between its own tasks: see [`Fairness::Bounded`](crate::Fairness::Bounded).
    /// All these tasks appear as one holder, with the time and the token of the first task. Tasks that wait in that
    /// process are not counted.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`] if the store fails, or does not answer within 10 s. [`LockError::InvalidKey`] if the key
    /// is invalid. [`LockError::ShutDown`] after a shutdown.
    ///
    /// # Cancel safety
    ///
    /// This future can be dropped at any time.
    #[doc(alias = "is_locked")]
    pub async fn inspect(&self, key: impl IntoKey) -> Result<LockState, LockError> {
        let key = key.into_key_in(self.prefix())?;
        self.look(&key).await
    }

    /// Returns the state of each of these keys, in their order. The states may be from different moments.
    ///
    /// # Errors
    ///
    /// As [`inspect`](Locker::inspect), if one key fails. [`LockError::InvalidOption`] if there is no key.
    ///
    /// # Cancel safety
    ///
    /// This future can be dropped at any time.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use tasklock::{Locker, MemoryLock};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
    /// # let lock = Locker::builder(MemoryLock::new()).owner_name("worker-3").build()?;
    /// let _guard = lock.acquire("job=1").await?;
    /// for (key, state) in lock.inspect_all(["job=1", "job=2"]).await? {
    ///     println!("{key}: {}", state.holder.map_or("free".to_owned(), |holder| holder.to_string()));
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn inspect_all<K: IntoKey>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<(Key, LockState)>, LockError> {
        let keys = self.keys(keys)?;
        let mut states = Vec::with_capacity(keys.len());
        for some in keys.chunks(AT_ONCE) {
            for (key, state) in some.iter().zip(join_all(some.iter().map(|key| self.look(key))).await) {
                states.push((key.clone(), state?));
            }
        }
        Ok(states)
    }

    /// Returns whether it is worth waiting for the lock of `key` for up to `patience`.
    ///
    /// # Errors
    ///
    /// As [`inspect`](Locker::inspect).
    ///
    /// # Cancel safety
    ///
    /// This future can be dropped at any time.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use std::time::Duration;
    /// # use tasklock::{Locker, MemoryLock, inspect::Availability};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
    /// # let lock = Locker::new(MemoryLock::new())?;
    /// assert_eq!(lock.availability("job=7", Duration::ZERO).await?, Availability::Free);
    /// let _guard = lock.acquire("job=7").await?; // for 30 s, unless renewed
    /// assert!(matches!(lock.availability("job=7", Duration::from_secs(5)).await?, Availability::ExpiresLater(_)));
    /// assert!(matches!(lock.availability("job=7", Duration::from_mins(1)).await?, Availability::ExpiresInTime(_)));
    /// # Ok(()) }
    /// ```
    pub async fn availability(&self, key: impl IntoKey, patience: Duration) -> Result<Availability, LockError> {
        Ok(self.inspect(key).await?.availability(patience))
    }

    /// Breaks the lock of `key`: ends its lease, and grants the lock to the next waiter. Returns whether the lock was
    /// held. If several holders share the lock, all of them lose it.
    ///
    /// **The former holder may run concurrently with the next holder** until it notices the loss:
    ///
    /// - at once, if the store notifies it
    /// - otherwise at its next renewal, or at its release if renewal is off
    ///
    /// tasklock then cancels its body, with the reason [`LossReason::Revoked`](crate::LossReason::Revoked). Until then,
    /// only a database that checks fencing tokens can reject its writes.
    ///
    /// # Errors
    ///
    /// As [`inspect`](Locker::inspect). [`LockError::Unsupported`] if the backend cannot break locks.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the lock may be broken or not.
    pub async fn break_lock(&self, key: impl IntoKey) -> Result<bool, LockError> {
        let key = key.into_key_in(self.prefix())?;
        let driver = self.driver();
        let broken = end_leases(driver, &key, None).await?;
        report_if_broken(driver, &key, broken);
        Ok(broken)
    }

    /// Breaks the lock of `key` if its holder has neither acquired nor renewed it within `silent_for`. Returns whether
    /// a lock was broken. If several holders share the lock, only the stale holders lose it.
    ///
    /// A holder with renewal turned off becomes stale even while it works, so choose a longer time than such holders
    /// need. A holder that renews during this call may still lose its lock.
    ///
    /// # Errors
    ///
    /// As [`break_lock`](Locker::break_lock). [`LockError::Unsupported`] also if the store does not record renewals
    /// ([`Capabilities::signs_of_life`](crate::backend::Capabilities::signs_of_life)).
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the lock may be broken or not.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use std::time::Duration;
    /// # use tasklock::{Locker, MemoryLock};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
    /// # let lock = Locker::new(MemoryLock::new())?;
    /// let _guard = lock.acquire("job=7").await?;
    /// assert!(!lock.break_if_stale("job=7", Duration::from_mins(1)).await?);
    /// # Ok(()) }
    /// ```
    pub async fn break_if_stale(&self, key: impl IntoKey, silent_for: Duration) -> Result<bool, LockError> {
        let key = key.into_key_in(self.prefix())?;
        let driver = self.driver();
        can_revoke(driver)?;
        let unsupported_error = || driver.unsupported(missing::SIGNS_OF_LIFE);
        if !driver.backend().capabilities().signs_of_life {
            return Err(unsupported_error());
        }
        let state = self.look(&key).await?;
        let mut any = false;
        for holder in state.holders() {
            let (Some(lease_id), Some(silent)) = (holder.lease_id, holder.silent) else {
                return Err(unsupported_error());
            };
            if silent >= silent_for {
                let ended = end_leases(driver, &key, Some(lease_id)).await;
                any |= ended.map_err(|error| if any { error.in_doubt("some leases were broken") } else { error })?;
            }
        }
        report_if_broken(driver, &key, any);
        Ok(any)
    }

    /// Revokes the lease that has `token` in `seen`, even if a hand-off has passed it to another task. Returns whether
    /// it still existed.
    pub(crate) async fn break_if_token(
        &self,
        key: &str,
        seen: &LockState,
        token: FencingToken,
    ) -> Result<bool, LockError> {
        let key = key.into_key_in(self.prefix())?;
        let driver = self.driver();
        can_revoke(driver)?;
        // Without an ID, the store would end whichever lease has the lock by then.
        if seen.holders().any(|holder| holder.token.is_some() && holder.lease_id.is_none()) {
            return Err(driver.unsupported(missing::BREAK_BY_TOKEN));
        }
        let holder = seen.holders().find(|holder| holder.token == Some(token));
        let Some(lease_id) = holder.and_then(|holder| holder.lease_id) else { return Ok(false) };
        let broken = end_leases(driver, &key, Some(lease_id)).await?;
        report_if_broken(driver, &key, broken);
        Ok(broken)
    }

    async fn look(&self, key: &Key) -> Result<LockState, LockError> {
        let driver = self.driver();
        let asked = key.clone();
        let state = driver.ask(|store| async move { store.inspect(&asked).await }).await?;
        Ok(driver.complete(key, state))
    }
}

fn can_revoke(driver: &Driver) -> Result<(), LockError> {
    driver.backend().extensions().revoke.map(drop).ok_or_else(|| driver.unsupported("breaking locks"))
}

async fn end_leases(driver: &Arc<Driver>, key: &Key, lease_id: Option<LeaseId>) -> Result<bool, LockError> {
    can_revoke(driver)?;
    let key = key.clone();
    driver.ask(|store| async move { store.extensions().revoke.ok_or_else(gone)?.revoke(&key, lease_id).await }).await
}

fn report_if_broken(driver: &Driver, key: &Key, broken: bool) {
    if broken {
        driver.report(key, Report::Broken);
    }
}
