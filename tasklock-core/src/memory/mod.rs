//! Locks between the tasks of one process, without a server. Most tests use this store.
//!
//! # What the store keeps
//!
//! - The keys are spread over stripes. Each stripe has a mutex, a table of keys, and a counter for fencing tokens.
//!   Tokens therefore rise even if the table forgets a key.
//! - A key is in the table while it has a holder, a waiter, or members of a pool.
//! - Stored values are in a separate table.
//!
//! # What each step does
//!
//! 1. **Acquire.** If the key is free and nobody waits, the caller gets the lock. Otherwise the caller enters the wait
//!    queue, unless it only tries. If a holder repeats its request, it gets the same grant, and its ttl begins again.
//! 2. **Release.** The same step grants the lock to the first waiter and wakes its task. This grant is provisional and
//!    lasts at most 1 s. The next poll of the waiter extends it to the full ttl. So a task that does not run delays the
//!    others by at most 1 s.
//! 3. **Readers and permits** use the same queue. The store admits as many waiters from its head as may hold the lock
//!    together. So a waiting writer blocks later readers.
//! 4. **Pools** are keys with members. All waiters of a pool share one queue. The store skips a waiter that needs a
//!    certain member while that member is held.
//! 5. **Renew.** A renewal can also reserve fencing tokens, which a locker needs to hand a lock from task to task.
//! 6. **Expire.** There is no timer. The next call for the key removes an expired lease and admits the next waiter.
//!    Waiters poll at the end of the holder's lease, and at least every second. A waiter that has not polled for 30 s
//!    loses its position.
//! 7. **Break.** The leases of the key end, and the next waiter gets the lock. All clones of the store report the loss
//!    to their lockers.
//! 8. **Transfer.** A new lease replaces that of the exclusive holder. The queue stays as it is.
//!
//! # What it costs
//!
//! Each step takes the mutex of one stripe. There is no background task.
//!
//! # Limits
//!
//! The store ends with its process. Its token counters start at the wall clock in microseconds. So tokens rise across
//! restarts, unless a process grants more than a million locks per second on average.

mod entry;
mod holders;
mod members;
mod pools;
mod transfer;
mod values;

use std::{
    collections::HashMap,
    fmt,
    future::{poll_fn, ready},
    sync::{
        Arc, LazyLock, Mutex, MutexGuard, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
    task::{Poll, Waker},
    time::Duration,
};

use hashbrown::{HashTable, hash_table};

use self::{
    entry::{After, LockEntry, PROVISIONAL},
    holders::MemoryLease,
    values::Table,
};
use crate::{
    backend::{
        AcquireReply, AsyncLock, BoxFuture, Busy, Capabilities, Claim, Event, Expiry, Extensions, Intent, Keys,
        LockList, Losses, ReleaseReply, RenewReply, Request, ReservedTokens, Revoke, StepResult, Validity, ValueChange,
        ValueStore, WaitReply, Withdrawn,
        capabilities::{Fencing, Reach},
    },
    model::{
        holder::LockState,
        key::name::Key,
        lease_id::LeaseId,
        mode::Mode,
        stripes::{Stripes, shrink_if_sparse},
        token::FencingToken,
    },
    policy::options::Ttl,
    runtime::{
        clock::{Clock, Mono, wall_micros},
        mutex::lock,
    },
};

/// Locks between the tasks of one process, without a server. Clones share one store.
#[derive(Clone)]
pub struct MemoryLock {
    store: Arc<MemoryStore>,
    losses: Losses,
}

struct MemoryStore {
    stripes: Stripes<LockTable>,
    clock: OnceLock<Clock>,
    /// The withdrawn lease IDs. Used only under the mutex of the key's stripe, so that an attempt cannot race with its
    /// withdrawal.
    withdrawn: Withdrawn,
    values: Mutex<Table>,
    losses: Losses,
}

struct KeyEntry {
    key: Key,
    entry: LockEntry,
}

struct LockTable {
    slots: HashTable<KeyEntry>,
    /// The last fencing token of this stripe.
    token: u64,
}

const CAPABILITIES: Capabilities = Capabilities::new("memory")
    .fencing(Fencing::Strong)
    .expiry(Expiry::Server)
    .notifies(true)
    .fair(true)
    .shared(true)
    .permits(true)
    .reserves_tokens(true)
    .signs_of_life(true)
    .reach(Reach::Process);

impl MemoryLock {
    /// Creates a new store.
    #[must_use]
    pub fn new() -> Self {
        let token = wall_micros().max(HIGHEST_TOKEN.load(Ordering::Relaxed));
        let stripes = Stripes::new(|| LockTable { slots: HashTable::new(), token });
        let clock = OnceLock::new();
        let values = Mutex::default();
        let withdrawn = Withdrawn::default();
        let losses = Losses::default();
        Self::over(Arc::new(MemoryStore { stripes, clock, withdrawn, values, losses }))
    }

    /// Returns the store with this name. It is shared by all callers in this process, and ends with its last clone.
    #[must_use]
    pub fn named(name: &str) -> Self {
        static NAMED: LazyLock<Mutex<HashMap<String, Weak<MemoryStore>>>> = LazyLock::new(Mutex::default);
        let mut named = lock(&NAMED);
        if let Some(store) = named.get(name).and_then(Weak::upgrade) {
            return Self::over(store);
        }
        let fresh = Self::new();
        named.retain(|_, store| store.strong_count() > 0);
        named.insert(name.to_owned(), Arc::downgrade(&fresh.store));
        fresh
    }

    fn over(store: Arc<MemoryStore>) -> Self {
        let losses = store.losses.clone();
        MemoryLock { store, losses }
    }

    /// Returns the number of keys that have a holder, a waiter, or members of a pool.
    #[must_use]
    pub fn len(&self) -> usize {
        self.store.stripes.iter().map(|stripe| stripe.slots.len()).sum()
    }

    /// Returns whether no key has a holder, a waiter, or members of a pool.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of keys that the tables can hold without growing.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn room(&self) -> usize {
        self.store.stripes.iter().map(|stripe| stripe.slots.capacity()).sum()
    }

    fn now(&self) -> Mono {
        self.store.clock.get_or_init(Clock::current).now()
    }

    fn attempt(&self, request: &Request) -> StepResult<AcquireReply> {
        // A first attempt reuses the time that was read just before it. If the attempt was delayed, its lease is
        // shorter, which is safe. Only `Wait` is always a first attempt: a try keeps its intent when core retries it.
        let now = if request.intent == Intent::Wait { request.first_sent } else { self.now() };
        let mut guard = self.store.stripes.of(&request.key);
        let LockTable { slots, token } = &mut *guard;
        self.store.withdrawn.check(request.lease_id, || self.now())?;
        let slot = slots.entry(request.key.hash64(), |slot| slot.key == request.key, |slot| slot.key.hash64());
        let entry = match slot {
            hash_table::Entry::Vacant(_) if request.choice.named().is_some() => return Ok(AcquireReply::NoMember),
            hash_table::Entry::Vacant(_) if request.mode == Mode::Member && request.intent == Intent::Try => {
                return Ok(AcquireReply::Busy(Busy::default()));
            }
            hash_table::Entry::Vacant(vacant) if request.mode == Mode::Member => {
                &mut vacant.insert(KeyEntry { key: request.key.clone(), entry: LockEntry::pool() }).into_mut().entry
            }
            hash_table::Entry::Vacant(vacant) => {
                let held = MemoryLease::new(token, request.lease_id, request.owner.clone(), now, request.until(now));
                let grant = held.grant();
                vacant.insert(KeyEntry { key: request.key.clone(), entry: LockEntry::new(held, request.mode) });
                return Ok(AcquireReply::Granted(grant));
            }
            hash_table::Entry::Occupied(occupied) => &mut occupied.into_mut().entry,
        };
        if let Some(held) = entry.held_by(request.lease_id, now) {
            // A delayed first attempt must not shorten a lease that was renewed since.
            held.expires = held.expires.max(request.until(now));
            held.heard = now;
            if let Some(grant) = entry.grant(request.lease_id) {
                return Ok(AcquireReply::Granted(grant));
            }
        }
        if request.choice.named().is_some_and(|member| entry.holder_of(member).is_none()) {
            return Ok(AcquireReply::NoMember);
        }
        if request.intent != Intent::Try {
            entry.enqueue(request, now);
        }
        let after = entry.settle(token, Some(request), now);
        let answer = match entry.grant(request.lease_id) {
            Some(grant) => AcquireReply::Granted(grant),
            None => AcquireReply::Busy(busy(entry, request, now)),
        };
        if entry.is_unused() {
            // A pool without members has lost its last waiter.
            slots.find_entry(request.key.hash64(), |slot| slot.key == request.key).map(|found| found.remove()).ok();
        }
        drop(guard);
        after.run();
        Ok(answer)
    }

    fn free(&self, claim: &Claim) -> ReleaseReply {
        let stripe = self.store.stripes.of(&claim.key);
        if claim.in_doubt {
            self.store.withdrawn.note(claim.lease_id, self.now());
        }
        ReleaseReply::of(claim, self.free_in(stripe, &claim.key, claim.lease_id))
    }

    /// Removes the lease or the waiter with this ID, and admits the next waiters. Returns the token of the released
    /// lease, if any.
    fn free_in(&self, mut stripe: MutexGuard<'_, LockTable>, key: &Key, lease_id: LeaseId) -> Option<FencingToken> {
        let LockTable { slots, token } = &mut *stripe;
        let mut found = slots.find_entry(key.hash64(), |slot| slot.key == *key).ok()?;
        let entry = &mut found.get_mut().entry;
        let released = entry.remove(lease_id);
        let after = (!entry.waiters.is_empty()).then(|| {
            let left = if released.is_some() { None } else { entry.remove_waiter(lease_id) };
            let mut after = entry.settle(token, None, self.now());
            after.gone.extend(left);
            after
        });
        if entry.is_unused() {
            found.remove();
            shrink_if_sparse(slots, |slot| slot.key.hash64());
        }
        drop(stripe);
        after.into_iter().for_each(After::run);
        released
    }

    fn extend(&self, claim: &Claim) -> RenewReply {
        let now = self.now();
        let mut stripe = self.store.stripes.of(&claim.key);
        let LockTable { slots, token } = &mut *stripe;
        let slot = slots.find_mut(claim.key.hash64(), |slot| slot.key == claim.key);
        let Some(KeyEntry { entry, .. }) = slot else { return RenewReply::NotHeld };
        let waiters = u32::try_from(entry.waiters.len()).unwrap_or(u32::MAX);
        let held = entry.held_by(claim.lease_id, now).filter(|held| claim.matches_token(held.token));
        let Some(held) = held else { return RenewReply::NotHeld };
        held.heard = now;
        held.expires = claim.ttl.duration().map_or(Mono::NEVER, |ttl| now.after(ttl));
        let expires = held.expires;
        let held = held.token;
        entry.holders.expires_by(expires);
        let more = claim.reserve.map(|count| {
            let first = FencingToken::new(*token + 1);
            *token += u64::from(count.get());
            ReservedTokens { first, count }
        });
        let after = if entry.downgrade(claim.mode) { entry.settle(token, None, now) } else { After::default() };
        drop(stripe);
        after.run();
        RenewReply::held(Validity::Until(expires), Some(held)).with_reserved(more).with_waiters(waiters)
    }

    fn with_entry<T>(&self, key: &Key, at: impl FnOnce(&LockEntry) -> T) -> Option<T> {
        let stripe = self.store.stripes.of(key);
        Some(at(&stripe.slots.find(key.hash64(), |slot| slot.key == *key)?.entry))
    }

    fn poll_wait(&self, request: &Request, waker: &Waker) -> Poll<WaitReply> {
        let now = self.now();
        let mut stripe = self.store.stripes.of(&request.key);
        let slot = stripe.slots.find_mut(request.key.hash64(), |slot| slot.key == request.key);
        let Some(KeyEntry { entry, .. }) = slot else { return Poll::Ready(WaitReply::Retry) };
        if let Some(held) = entry.held_by(request.lease_id, now) {
            (held.expires, held.heard) = (request.until(now), now);
            if let Some(grant) = entry.grant(request.lease_id) {
                return Poll::Ready(WaitReply::Granted(grant));
            }
        }
        match entry.waiters.iter_mut().rev().find(|waiter| waiter.lease_id == request.lease_id) {
            Some(waiter) => {
                waiter.seen = now;
                let before = waiter.waker.replace(waker.clone());
                drop(stripe);
                drop(before);
                Poll::Pending
            }
            None => Poll::Ready(WaitReply::Retry),
        }
    }
}

/// Returns the holder that blocks `request`, and the time until the next poll.
fn busy(entry: &LockEntry, request: &Request, now: Mono) -> Busy {
    let in_the_way = request.choice.named().and_then(|member| entry.holder_of(member)?);
    let holders = entry.holders.iter().filter(|held| in_the_way.is_none_or(|lease_id| lease_id == held.lease_id));
    let first = holders.min_by_key(|held| held.expires);
    let holder = first.map(|held| Arc::new(held.holder(now)));
    let soonest = first.map(|held| held.expires.since(now));
    // A pool without members has no holder. Its waiters must poll anyway to keep their positions.
    let soonest = soonest.or(entry.members.is_some().then_some(PROVISIONAL));
    let place = entry.waiters.iter().rposition(|waiter| waiter.lease_id == request.lease_id);
    let busy = Busy::new(holder, soonest.map(|left| left.clamp(Duration::from_millis(1), PROVISIONAL)));
    busy.position(place.and_then(|place| u32::try_from(place).ok()).unwrap_or(0))
}

impl Drop for MemoryStore {
    fn drop(&mut self) {
        let highest = self.stripes.iter().map(|stripe| stripe.token).max().unwrap_or(0);
        HIGHEST_TOKEN.fetch_max(highest, Ordering::Relaxed);
    }
}

/// The highest token of any dropped store in this process. New stores start above it.
static HIGHEST_TOKEN: AtomicU64 = AtomicU64::new(0);

impl AsyncLock for MemoryLock {
    fn capabilities(&self) -> &Capabilities {
        &CAPABILITIES
    }

    fn max_in_flight(&self) -> usize {
        usize::MAX
    }

    fn try_acquire_now(&self, request: &Request) -> Option<StepResult<AcquireReply>> {
        Some(self.attempt(request))
    }

    fn release_now(&self, claim: &Claim) -> Option<StepResult<ReleaseReply>> {
        Some(Ok(self.free(claim)))
    }

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        self.attempt(request)
    }

    async fn wait(&self, request: &Request) -> StepResult<WaitReply> {
        Ok(poll_fn(|cx| self.poll_wait(request, cx.waker())).await)
    }

    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        claims.iter().map(|claim| Ok(self.extend(claim))).collect()
    }

    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        Ok(self.free(claim))
    }

    async fn inspect(&self, key: &Key) -> StepResult<LockState> {
        let now = self.now();
        let state = |entry: &LockEntry| {
            let mut holders = entry.holders.live(now).map(|held| Arc::new(held.holder(now)));
            let state = LockState::new(holders.next(), Some(entry.waiters.len() as u64));
            state.shared_with(holders.collect())
        };
        Ok(self.with_entry(key, state).unwrap_or_else(|| LockState::new(None, Some(0))))
    }

    async fn event(&self) -> Event {
        self.losses.next().await
    }

    async fn ping(&self) -> StepResult<()> {
        Ok(())
    }

    fn extensions(&self) -> Extensions<'_> {
        Extensions::default().with_revoke(self).with_values(self).with_pools(self).with_list(self).with_transfer(self)
    }
}

/// Lists the keys of one stripe per page.
impl LockList for MemoryLock {
    fn scan<'a>(&'a self, prefix: &'a str, from: Option<&'a str>) -> BoxFuture<'a, StepResult<Keys>> {
        let number = from.and_then(|from| from.parse().ok()).unwrap_or(0);
        let stripes = &self.store.stripes;
        let listed = |slot: &&KeyEntry| !slot.key.is_pool() && slot.key.as_str().starts_with(prefix);
        let keys = stripes.at(number).slots.iter().filter(listed).map(|slot| slot.key.as_str().to_owned()).collect();
        let next = (number + 1 < stripes.len()).then(|| (number + 1).to_string());
        Box::pin(ready(Ok(Keys { keys, next })))
    }
}

impl Revoke for MemoryLock {
    fn revoke<'a>(&'a self, key: &'a Key, seen: Option<LeaseId>) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(async move {
            let now = self.now();
            let lease_ids = |entry: &LockEntry| {
                let held = entry.holders.live(now).map(|held| held.lease_id);
                held.filter(|lease_id| seen.is_none_or(|seen| seen == *lease_id)).collect()
            };
            let mut lease_ids: Vec<LeaseId> = self.with_entry(key, lease_ids).unwrap_or_default();
            lease_ids
                .retain(|lease_id| self.free(&Claim::for_release(key.clone(), *lease_id)) == ReleaseReply::Released);
            let any = !lease_ids.is_empty();
            self.losses.report(lease_ids);
            Ok(any)
        })
    }
}

impl ValueStore for MemoryLock {
    fn value<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<Option<String>>> {
        Box::pin(async move { Ok(lock(&self.store.values).get(key, self.now()).map(str::to_owned)) })
    }

    fn change<'a>(&'a self, key: &'a Key, change: &'a ValueChange) -> BoxFuture<'a, StepResult<bool>> {
        Box::pin(async move { Ok(lock(&self.store.values).change(key, change, self.now())) })
    }

    fn update<'a>(&'a self, claim: &'a Claim, value: &'a str, keep: Ttl) -> BoxFuture<'a, StepResult<RenewReply>> {
        Box::pin(async move {
            // Lock the values before checking the lease. Otherwise this call could overwrite the value of a later
            // holder.
            let mut values = lock(&self.store.values);
            let renewed = self.extend(claim);
            if let RenewReply::Held { .. } = renewed {
                values.set(&claim.key, value, keep, self.now());
            }
            Ok(renewed)
        })
    }
}

impl Default for MemoryLock {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for MemoryLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryLock").field("keys", &self.len()).finish()
    }
}
