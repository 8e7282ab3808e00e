//! [`Shards`]: work that is spread over the living instances.
//!
//! Only the locks of the shards give safety. Everything else balances, and may be wrong for a while.
//!
//! | file | content |
//! |---|---|
//! | `shard`, `settings` | what the work receives, and what the user has chosen |
//! | `roster` | the list of instances, and the share that follows from it |
//! | `owned` | the shards of this instance, each with its task |
//! | `instance` | the rounds that acquire and release shards |

mod instance;
mod owned;
mod roster;
mod settings;
pub(crate) mod shard;

use std::{fmt, future::Future, pin::pin, sync::Arc, time::Duration};

use tokio::{select, sync::watch};
use tokio_util::sync::CancellationToken;

use self::{instance::Instance, settings::Settings, shard::Shard};
use crate::{
    error::{InvalidOption, LockError, missing},
    key::name::IntoKey,
    locker::locker::Locker,
    options::{Options, Wait, setters},
};

/// An instance below its share inspects every shard in each round.
const MOST_SHARDS: u32 = 256;

/// Work that is spread over all processes that use one key. Made by [`Locker::shards`]. Cheap to clone.
///
/// Shard 3 of `outbox` is the plain lock `outbox:3`, so it never has two owners. Each instance gets an equal share of the shards.
/// The shards of an instance that dies move after the [`ttl`](Shards::ttl), and a round of 5 s.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use tasklock::{Locker, MemoryLock};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// let lock = Locker::new(MemoryLock::new())?;
/// let outbox = lock.shards("outbox", 16);
/// # let mut owned = outbox.watch();
/// # let shutdown = async { _ = owned.wait_for(|owned| owned.len() == 16).await };
/// let work = outbox.until(shutdown).run(async |shard| {
///     println!("drains shard {} with token {}", shard.index(), shard.fencing_token());
///     shard.cancellation_token().cancelled().await; // your work
/// });
/// work.await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use = "nothing happens until `until(…).run(…)` is called"]
pub struct Shards(Settings);

/// [`Shards`] that know when to stop. Made by [`Shards::until`].
#[must_use = "nothing happens until `run` is called"]
pub struct Sharding<S> {
    shards: Shards,
    stop: S,
}

impl Locker {
    /// Spreads `count` shards over all processes that use this `key`: up to 256 shards, over up to 64 instances. The store needs
    /// [read-write locks](Locker::rw).
    ///
    /// **All instances must use the same `count`.** Another count maps data to other shards, so stop the old instances first.
    pub fn shards(&self, key: impl IntoKey, count: u32) -> Shards {
        let mut lock = self.key(key).warn_after(Duration::MAX);
        if !(1..=MOST_SHARDS).contains(&count) {
            lock = lock.failing(InvalidOption::new("count", count, format!("there are 1 to {MOST_SHARDS} shards")));
        } else if !self.capabilities().shared {
            lock = lock.failing(self.driver().unsupported(missing::SHARDS));
        }
        Shards(Settings { lock, count, grace: Duration::ZERO, status: Arc::default() })
    }
}

impl Shards {
    setters!();

    /// How long the work may continue when its shard moves, or when the process stops. By default, it is cancelled at once. The
    /// lock of the shard is released when the work has ended.
    ///
    /// [`Term::cancellation_token`](crate::locks::Term::cancellation_token) says when this time begins.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.0.grace = grace;
        self
    }

    /// Shows the shards that this process owns, in the order of their numbers.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Vec<Shard>> {
        self.0.status.subscribe()
    }

    /// Says when this process stops: for example, at the end of `tokio::signal::ctrl_c()`.
    ///
    /// Begin one run at a time with each `Shards`, because they would share its status.
    pub fn until<S: Future>(&self, stop: S) -> Sharding<S> {
        // A round must not wait for one shard, and a shard that moves must be free at once.
        let set =
            |options: &mut Options| (options.wait, options.take_over, options.min_hold) = (Wait::Try, false, None);
        Sharding { shards: self.clone().set(set), stop }
    }

    fn set(self, set: impl Fn(&mut Options)) -> Self {
        Shards(Settings { lock: self.0.lock.set(set), ..self.0 })
    }
}

impl<S: Future> Sharding<S> {
    /// Calls `work` for each shard that this process gets, and runs its future in a task of its own. Does this until it is time to
    /// stop, and returns when all tasks have ended.
    ///
    /// - If the lock of a shard is lost, only its work is cancelled, at its current `.await`.
    /// - If `work` ends, it begins again after 2 s, with a new fencing token.
    /// - The lock is released after `work` has ended. Tasks that `work` has spawned must stop with
    ///   [`Term::cancellation_token`](crate::locks::Term::cancellation_token).
    /// - A panic of `work` cancels the other shards, and continues in the caller.
    ///
    /// An outage of the store is no error: this process tries again. Once the store has worked, so is a refusal of up to two minutes.
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire`](crate::locks::KeyLock::acquire), but only if a retry cannot help. [`LockError::InvalidOption`] if the count is not 1 to 256, or if 64
    /// other instances run. [`LockError::Unsupported`] if the store has no read-write locks.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, all tasks are aborted, and the locks are released in the background.
    pub async fn run<F, Fut>(self, work: F) -> Result<(), LockError>
    where
        F: FnMut(Shard) -> Fut,
        Fut: Future<Output = ()> + Send + 'static,
    {
        let stop = CancellationToken::new();
        let mut run = pin!(Instance::new(&self.shards.0, &stop, work)?.run());
        select! {
            biased;
            _ = self.stop => {
                stop.cancel();
                run.await
            }
            ended = &mut run => ended,
        }
    }
}

impl fmt::Debug for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards").field("lock", &self.0.lock).field("count", &self.0.count).finish_non_exhaustive()
    }
}

impl<S> fmt::Debug for Sharding<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sharding").field("shards", &self.shards).finish_non_exhaustive()
    }
}
