//! [`AsyncLock`], the trait that every backend implements, and its optional extensions.

use std::future::{Future, pending, ready};

use super::{
    capabilities::Capabilities,
    checkup::Checkup,
    lock_list::LockList,
    pool_store::PoolStore,
    request::{
        AcquireAllReply, AcquireReply, BoxFuture, Claim, Event, ReleaseReply, RenewReply, Request, StepResult,
        WaitReply,
    },
    sweep::Sweep,
    transfer::Transfer,
    value_store::ValueStore,
};
use crate::{
    error::backend_error::BackendError,
    model::{holder::LockState, key::name::Key, lease_id::LeaseId},
};

/// The interface to one kind of store. Implement this trait to write a backend.
///
/// A backend carries out single steps at its store, for example one SQL statement or one script. Everything that all
/// stores have in common is in tasklock's core: the wait for a lock, retries, renewals, deadlines and cancellation.
/// Users never call a backend. They use a [`Locker`](crate::Locker) made from it: `Locker::new(MyBackend::new())`.
///
/// # The life of a lock
///
/// | step | call | task of the backend |
/// |---|---|---|
/// | 1 | [`try_acquire`](AsyncLock::try_acquire) | If the lock is free, grant it for a limited time, the *ttl*. Otherwise return [`Busy`]. |
/// | 2 | [`wait`](AsyncLock::wait) | Only after `Busy`: return when the store notifies this waiter. A store without notifications keeps the default method. Core then polls with `try_acquire`. |
/// | 3 | [`renew`](AsyncLock::renew) | Restart the ttl. Core calls this method every third of the ttl, unless the user sets another interval. |
/// | 4 | [`release`](AsyncLock::release) | End the lease, and grant the lock to the next waiter if the store has a wait queue. |
///
/// What the store grants is a *lease*: ownership that ends by itself if the holder dies. [`Expiry`] says when.
///
/// Each lease has a unique [`LeaseId`], which core creates before the first request. All four steps use it, and the
/// store keeps it with the lease. If the backend declares [`fair`](Capabilities::fair) and
/// [`reserves_tokens`](Capabilities::reserves_tokens), a process may pass its lease to its next waiting task. The lease
/// then keeps its ID, and the store receives no release.
///
/// # Rules
///
/// 1. **Each lock changes in one atomic step.** If a backend reads first and writes later, two clients can both find
///    the lock free.
/// 2. **The lease ID identifies the holder.** `renew` and `release` change only the lease with this ID. They may reject
///    an expired lease.
/// 3. **Acquisitions, renewals and releases may arrive twice, or late.** Core repeats them if the reply is lost. A
///    repeated `try_acquire` returns the grant that the lease ID already has, with the same fencing token, and never
///    shortens the lease. A repeated `release` does not touch the lease of the next holder.
/// 4. **A withdrawn attempt gets nothing.** If an attempt may still be in flight, core releases its lease ID with
///    [`Claim::in_doubt`]. The store must remember this lease ID, and reject the attempt when it arrives. [`Withdrawn`]
///    says when a list in the memory of the client is enough.
/// 5. **Fencing tokens rise.** The granting step also makes the [`FencingToken`], higher than all earlier tokens of
///    this key.
/// 6. **A lease counts from before the request was sent**, never from the reply. Otherwise the holder relies on the
///    lock for longer than the store keeps it. See [`Validity`].
/// 7. **Keys are arbitrary text.** Escape what has a meaning at the store: see [`Key`].
/// 8. **Core retries, not the backend.** Do not repeat a request that may have taken effect. A backend may do
///    background work that core does not know about, such as reconnecting or repairing the store. For example, the
///    Redis backend repeats recent releases after a failover, because the new master may lack them.
///
/// # Late requests
///
/// A copy of any request may reach the store at any later time, and must then harm no holder. For example, an operator
/// breaks a lock, another holder comes and goes, and then a late copy of the first attempt gets the lock again. Its
/// lease ID now has a second grant, with a higher token.
///
/// 1. **A write under a lock needs the grant**, which is the lease ID with its stored token: see
///    [`Claim::matches_token`]. For another grant, `renew` and [`ValueStore::update`] change nothing, and return
///    `NotHeld`. `release` removes the lease by its ID alone, but returns `Released` only if the token matches: see
///    [`ReleaseReply::of`].
/// 2. **A request that fails undoes only what that same request did.** If
///    [`try_acquire_all`](AcquireAll::try_acquire_all) finds one lock held, it keeps the locks that its lease IDs had
///    before. Their holder may rely on them.
/// 3. **No repair restores a grant over a later one.** This concerns work in the background, such as that of rule 8.
///
/// The test suite checks the first two of these rules. Core works without them, but a late request can then cause a
/// false `Released`, overwrite a later holder's value, or give a lock two holders.
///
/// # Errors
///
/// A held lock is not an error, but [`Busy`]. For failures, return a [`BackendError`]:
///
/// | constructor | meaning | reaction of core |
/// |---|---|---|
/// | [`transient`](crate::backend::BackendError::transient) | the store did not carry out the request | repeats the call |
/// | [`unknown`](crate::backend::BackendError::unknown) | no reply: the store may have carried out the request, or may do so later | repeats the call with the same lease ID, and withdraws the attempt if the caller gives up |
/// | [`fatal`](crate::backend::BackendError::fatal) | a retry cannot help: wrong password, a [mode](Request::mode) that the store does not support, or a withdrawn lease ID | returns the error to the caller; only a renewal is repeated until the lease ends |
///
/// This table is about `try_acquire`, `renew` and `release`. After an error of `wait`, core calls `try_acquire` again.
/// Errors of `inspect` and `ping` go to the caller.
///
/// # Cancel safety
///
/// Core may drop the future of any call. If the store does not answer, it drops `release` after 5 s, and other calls
/// after 10 s by default. An open transaction must then roll back. Core assumes an unknown outcome, and repeats the
/// call or releases the lease ID.
///
/// Core retries `renew` after at most 5 s. For each lease, it keeps one earlier call in flight until the deadline,
/// because the store may only be slow. So a call without a reply must not block further calls: use another connection,
/// or end the call after a time limit.
///
/// A call may go unpolled for up to 1 s if the task that makes it hangs. If calls wait for shared work, such as opening
/// a connection, the backend should therefore run that work in a separate task.
///
/// If a user drops an acquisition, core does not drop `try_acquire` at once. A background task awaits the reply, at
/// most for the ttl, and then releases the lease ID.
///
/// # How to write a backend
///
/// 1. Declare in [`capabilities`](AsyncLock::capabilities) what the store can do. [`Capabilities::new`] declares the
///    minimum. If the store limits the ttl, also set [`max_ttl`](Capabilities::max_ttl).
/// 2. Write the six methods without a default: `capabilities`, `try_acquire`, `renew`, `release`, `inspect` and `ping`.
/// 3. Run the test suite for backends: `tasklock::testing::conformance::run_all` (feature `testing`). It tests what the
///    backend declares. Then let a [`Race`](crate::race::Race) check the real server.
/// 4. Add `wait` if the store can notify waiters, [`event`](AsyncLock::event) if it reports lost leases, and
///    [`extensions`](AsyncLock::extensions) if it can do more than lock single keys.
/// 5. Register an address for the backend with `tasklock::backend::register_scheme`, if users are to select it by
///    `TASKLOCK_URL`.
///
/// The example `examples/examples/custom_backend.rs` is a complete backend for a table, with the SQL statement of each
/// step.
///
/// [`Busy`]: crate::backend::Busy
/// [`Expiry`]: crate::backend::Expiry
/// [`FencingToken`]: crate::FencingToken
/// [`Validity`]: crate::backend::Validity
/// [`Withdrawn`]: crate::backend::Withdrawn
pub trait AsyncLock: Send + Sync + 'static {
    /// Returns what this backend can do.
    fn capabilities(&self) -> &Capabilities;

    /// Returns how many acquisitions core may have in flight at the store: 64 by default. Further acquisitions wait in
    /// the process.
    ///
    /// Choose a number that keeps the store busy, and that it serves in well under a second. If calls wait for a pool
    /// of connections, that is about twice its size. Users can override it with
    /// [`max_in_flight`](crate::LockerBuilder::max_in_flight).
    fn max_in_flight(&self) -> usize {
        64
    }

    /// A faster [`try_acquire`](AsyncLock::try_acquire) for stores that answer without an await, such as memory or
    /// files. `None`, the default, makes core call `try_acquire`.
    ///
    /// Core calls this method on any thread, also outside a tokio runtime.
    /// During the call, core holds a mutex that other keys share. So the method must be fast, and must not use a
    /// locker.
    fn try_acquire_now(&self, request: &Request) -> Option<StepResult<AcquireReply>> {
        let _ = request;
        None
    }

    /// A faster [`release`](AsyncLock::release) for stores that answer without an await. After `None`, the default, or
    /// an error, core calls `release`.
    ///
    /// Core calls this method when a guard is dropped: on any thread, also outside a tokio runtime.
    /// During the call, core holds a mutex that other keys share. So the method must be fast, and must not use a
    /// locker.
    fn release_now(&self, claim: &Claim) -> Option<StepResult<ReleaseReply>> {
        let _ = claim;
        None
    }

    /// Grants the lock to `request.lease_id` if the lock is free and no other waiter is before this one.
    ///
    /// If the lock is held, the reply is [`AcquireReply::Busy`]. A store with a wait queue also enqueues the lease ID,
    /// unless `request.intent` is [`Intent::Try`](crate::backend::Intent::Try).
    ///
    /// If the lease ID already has the lock, the reply is the same grant again. A late or repeated request never
    /// shortens a lease.
    ///
    /// Every store must accept a ttl of 50 ms, the shortest that core sends. It may round a ttl up. A grant for less
    /// than the ttl must be [provisional](crate::backend::Grant::provisional).
    fn try_acquire(&self, request: &Request) -> impl Future<Output = StepResult<AcquireReply>> + Send;

    /// Waits until the store notifies this lease ID: of a grant, or that another attempt may succeed.
    ///
    /// Core calls `wait` after [`AcquireReply::Busy`]. After [`retry_in`](crate::backend::Busy::retry_in), or 30 s
    /// without it, core drops the future and calls `try_acquire` again. So a lost notification costs only time. The
    /// default never returns: it is for stores without notifications.
    ///
    /// A store that is not [`fair`](Capabilities::fair) may notify all waiters at once. Each of them then tries again,
    /// and one gets the lock.
    ///
    /// # Cancel safety
    ///
    /// Core often drops this future and calls `wait` again. The waiter must keep its position in the queue. A
    /// notification that arrives between two calls must reach the next call.
    fn wait(&self, request: &Request) -> impl Future<Output = StepResult<WaitReply>> + Send {
        let _ = request;
        pending()
    }

    /// Sets the end of each lease to one [`ttl`](Claim::ttl) from now, even if that is earlier than before. Returns one
    /// result for each claim, in the same order. A lease with [another token](Claim::matches_token) stays as it is.
    ///
    /// Core puts up to 512 leases into one call. All of them share the time limit of the call, so send the renewals
    /// together.
    fn renew(&self, claims: &[Claim]) -> impl Future<Output = Vec<StepResult<RenewReply>>> + Send;

    /// Removes everything that this lease ID has at the store: its lease, its position in the wait queue, or a grant
    /// that has not reached the waiter yet. [`ReleaseReply::of`] makes the reply.
    ///
    /// If [`claim.in_doubt`](Claim::in_doubt) is set, an attempt of this lease ID may still arrive. The store must
    /// reject it. Core repeats a release until the store answers, the error is `fatal`, or the lease has expired.
    fn release(&self, claim: &Claim) -> impl Future<Output = StepResult<ReleaseReply>> + Send;

    /// Returns the holder of `key` and the number of waiters, as far as the store knows them.
    fn inspect(&self, key: &Key) -> impl Future<Output = StepResult<LockState>> + Send;

    /// Waits for the next event that the store reports by itself, such as a lost lease. Core calls this method in a
    /// loop. The default never returns.
    ///
    /// # Cancel safety
    ///
    /// Core may drop this future at any time. Dropping it must not lose an event.
    fn event(&self) -> impl Future<Output = Event> + Send {
        pending()
    }

    /// Returns why the server of `key` cannot be reached, if the backend has learned that since the server's last
    /// answer or reconnection.
    ///
    /// Core calls this method when a limited wait ends, and then reports this error instead of a timeout. A backend
    /// needs it only if its [`wait`](AsyncLock::wait) stays pending during an outage. A failure of another shard, of a
    /// quorum's minority, or only of a subscription is not an outage. The default returns `None`.
    ///
    /// During the call, core holds a mutex that other keys share. So the method must be fast, and must not use a
    /// locker.
    fn known_outage(&self, key: &Key) -> Option<BackendError> {
        let _ = key;
        None
    }

    /// Checks that the store answers. Users call this through [`Locker::ping`](crate::Locker::ping).
    fn ping(&self) -> impl Future<Output = StepResult<()>> + Send;

    /// Closes the connections. Core calls this method after the last release, possibly more than once.
    fn close(&self) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// Returns the optional features of this backend, by default none. Example:
    /// `Extensions::default().with_revoke(self)`.
    fn extensions(&self) -> Extensions<'_> {
        Extensions::default()
    }
}

/// Optional features of a backend. Each one is a trait of its own.
///
/// Without `acquire_all`, core acquires several locks one by one. Without one of the other features, calls that need it
/// fail with [`LockError::Unsupported`](crate::LockError::Unsupported).
#[derive(Clone, Copy, Default)]
#[non_exhaustive]
pub struct Extensions<'a> {
    /// For `Locker::break_lock`: ends the leases of other holders.
    pub revoke: Option<&'a dyn Revoke>,
    /// For `Locker::all`: acquires several locks in one step.
    pub acquire_all: Option<&'a dyn AcquireAll>,
    /// For `Locker::value`: stores a short text with each key.
    pub values: Option<&'a dyn ValueStore>,
    /// For `Locker::pool`: stores the members of pools.
    pub pools: Option<&'a dyn PoolStore>,
    /// For `Locker::list`: lists the locks.
    pub list: Option<&'a dyn LockList>,
    /// For `Locker::findings`: finds bad settings of the store.
    pub checkup: Option<&'a dyn Checkup>,
    /// For `Locker::sweep`: deletes idle records.
    pub sweep: Option<&'a dyn Sweep>,
    /// For `Guard::park` and `Locker::ticket`: passes a lock to another lease ID.
    pub transfer: Option<&'a dyn Transfer>,
}

impl<'a> Extensions<'a> {
    /// Adds [`Revoke`].
    #[must_use]
    pub fn with_revoke(mut self, power: &'a dyn Revoke) -> Self {
        self.revoke = Some(power);
        self
    }

    /// Adds [`AcquireAll`].
    #[must_use]
    pub fn with_acquire_all(mut self, power: &'a dyn AcquireAll) -> Self {
        self.acquire_all = Some(power);
        self
    }

    /// Adds [`ValueStore`].
    #[must_use]
    pub fn with_values(mut self, power: &'a dyn ValueStore) -> Self {
        self.values = Some(power);
        self
    }

    /// Adds [`PoolStore`].
    #[must_use]
    pub fn with_pools(mut self, power: &'a dyn PoolStore) -> Self {
        self.pools = Some(power);
        self
    }

    /// Adds [`LockList`].
    #[must_use]
    pub fn with_list(mut self, power: &'a dyn LockList) -> Self {
        self.list = Some(power);
        self
    }

    /// Adds [`Checkup`].
    #[must_use]
    pub fn with_checkup(mut self, power: &'a dyn Checkup) -> Self {
        self.checkup = Some(power);
        self
    }

    /// Adds [`Sweep`].
    #[must_use]
    pub fn with_sweep(mut self, power: &'a dyn Sweep) -> Self {
        self.sweep = Some(power);
        self
    }

    /// Adds [`Transfer`].
    #[must_use]
    pub fn with_transfer(mut self, power: &'a dyn Transfer) -> Self {
        self.transfer = Some(power);
        self
    }
}

impl std::fmt::Debug for Extensions<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut extensions = f.debug_struct("Extensions");
        extensions.field("revoke", &self.revoke.is_some()).field("acquire_all", &self.acquire_all.is_some());
        extensions.field("values", &self.values.is_some()).field("pools", &self.pools.is_some()).finish()
    }
}

/// Lets an operator break a lock: ends the lease of another holder.
pub trait Revoke: Send + Sync {
    /// Ends all leases of `key`, or only the lease with the ID `seen`. Returns whether there was one.
    ///
    /// The lock then goes to the next waiter, with a higher fencing token as always. If possible, report the loss to
    /// the former holder by [`Event::Lost`]. Otherwise the next renewal finds it.
    fn revoke<'a>(&'a self, key: &'a Key, seen: Option<LeaseId>) -> BoxFuture<'a, StepResult<bool>>;
}

/// Acquires several locks in one atomic step: all of them, or none.
pub trait AcquireAll: Send + Sync {
    /// The largest number of locks in one step. Core acquires more locks than that one by one.
    fn most(&self) -> usize;

    /// Grants all of these locks, or none of them. No request enters a wait queue.
    ///
    /// Each request has its own key and its own lease ID. If the requests are repeated, the reply is the same grants
    /// again. Core renews and releases each lock separately, also after an attempt with an unknown outcome. So a late
    /// copy of this call may find only some of its locks free, and must then keep the leases of the earlier call.
    fn try_acquire_all<'a>(&'a self, requests: &'a [Request]) -> BoxFuture<'a, StepResult<AcquireAllReply>>;
}
