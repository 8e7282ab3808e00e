//! [`AnyKey`]: a lock on one key from a list.

use std::{future::Future, pin::pin, sync::Arc};

use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};

use super::target::{Parts, Target};
use crate::{
    error::lock_error::LockError,
    locker::{
        acquire::acquire,
        guard::Guard,
        lease::Lease,
        locker::Locker,
        synchronized::{synchronized, unless_held},
    },
    model::{
        holder::Holder,
        key::name::{IntoKey, Key},
        lease_id::LeaseId,
    },
    policy::{
        options::{Options, setters},
        part::Part,
    },
    runtime::clock::Mono,
};

/// The most keys that one call tries concurrently.
const MAX_CONCURRENT_TRIES: usize = 64;

/// A lock on any one of several keys, whichever is free. Made by [`Locker::any`]. Workers can use it to take a job that
/// no other worker has.
///
/// [`key`](Lease::key) says which key was locked. If no key is free, the call waits for all of them at once, takes the
/// first one granted, and leaves the other queues.
///
/// The list has up to 100,000 keys. Each call starts at a random key. So workers with one list do not all compete for
/// its first key. After four held keys, a call that may wait tries several at once, and releases those that it does not
/// need. SQL stores take one statement for each key, so give a long list a longer wait there.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # use tasklock::{Locker, MemoryLock};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = Locker::new(MemoryLock::new())?;
/// let jobs = lock.any(["job=1", "job=2"]);
/// let (one, two) = (jobs.acquire().await?, jobs.acquire().await?);
/// assert_ne!(one.key().name(), two.key().name());
/// assert!(jobs.acquire_if_free().await?.is_none());
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is locked until you call one of its methods"]
pub struct AnyKey {
    target: Target<Vec<Key>>,
}

impl Locker {
    /// Creates a lock on any one of several keys, whichever is free.
    pub fn any<K: IntoKey>(&self, keys: impl IntoIterator<Item = K>) -> AnyKey {
        AnyKey::new(self, keys)
    }
}

impl AnyKey {
    pub(crate) fn new<K: IntoKey>(locker: &Locker, keys: impl IntoIterator<Item = K>) -> Self {
        AnyKey { target: Target::new(Ok(locker.clone()), |locker| locker.keys_of_lock(keys)) }
    }

    setters!();

    /// Acquires one of the keys. Waits until one is free, for as long as the option [`wait`](AnyKey::wait) allows.
    ///
    /// # Errors
    ///
    /// As [`Locker::acquire`]. [`LockError::Timeout`] names one of the keys and its holder.
    /// [`LockError::WouldDeadlock`] means that the running body holds all the keys.
    ///
    /// # Cancel safety
    ///
    /// As [`Locker::acquire`]: no key stays locked, and no waiter remains in a queue.
    pub async fn acquire(&self) -> Result<Guard, LockError> {
        let parts = self.target.get()?;
        parts.options.check()?;
        let call = pin!(parts.try_and_wait());
        parts.locker.driver().acquisition(&parts.of).run(call).await
    }

    /// Like [`acquire`](Self::acquire), without waiting. To get `None` instead of an error, use
    /// [`acquire_if_free`](Self::acquire_if_free).
    ///
    /// # Errors
    ///
    /// [`LockError::Held`] if the lock is not free. Otherwise as [`acquire`](Self::acquire), without the timeout.
    ///
    /// # Cancel safety
    ///
    /// As [`acquire`](Self::acquire).
    pub async fn try_acquire(&self) -> Result<Guard, LockError> {
        self.trying().acquire().await
    }

    /// Acquires one of the keys, without waiting. Returns `None` if all of them are held.
    ///
    /// **`Ok(None)` holds nothing**, so match on `Some` before you do the work.
    ///
    /// # Errors
    ///
    /// As [`acquire`](AnyKey::acquire), except [`LockError::Timeout`].
    ///
    /// # Cancel safety
    ///
    /// As [`acquire`](AnyKey::acquire).
    pub async fn acquire_if_free(&self) -> Result<Option<Guard>, LockError> {
        unless_held(self.try_acquire().await)
    }

    synchronized!(Lease);

    pub(crate) fn locker(&self) -> Result<&Locker, LockError> {
        self.target.locker()
    }

    pub(crate) fn options(&self) -> Result<&Arc<Options>, LockError> {
        self.target.options()
    }

    pub(crate) fn set(self, set: impl Fn(&mut Options)) -> Self {
        AnyKey { target: self.target.set(set) }
    }
}

impl Parts<Vec<Key>> {
    /// Tries each key, and then waits for all keys at once. One time limit covers both phases.
    async fn try_and_wait(&self) -> Result<Guard, LockError> {
        let started = self.locker.driver().now();
        let mut held = None;
        let mut outcome = self.try_each(Part { tries: true, ..Part::default() }, started, &mut held).await;
        if matches!(outcome, Err(LockError::Held { .. })) && self.options.is_try() && self.options.take_over {
            // Try again without `Part::tries`, which disables the takeover from a holder that seems dead.
            outcome = self.try_each(Part::default(), started, &mut held).await;
        }
        if matches!(outcome, Err(LockError::Held { .. })) && !self.options.is_try() {
            let part = Part { can_end_without_key: self.of.len() > 1, ..Part::default() };
            let mut waits: FuturesUnordered<_> =
                self.rotated_keys().map(|key| acquire(&self.locker, key, &self.options, part, Some(started))).collect();
            while let Some(ended) = waits.next().await {
                outcome = ended;
                // If the caller itself holds this key, another key may still become free.
                if !matches!(outcome, Err(LockError::WouldDeadlock { .. })) {
                    break;
                }
            }
        }
        match (outcome, held) {
            // The wait timed out before the store reported a holder, so name the holder that the earlier tries found.
            (Err(LockError::Timeout { waited, holder: None, .. }), Some((key, holder))) => {
                Err(LockError::Timeout { key, waited, holder })
            }
            (outcome, _) => outcome,
        }
    }

    /// Tries the keys while they are held. Returns the first guard, or the last error. `held` receives the last known
    /// holder.
    ///
    /// A call that may wait tries ever more keys at once, or a long list would use up its wait. A try goes one by one, so
    /// that it never takes a second key from another try.
    async fn try_each(
        &self,
        mut part: Part,
        started: Mono,
        held: &mut Option<(Key, Option<Arc<Holder>>)>,
    ) -> Result<Guard, LockError> {
        let mut outcome = Err(LockError::ShutDown);
        let most_at_once = if self.options.is_try() { 1 } else { MAX_CONCURRENT_TRIES };
        let mut keys = self.rotated_keys();
        let mut tried = 0;
        while tried < self.of.len() {
            let next = keys.by_ref().take((tried / 2).clamp(1, most_at_once));
            let mut tries: FuturesUnordered<_> =
                next.map(|key| acquire(&self.locker, key, &self.options, part, Some(started))).collect();
            let mut won = Vec::new();
            let mut failure = None;
            while let Some(ended) = tries.next().await {
                match ended {
                    Ok(mut guard) => {
                        // A key whose work never begins has no minimum hold, even if this call is dropped.
                        guard.set_used(false);
                        won.push(guard);
                    }
                    Err(LockError::Held { key, holder }) => {
                        *held = Some((key.clone(), holder.clone()));
                        outcome = Err(LockError::Held { key, holder });
                    }
                    Err(error) => failure = Some(error),
                }
                tried += 1;
            }
            if let Some(mut guard) = won.pop() {
                // A release in the background would be lost if the process exits after the call.
                join_all(won.into_iter().map(Guard::release)).await;
                guard.set_used(true);
                return Ok(guard);
            }
            failure.map_or(Ok(()), Err)?;
            // The call has been admitted once, so its further keys do not queue behind new acquisitions.
            part.is_begun = true;
        }
        outcome
    }

    /// Returns all keys, from a random start.
    fn rotated_keys(&self) -> impl Iterator<Item = &Key> {
        let start = LeaseId::counted().index_below(self.of.len());
        let (before, from) = self.of.split_at(start);
        from.iter().chain(before)
    }
}
