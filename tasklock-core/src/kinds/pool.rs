//! [`Pool`]: a set of members, of which each has one holder at a time.

use std::{collections::HashSet, future::Future, pin::pin, slice, sync::Arc};

use super::{
    pool_guard::PoolGuard,
    target::{Parts, Target},
};
use crate::{
    backend::{
        PoolChange, PoolStore, StepResult,
        erased::{DynLock, gone},
        pool_store::Health,
    },
    driver::{driver::Driver, questions::QueryOptions},
    error::{
        backend_error::Applied,
        lock_error::{LockError, missing},
    },
    locker::{
        acquire::acquire,
        lease::Lease,
        locker::Locker,
        synchronized::{synchronized, unless_held},
    },
    model::{
        holder::LockState,
        key::name::{IntoKey, InvalidKey, Key, check_name, pool_key},
        mode::{Choice, Mode},
    },
    policy::{
        options::{Options, setters},
        part::Part,
        retry::{ERROR_BACKOFF, TRY_ATTEMPTS},
        time_limits::QUERY_TIMEOUT,
    },
    report::reporter::Report,
    runtime::call_context::Priority,
};

/// A change of a pool gets one extra query timeout (`QUERY_TIMEOUT`) for each batch of this many members.
const MEMBERS_PER_TIMEOUT: usize = 10_000;
/// The largest number of members in one call of `inspect`.
const MAX_MEMBERS_PER_INSPECT: usize = 256;

/// A set of members, such as licences, accounts, devices or ports. Each member has at most one holder. Made by
/// [`Locker::pool`].
///
/// Fill the pool with [`assign`](Pool::assign) before you use it. The store keeps the members for all processes, until
/// you change them.
///
/// | you need | call |
/// |---|---|
/// | any free member | [`acquire`](Pool::acquire); grants the member that has been free for the longest time |
/// | a member that you had before | [`affinity`](Pool::affinity) |
/// | a specific member | [`member`](Pool::member) |
///
/// A member has a lease, as a lock has. So tasklock renews it, and the member of a dead holder is free after the ttl.
/// Fencing tokens rise with every grant of the pool, and therefore also for each member.
///
/// # Examples
///
/// ```
/// # use tasklock_core as tasklock;
/// # use tasklock::{Locker, MemoryLock};
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
/// # let lock = Locker::new(MemoryLock::new())?;
/// let licences = lock.pool("licences");
/// licences.assign(["A-17", "B-42"]).await?;
///
/// let one = licences.member("A-17").acquire().await?; // this one
/// let two = licences.acquire().await?; // any that is free
/// assert_eq!((one.member(), two.member()), ("A-17", "B-42"));
/// assert!(licences.acquire_if_free().await?.is_none());
///
/// two.release().await?; // or just drop it
/// let health = licences.health().await?;
/// assert_eq!((health.locked, health.free), (1, 1));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing is locked until you call one of its methods"]
pub struct Pool {
    target: Target<Key>,
}

impl Locker {
    /// Returns the pool `name`: a set of members, such as licences, each with one holder at a time. A pool and a lock
    /// with one name are independent.
    pub fn pool(&self, name: impl IntoKey) -> Pool {
        Pool::new(self, name)
    }
}

impl Pool {
    pub(crate) fn new(locker: &Locker, name: impl IntoKey) -> Self {
        let key = |locker: &Locker| {
            let driver = locker.driver();
            driver.backend().extensions().pools.ok_or_else(|| driver.unsupported(missing::POOLS))?;
            Ok(pool_key(name, locker.prefix())?)
        };
        Pool { target: Target::new(Ok(locker.clone()), key).set(|options| options.mode = Mode::Member) }
    }

    setters!();

    /// Prefers the member that was last granted under `name`. If that member is not free, the pool grants any free
    /// member.
    ///
    /// `name` stands for the user of the member, such as a tenant. The store remembers its last member for a day. An
    /// invalid name is reported by the next acquisition.
    pub fn affinity(self, name: impl AsRef<str>) -> Self {
        self.choosing(name.as_ref(), Choice::Last)
    }

    /// Acquires a free member. If there is none, the call waits in the queue, for as long as the option
    /// [`wait`](Pool::wait) allows. It also waits if the pool has no members yet.
    ///
    /// # Errors
    ///
    /// As [`Locker::acquire`]. [`LockError::Timeout`] names the holder whose lease ends first.
    ///
    /// # Cancel safety
    ///
    /// As [`Locker::acquire`]: no member stays held, and no waiter remains in the queue.
    pub async fn acquire(&self) -> Result<PoolGuard, LockError> {
        let Parts { locker, of: key, options } = self.target.get()?;
        options.check()?;
        let call = pin!(acquire(locker, key, options, Part::default(), None));
        locker.driver().acquisition(slice::from_ref(key)).run(call).await.map(PoolGuard)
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
    pub async fn try_acquire(&self) -> Result<PoolGuard, LockError> {
        self.trying().acquire().await
    }

    /// Acquires a free member, without waiting. Returns `None` if no member is free, or if other waiters come first.
    ///
    /// **`Ok(None)` holds nothing**, so match on `Some` before you do the work.
    ///
    /// # Errors
    ///
    /// As [`acquire`](Pool::acquire), except [`LockError::Timeout`].
    ///
    /// # Cancel safety
    ///
    /// As [`acquire`](Pool::acquire).
    pub async fn acquire_if_free(&self) -> Result<Option<PoolGuard>, LockError> {
        unless_held(self.try_acquire().await)
    }

    synchronized!(Lease);

    /// Replaces all members of the pool, in one atomic step. Other clients see either the old members or the new ones,
    /// never a mixture.
    ///
    /// - Members that stay in the pool keep their holders.
    /// - If a removed member is held, its holder keeps it until the release.
    /// - If two assignments run at once, the one that ends last wins.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidKey`] for an invalid name. The pool is then unchanged.
    ///
    /// [`LockError::Backend`] if the store failed. [`applied()`](crate::backend::BackendError::applied) of this error
    /// says what happened:
    ///
    /// | [`Applied`] | state of the pool |
    /// |---|---|
    /// | `No` | This call changes nothing from now on. `extend` and `shrink` may have changed a part of a long list. |
    /// | `Unknown` | The change may have happened, or may still happen, even after a later change. |
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the store replaces all members or none. It may do so later.
    pub async fn assign<M: AsRef<str>>(&self, members: impl IntoIterator<Item = M>) -> Result<(), LockError> {
        self.change(PoolChange::Assign(names(members)?)).await
    }

    /// Adds these members to the pool. Waiters can get them at once.
    ///
    /// # Errors
    ///
    /// As [`assign`](Pool::assign).
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, some of the members may have been added, or may be added later.
    pub async fn extend<M: AsRef<str>>(&self, members: impl IntoIterator<Item = M>) -> Result<(), LockError> {
        self.change(PoolChange::Extend(names(members)?)).await
    }

    /// Removes these members from the pool. If one of them is held, its holder keeps it until the release.
    ///
    /// # Errors
    ///
    /// As [`assign`](Pool::assign).
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, some of the members may have been removed, or may be removed later.
    pub async fn shrink<M: AsRef<str>>(&self, members: impl IntoIterator<Item = M>) -> Result<(), LockError> {
        self.change(PoolChange::Shrink(names(members)?)).await
    }

    /// Removes all members, in one atomic step.
    ///
    /// # Errors
    ///
    /// As [`assign`](Pool::assign).
    ///
    /// # Cancel safety
    ///
    /// As [`assign`](Pool::assign).
    pub async fn clear(&self) -> Result<(), LockError> {
        self.change(PoolChange::Assign(Vec::new())).await
    }

    /// Returns all members, in no particular order. A member that is added or removed during this call may be missing
    /// or not.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn members(&self) -> Result<Vec<Arc<str>>, LockError> {
        let mut scan = self.scan();
        let mut members = HashSet::new();
        while let Some(page) = scan.next().await? {
            members.extend(page);
        }
        Ok(members.into_iter().collect())
    }

    /// Lists the members page by page. Use this for large pools.
    #[must_use]
    pub fn scan(&self) -> Scan {
        Scan { pool: self.clone(), next: Some(0) }
    }

    /// Returns the number of members, held or free.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn len(&self) -> Result<u64, LockError> {
        self.health().await.map(|health| health.members())
    }

    /// Returns whether the pool has no members.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn is_empty(&self) -> Result<bool, LockError> {
        self.len().await.map(|len| len == 0)
    }

    /// Returns whether the pool has this member.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`], [`LockError::InvalidKey`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn contains(&self, member: impl AsRef<str>) -> Result<bool, LockError> {
        self.inspect(member).await.map(|state| state.is_some())
    }

    /// Returns the state of this member, with its holder. Returns `None` if the pool has no such member.
    /// [`LockState::availability`] says whether the member will be free in time.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`], [`LockError::InvalidKey`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use std::time::Duration;
    /// # use tasklock::{Locker, MemoryLock, inspect::Availability};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
    /// # let lock = Locker::new(MemoryLock::new())?;
    /// let ports = lock.pool("ports");
    /// ports.assign(["8001"]).await?;
    /// let _guard = ports.acquire().await?; // for 30 s, unless renewed
    /// let state = ports.inspect("8001").await?.expect("a member");
    /// assert!(matches!(state.availability(Duration::from_mins(1)), Availability::ExpiresInTime(_)));
    /// assert!(ports.inspect("8002").await?.is_none());
    /// # Ok(()) }
    /// ```
    pub async fn inspect(&self, member: impl AsRef<str>) -> Result<Option<LockState>, LockError> {
        Ok(self.inspect_all([member]).await?.pop().and_then(|(_, state)| state))
    }

    /// Returns the state of each of these members, in this order and without duplicates. The states may be from
    /// different moments.
    ///
    /// # Errors
    ///
    /// As [`inspect`](Pool::inspect).
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn inspect_all<M: AsRef<str>>(
        &self,
        members: impl IntoIterator<Item = M>,
    ) -> Result<Vec<(Arc<str>, Option<LockState>)>, LockError> {
        let members = names(members)?;
        let (driver, key) = self.at_store()?;
        let mut states = Vec::with_capacity(members.len());
        for some in members.chunks(MAX_MEMBERS_PER_INSPECT) {
            let key = key.clone();
            let some = some.to_vec();
            let asked = |store: Arc<dyn DynLock>| async move { pools(&*store)?.inspect(&key, &some).await };
            states.extend(driver.ask(asked).await?);
        }
        Ok(members.into_iter().zip(states).collect())
    }

    /// Counts the held members, the free members and the waiters.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`].
    ///
    /// # Cancel safety
    ///
    /// This call only reads, and can be dropped at any time.
    pub async fn health(&self) -> Result<Health, LockError> {
        let (driver, key) = self.at_store()?;
        driver.ask(|store| async move { pools(&*store)?.health(&key).await }).await
    }

    pub(crate) fn at_store(&self) -> Result<(&Arc<Driver>, Key), LockError> {
        let Parts { locker, of: key, .. } = self.target.get()?;
        Ok((locker.driver(), key.clone()))
    }

    pub(crate) fn locker(&self) -> Result<&Locker, LockError> {
        self.target.locker()
    }

    pub(crate) fn options(&self) -> Result<&Arc<Options>, LockError> {
        self.target.options()
    }

    pub(super) fn choosing(self, name: &str, choice: fn(Arc<str>) -> Choice) -> Self {
        self.set(|options| options.choice = choice(Arc::from(name))).checked(check_name(name))
    }

    fn checked(self, argument: Result<(), InvalidKey>) -> Self {
        Pool { target: self.target.checked(argument) }
    }

    /// Applies a change, and retries only if it certainly had no effect. An attempt in doubt may still reach the store
    /// after a later change. The caller must know that, and a successful retry would hide it.
    async fn change(&self, change: PoolChange) -> Result<(), LockError> {
        let (driver, key) = self.at_store()?;
        let more = u32::try_from(change.members().len() / MEMBERS_PER_TIMEOUT).unwrap_or(u32::MAX);
        let bound = QUERY_TIMEOUT.saturating_mul(more.saturating_add(1));
        let change = Arc::new(change);
        let mut attempt = 1;
        loop {
            let pool = key.clone();
            let change = change.clone();
            let changed = |store: Arc<dyn DynLock>| async move { pools(&*store)?.change(&pool, &change).await };
            let outcome = driver.ask_as(QueryOptions::within(Priority::New, bound), changed).await;
            match outcome {
                Err(LockError::Backend(error))
                    if error.is_retryable()
                        && !error.is_overload()
                        && error.applied() == Applied::No
                        && attempt < TRY_ATTEMPTS =>
                {
                    driver.report(&key, Report::CallFailed { call: "change of a pool", error });
                    let backoff = ERROR_BACKOFF.backoff(attempt);
                    // Sleep on the locker's runtime, because the caller's runtime may have no timers.
                    let paused = driver.runtime().spawn(async move { tokio::time::sleep(backoff).await });
                    paused.await.map_err(|_| LockError::ShutDown)?;
                    attempt += 1;
                }
                outcome => return outcome,
            }
        }
    }

    pub(crate) fn set(self, set: impl Fn(&mut Options)) -> Self {
        Pool { target: self.target.set(set) }
    }
}

/// The members of a pool, page by page. Made by [`Pool::scan`].
///
/// A member that stays in the pool during the whole scan appears at least once. A member that is added or removed
/// meanwhile may appear or not. After an [`assign`](Pool::assign), old and new members may both appear.
#[derive(Clone, Debug)]
pub struct Scan {
    pool: Pool,
    next: Option<u64>,
}

impl Scan {
    /// Returns the next page, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`]. The next call then repeats this page.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the next call returns this page.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # use tasklock::{Locker, MemoryLock};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
    /// # let lock = Locker::new(MemoryLock::new())?;
    /// # let ports = lock.pool("ports");
    /// # ports.assign(["8001"]).await?;
    /// let mut scan = ports.scan();
    /// while let Some(page) = scan.next().await? {
    ///     for member in page {
    ///         println!("{member}");
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn next(&mut self) -> Result<Option<Vec<Arc<str>>>, LockError> {
        let Some(from) = self.next else { return Ok(None) };
        let (driver, key) = self.pool.at_store()?;
        let page = driver.ask(|store| async move { pools(&*store)?.scan(&key, from).await }).await?;
        self.next = (page.next != 0).then_some(page.next);
        Ok(Some(page.members))
    }
}

fn pools(store: &dyn DynLock) -> StepResult<&dyn PoolStore> {
    store.extensions().pools.ok_or_else(gone)
}

/// Checks the names, and removes duplicates.
fn names<M: AsRef<str>>(members: impl IntoIterator<Item = M>) -> Result<Vec<Arc<str>>, InvalidKey> {
    let mut seen = HashSet::new();
    let mut names = Vec::new();
    for member in members {
        let member = member.as_ref();
        check_name(member)?;
        let name: Arc<str> = Arc::from(member);
        if seen.insert(name.clone()) {
            names.push(name);
        }
    }
    Ok(names)
}
