//! [`Shards`]: work that is spread over the live instances.
//!
//! Safety depends only on the locks of the shards. Everything else balances the load, and may be wrong for a while.
//!
//! | file | content |
//! |---|---|
//! | `shard`, `settings` | what the work receives, and what the user has chosen |
//! | `entry` | what the store knows about an instance |
//! | `roster` | joins the list of instances, unless they use a different shard count |
//! | `trust` | which instances have run long enough to be given shards |
//! | `plan` | **start here:** which shards an instance takes and gives up |
//! | `vacancies` | the free shards, and whether other instances take what this one gives up |
//! | `failures` | the pauses and the limit that follow from failing work |
//! | `owned` | the shards of this instance, each with its task |
//! | `instance` | the rounds that connect all of this |
//! | `overview` | the fleet, as `tasklock fleet` shows it |

pub(crate) mod entry;
mod failures;
mod instance;
pub(crate) mod overview;
mod owned;
mod plan;
mod roster;
mod settings;
pub(crate) mod shard;
mod trust;
mod vacancies;

use std::{
    fmt,
    future::Future,
    pin::{Pin, pin},
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio::{select, sync::watch};
use tokio_util::sync::CancellationToken;

use self::{instance::Instance, owned::WorkResult, settings::Settings, shard::Shard};
use crate::{
    error::lock_error::{InvalidOption, LockError},
    jobs::no_result::{JobWithoutResult, without_output},
    leaders::term::without_max_hold,
    locker::locker::Locker,
    model::key::name::IntoKey,
    policy::options::{Options, ReleaseMode, Wait, setters},
};

/// Work that is spread over all processes that use one key. Made by [`Locker::shards`]. Cheap to clone.
///
/// Shard 3 of `outbox` is the plain lock `outbox:3`, with all its guarantees. Shares differ by at most one shard,
/// unless an instance has a limit. Instances without a shard are standbys.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// use tasklock::{Locker, MemoryLock};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// let lock = Locker::new(MemoryLock::new())?;
/// let table = String::from("events"); // each shard gets a clone, as it would of a connection pool
/// let outbox = lock.shards("outbox", 16);
/// # let mut owned = outbox.watch();
/// # let shutdown = async { _ = owned.wait_for(|owned| owned.len() == 16).await };
/// let work = outbox.until(shutdown).run_result(async move |shard| -> std::io::Result<()> {
///     println!("drains shard {} of {table} with token {}", shard.index(), shard.fencing_token());
///     shard.cancellation_token().cancelled().await; // your work
///     Ok(())
/// });
/// work.await?;
/// # Ok(()) }
/// ```
///
/// # How shards move
///
/// The durations below are tuning parameters, which a later version may change.
///
/// Keeping shards at work matters more than balance. Each instance applies three rules once per *round*, which is a
/// sixth of the ttl, between 250 ms and 5 s:
///
/// 1. It takes free shards up to its share.
/// 2. It takes any shard that has been free for two rounds, even beyond its share, and logs a warning. Only
///    `max_shards` prevents this.
/// 3. It gives up shards only for an instance that has lived for about two thirds of the ttl. It offers one shard
///    first. Once that is taken, the rest follow in batches of a sixteenth of the count, or at least two.
///
/// A moving shard pauses for up to one round. The first shard of a new instance may pause for two: an instance that may
/// have replaced a crashed one could crash too, so it first gives older instances one round to take the shard.
///
/// The times below assume the default ttl, and so rounds of 5 s:
///
/// | event | longest time until the shards have moved |
/// |---|---|
/// | an instance joins | the ttl, two rounds, twice the grace period, and half a round for each batch; only its share moves |
/// | an instance stops through `until` | the grace period and one round, or three rounds if the new owner has just started |
/// | an instance dies | the ttl and one round, or two if its replacement takes over; up to two ttls on DynamoDB; one round on `file:` and `socket:` |
/// | several events at once | the ttl, the grace period and three rounds after the last event; one more ttl on DynamoDB |
///
/// After the time in the last row, each shard has had a worker again, but batches may still move to a new instance.
/// After an outage, that time counts from 10 s after the store returns.
///
/// An instance with a different shard count starts two rounds after the last old instance has stopped, if the old
/// shards are free. After an outage it waits 20 s longer, so that old instances can return. If the last old instance is
/// killed, its shards wait another one and a half ttls.
///
/// # Work that fails
///
/// Failed work restarts after a backoff that doubles from 2 s to 1 min. A success, or a run that lasts 1 min, resets
/// it.
///
/// After three consecutive failures, the instance lowers its *limit*, so that another instance takes the shard. After
/// 1 min it tries one more shard, and gives that up at the first failure. The interval between these trials doubles up
/// to 16 min, and a successful trial removes the limit.
///
/// As a result, a broken machine sheds its shards. Once repaired, it regains its share within 18 min plus twice the
/// grace period, or sooner if you restart it. A shard that fails everywhere visits each instance, then settles and
/// moves only for trials, while the other shards keep working. If all work fails, as in a database outage, every shard
/// keeps an owner, although shares may become uneven. Each restarts within 1 min of the repair.
///
/// # Other failures
///
/// **One shard's lock is lost or broken.** Only that work is cancelled, without a grace period. It restarts after 2 s
/// if the lock is free.
///
/// **The store fails.** The work continues until its lease is about to expire, and all instances retry until the store
/// answers. If the store rejects requests, they retry for two minutes; at startup, `run` returns the error at once.
///
/// **An instance pauses for longer than the ttl.** It is treated as dead, and rejoins later. On `file:` and `socket:`,
/// its shards stay locked and idle until it dies, or resumes and restarts them.
///
/// **An instance is listed but takes no shards.** Each other instance offers one shard, and takes it back after two
/// rounds. Offers resume within 12 rounds of its recovery.
///
/// **An instance is in a crash loop.** If it lives for less than half of the ttl, no shard is given up for it.
/// Otherwise it gets shards at first, and the others log a warning after its second crash. From then on, a newcomer
/// must outlive the crashed instance by half a ttl to get shards. More than 10 ttls between crashes count as healthy,
/// so a newcomer may need up to 12 ttls for its share. The loop is forgotten 20 ttls after the last crash.
///
/// A clean stop never counts as a crash, so autoscaling and rollbacks delay no newcomer. On `file:` and `socket:`, a
/// crash frees its shards at once, and therefore counts as a stop.
///
/// # Cost
///
/// Each shard is one lease. Each instance also holds two read locks: `outbox:workers` lists the instances, and
/// `outbox:fleet` has their counts and limits. Do not use these keys for anything else.
///
/// An instance reads both locks once per round, and the instances take turns inspecting the shards. With the default
/// ttl, a stable fleet makes at most 9 calls per shard and 17 per instance in 30 s. An instance below its share
/// inspects all other shards in every round, and rounds are four times as frequent while shards move.
#[derive(Clone)]
#[must_use = "nothing happens until `until(…).run(…)` is called"]
pub struct Shards(Settings);

/// [`Shards`] that know when to stop. Made by [`Shards::until`].
#[must_use = "nothing happens until `run` is called"]
pub struct Sharding<S> {
    shards: Shards,
    stop: Pin<Box<S>>,
}

impl Locker {
    /// Spreads `count` shards over all processes that use this `key`: up to 256 shards, over up to 64 instances. The
    /// store needs [read-write locks](Locker::rw).
    ///
    /// **The oldest instance sets the count**, because a different count maps data to different shards. An instance
    /// with a different count logs a warning, and takes no shard until all instances with the old count have stopped.
    pub fn shards(&self, key: impl IntoKey, count: u32) -> Shards {
        let lock = without_max_hold(self.key(key)).warn_after(Duration::MAX).set(|options| {
            // A round must not wait for one shard.
            options.wait = Wait::Try;
            options.take_over = false;
            // A shard that moves or restarts must be free when its task has ended.
            options.min_hold = None;
            options.release = ReleaseMode::Await;
        });
        Shards(Settings::checked(lock, count))
    }
}

impl Shards {
    setters!(common);

    /// How long the work may continue when its shard moves, or when the process stops. By default, it is cancelled at
    /// once. The lock of the shard is released when the work has ended.
    ///
    /// [`Term::cancellation_token`](crate::locks::Term::cancellation_token) is cancelled when this grace period begins.
    ///
    /// With [`max_hold`](Self::max_hold), a grace period also precedes that limit, and takes at most half of
    /// `max_hold`.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.0.grace = grace;
        self
    }

    /// The most shards that this process takes: at least 1, and no limit by default. The other instances share the
    /// rest.
    ///
    /// If the limits of all instances add up to less than the count, some shards have no owner.
    pub fn max_shards(mut self, max: u32) -> Self {
        if max == 0 {
            self.0.lock = self.0.lock.failing(InvalidOption::new("max_shards", max, "must be at least 1"));
        }
        self.0.max_shards = Some(max as usize);
        self
    }

    /// Shows the shards that this process owns, in the order of their numbers. That includes a shard whose work pauses
    /// before its restart.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Vec<Shard>> {
        self.0.status.subscribe()
    }

    /// Stops this process's work on the shards when `stop` completes, for example `tokio::signal::ctrl_c()`.
    ///
    /// Start only one run at a time with each `Shards`, because concurrent runs would share its status.
    pub fn until<S: Future>(&self, stop: S) -> Sharding<S> {
        Sharding { shards: self.clone(), stop: Box::pin(stop) }
    }

    fn set(self, set: impl Fn(&mut Options)) -> Self {
        Shards(Settings { lock: self.0.lock.set(set), ..self.0 })
    }
}

impl<S: Future> Sharding<S> {
    /// Calls `work` for each shard that this process gets, and runs its future in a task of its own. Does this until it
    /// is time to stop, and returns when all tasks have ended.
    ///
    /// For an `async move` closure that owns a connection pool, or for work that can fail, use
    /// [`run_result`](Self::run_result).
    ///
    /// - If the lock of a shard is lost, only its work is cancelled, at its current `.await`.
    /// - If `work` ends, it begins again after 2 s, with a new fencing token. Meanwhile, its lock stays taken.
    /// - The lock is released after `work` has ended. Tasks that `work` has spawned must stop with
    ///   [`Term::cancellation_token`](crate::locks::Term::cancellation_token).
    /// - A panic of `work` cancels the other shards, and continues in the caller.
    ///
    /// This process retries for as long as an outage of the store lasts. Once the store has worked, it also retries
    /// permanent errors, such as missing permissions, for up to two minutes.
    ///
    /// # Errors
    ///
    /// As [`KeyLock::acquire`](crate::locks::KeyLock::acquire), but only if a retry cannot help.
    /// [`LockError::InvalidOption`] if the count is not 1 to 256, or if 64 other instances run for a whole ttl.
    /// [`LockError::Unsupported`] if the store has no read-write locks.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, all tasks are aborted, and the locks are released after the `lock_delay`.
    pub async fn run<F, Fut>(self, mut work: F) -> Result<(), LockError>
    where
        F: FnMut(Shard) -> Fut,
        Fut: Future + JobWithoutResult + Send + 'static,
    {
        self.run_instance(move |shard| without_output(work(shard)).map(Ok)).await
    }

    /// [`run`](Self::run) for work that can fail. Each shard gets a clone of `work`, so the closure can own a
    /// connection pool.
    ///
    /// - An error is logged as a warning, and counted in the metric `shards.failures`. An error after the
    ///   [cancellation](crate::locks::Term::cancellation_token) of the work is ignored.
    /// - The pause before the restart doubles with each failure in a row, from 2 s to 1 min.
    /// - After three failures in a row, this process leaves the shard to the others, and tries again later. If the work
    ///   fails everywhere, the shard keeps its owner.
    ///
    /// # Errors
    ///
    /// As [`run`](Self::run). An error of `work` does not end this call.
    ///
    /// # Cancel safety
    ///
    /// As [`run`](Self::run).
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use tasklock::{Locker, MemoryLock};
    /// # #[derive(Clone)] struct Pool(std::sync::Arc<()>);
    /// # async fn send_batch(_: &Pool, _: u32) -> std::io::Result<()> { std::future::pending().await }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
    /// # let (lock, pool) = (Locker::new(MemoryLock::new())?, Pool(Default::default()));
    /// let outbox = lock.shards("outbox", 16);
    /// # let mut owned = outbox.watch();
    /// # let shutdown = async { _ = owned.wait_for(|owned| owned.len() == 16).await };
    /// let work = outbox.until(shutdown).run_result(async move |shard| -> std::io::Result<()> {
    ///     loop {
    ///         send_batch(&pool, shard.index()).await?;
    ///     }
    /// });
    /// work.await?;
    /// # Ok(()) }
    /// ```
    pub async fn run_result<F, Fut, E>(self, work: F) -> Result<(), LockError>
    where
        F: FnOnce(Shard) -> Fut + Clone,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        // With `#`, the errors of `anyhow` and `eyre` show their causes.
        let describe = |result: Result<(), E>| result.map_err(|error| format!("{error:#}"));
        self.run_instance(move |shard| work.clone()(shard).map(describe)).await
    }

    async fn run_instance<F, Fut>(self, work: F) -> Result<(), LockError>
    where
        F: FnMut(Shard) -> Fut,
        Fut: Future<Output = WorkResult> + Send + 'static,
    {
        let stop = CancellationToken::new();
        let driver = self.shards.0.lock.locker()?.driver();
        let mut run = pin!(Instance::new(&self.shards.0, &stop, work)?.run());
        select! {
            biased;
            _ = self.stop => {}
            () = driver.drains() => {}
            ended = &mut run => return ended,
        }
        stop.cancel();
        run.await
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
