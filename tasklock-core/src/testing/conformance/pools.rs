//! Pools, if the backend has them.

use std::{
    collections::HashSet,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::task::JoinSet;

use super::{ROUNDING_TOLERANCE, Suite, UNRENEWED_TTL, fenced_after, locker};
use crate::{
    backend::{
        AcquireReply, AsyncLock, Claim, Grant, Intent, PoolChange, PoolStore, ReleaseReply, RenewReply, Request,
        StepResult, capabilities::Fencing,
    },
    locker::locker::Locker,
    locks::Pool,
    model::{holder::Owner, key::name::Key, mode::Mode, token::FencingToken},
    policy::options::{Renew, Ttl},
    runtime::mutex,
    testing::{Stopwatch, poll_times, until_quiet},
};

/// More members than a backend changes in one call or returns on one page.
const MANY: usize = 1_000;

impl<B: AsyncLock, F: AsyncFn() -> B> Suite<F> {
    /// Each member has one holder at a time. A repeated request returns its first grant, and tokens rise.
    pub async fn a_member_has_one_holder(&self) {
        let here = self.client().await;
        let there = self.client().await;
        let Some(pool_store) = here.extensions().pools else { return };
        let key = self.pool_key("alone");
        change(pool_store, &key, PoolChange::Assign(names(["a", "b"]))).await;
        let [one, two, three] = [(); 3].map(|()| request(&key, Intent::Try));
        let first = granted(here.try_acquire(&one).await, "two free members");
        let second = granted(there.try_acquire(&two).await, "one free member");
        assert_ne!(first.member, second.member, "one member was granted twice");
        assert_rising(&first, &second);
        let again = granted(there.try_acquire(&two).await, "the same lease ID again");
        assert_eq!(
            (&again.member, again.token),
            (&second.member, second.token),
            "the same lease ID got something else"
        );
        busy(here.try_acquire(&three).await, "a pool without a free member");
        for (store, request) in [(&here, &one), (&there, &two)] {
            let renewed = store.renew(&[Claim::of(request)]).await;
            assert!(matches!(renewed[..], [Ok(RenewReply::Held { .. })]), "a holder cannot renew: {renewed:?}");
        }
        self.clean(&here, &one).await;
        let third = granted(here.try_acquire(&three).await, "a member that was given back");
        assert_eq!(third.member, first.member);
        assert_rising(&second, &third);
        self.clean(&here, &three).await;
        self.clean(&there, &two).await;
        self.empty(&here, &key).await;
    }

    /// A repeated or late release does not end the lease of the next holder.
    pub async fn a_late_release_frees_no_member(&self) {
        let store = self.client().await;
        let Some(pool_store) = store.extensions().pools else { return };
        let key = self.pool_key("stale");
        change(pool_store, &key, PoolChange::Assign(names(["a"]))).await;
        let [first, second, third] = [(); 3].map(|()| request(&key, Intent::Try));
        granted(store.try_acquire(&first).await, "a free member");
        self.clean(&store, &first).await;
        granted(store.try_acquire(&second).await, "a member that was given back");
        self.assert_release(&store, &Claim::of(&first), ReleaseReply::NotHeld).await;
        let renewed = store.renew(&[Claim::of(&first)]).await;
        assert!(matches!(renewed[..], [Ok(RenewReply::NotHeld)]), "renewed after it was given back: {renewed:?}");
        busy(store.try_acquire(&third).await, "a member that a stale give-back must not free");
        // The same applies to a release without a grant, and to a withdrawal that arrives before its attempt.
        self.assert_release(&store, &Claim::of(&third), ReleaseReply::NotHeld).await;
        let withdrawn = request(&key, Intent::Wait);
        let mut claim = Claim::of(&withdrawn);
        claim.in_doubt = true;
        self.assert_release(&store, &claim, ReleaseReply::NotHeld).await;
        self.clean(&store, &second).await;
        if let Ok(AcquireReply::Granted(_)) = store.try_acquire(&withdrawn).await {
            panic!("a withdrawn lease ID was granted a member");
        }
        granted(store.try_acquire(&third).await, "a free member");
        self.clean(&store, &third).await;
        self.empty(&store, &key).await;
    }

    /// If a holder does not renew its lease, the next waiter gets the member after the ttl. The former holder notices
    /// the loss, and its late release has no effect.
    pub async fn a_member_without_renewals_expires(&self) {
        let here = self.client().await;
        let there = self.client().await;
        if here.extensions().pools.is_none() {
            return;
        }
        let here = locker(here);
        let there = locker(there);
        let pool = self.pool(&here, "silent");
        let other = self.pool(&there, "silent");
        pool.assign(["a", "b"]).await.expect("a change");
        let _kept = other.acquire().await.expect("a free member");
        let silent = pool.clone().ttl(UNRENEWED_TTL).renew(Renew::Off);
        let watch = Stopwatch::start();
        let silent = silent.acquire().await.expect("a free member");
        let next = other.acquire().await.expect("a member whose holder went silent");
        assert!(silent.remaining() <= watch.wall_gain(), "two holders {watch}");
        assert_eq!(next.member(), silent.member());
        assert!(fenced_after(&next, &silent), "tokens went back over an expiry");
        silent.release().await.expect("an answer");
        assert!(
            other.acquire_if_free().await.expect("an answer").is_none(),
            "a late give-back freed what is another's"
        );
        assert!(next.is_held());
        drop(next);
        drop(_kept);
        self.cleared(&[&here, &there], &pool).await;
    }

    /// Waiters are notified and served in order, if the backend declares the capability `fair`.
    pub async fn waiters_for_a_member_are_served_in_order(&self) {
        let store = self.client().await;
        let Some(pool_store) = store.extensions().pools else { return };
        if !store.capabilities().fair {
            return;
        }
        let key = self.pool_key("order");
        change(pool_store, &key, PoolChange::Assign(names(["a", "b"]))).await;
        let holders = [(); 2].map(|()| request(&key, Intent::Try));
        for holder in &holders {
            granted(store.try_acquire(holder).await, "a free member");
        }
        let mut waiters = Vec::new();
        for _ in 0..5 {
            let store = self.client().await;
            let request = request(&key, Intent::Wait);
            busy(store.try_acquire(&request).await, "a pool without a free member");
            waiters.push((store, request));
        }
        self.clean(&store, &holders[0]).await;
        for (store, request) in &mut waiters {
            busy(store.try_acquire(&self::request(&key, Intent::Try)).await, "a member that others wait for");
            let told = tokio::time::timeout(super::TTL, store.wait(request)).await;
            assert!(matches!(told, Ok(Ok(_))), "a member was given back, and the first was not told: {told:?}");
            request.intent = Intent::Poll { attempt: 1 };
            granted(store.try_acquire(request).await, "a member to whoever came first");
            self.clean(store, request).await;
        }
        self.clean(&store, &holders[1]).await;
        self.empty(&store, &key).await;
    }

    /// Tasks can wait for a member of an empty pool. New members go to the waiters.
    pub async fn waiters_get_added_members(&self) {
        let store = self.client().await;
        if store.extensions().pools.is_none() {
            return;
        }
        let lock = locker(store);
        let pool = self.pool(&lock, "added");
        assert!(pool.acquire_if_free().await.expect("an answer").is_none(), "a pool without members");
        let others = [locker(self.client().await), locker(self.client().await), locker(self.client().await)];
        let mut waiting = JoinSet::new();
        for other in &others {
            let pool = self.pool(other, "added");
            waiting.spawn(async move { pool.acquire().await.expect("a member, once there is one") });
        }
        while pool.health().await.expect("an answer").waiters < others.len() as u64 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        pool.extend(["a"]).await.expect("a change");
        let first = waiting.join_next().await.expect("a waiter").expect("no panic");
        assert_eq!(first.member(), "a");
        pool.assign(["a", "b", "c"]).await.expect("a change");
        let second = waiting.join_next().await.expect("a waiter").expect("no panic");
        let third = waiting.join_next().await.expect("a waiter").expect("no panic");
        let members: HashSet<&str> = [&first, &second, &third].map(|guard| guard.member()).into();
        assert_eq!(members, HashSet::from(["a", "b", "c"]));
        drop((first, second, third));
        let lockers: Vec<&Locker> = others.iter().chain([&lock]).collect();
        self.cleared(&lockers, &pool).await;
    }

    /// The holder of a removed member keeps it until the release. If the member is added again before that, it is still
    /// held.
    pub async fn a_removed_member_is_held_until_its_release(&self) {
        let store = self.client().await;
        let Some(pool_store) = store.extensions().pools else { return };
        let key = self.pool_key("taken out");
        change(pool_store, &key, PoolChange::Assign(names(["a"]))).await;
        for (out, back) in [
            (PoolChange::Shrink(names(["a"])), PoolChange::Extend(names(["a", "b"]))),
            (PoolChange::Assign(Vec::new()), PoolChange::Assign(names(["b", "a"]))),
        ] {
            change(pool_store, &key, PoolChange::Assign(names(["a"]))).await;
            let [holder, other, third] = [(); 3].map(|()| request(&key, Intent::Try));
            assert_eq!(granted(store.try_acquire(&holder).await, "a free member").member.as_deref(), Some("a"));
            change(pool_store, &key, out.clone()).await;
            assert_eq!(pool_store.health(&key).await.expect("an answer").members(), 0);
            busy(store.try_acquire(&other).await, "a pool without members");
            let renewed = store.renew(&[Claim::of(&holder)]).await;
            assert!(matches!(renewed[..], [Ok(RenewReply::Held { .. })]), "lost for being taken out: {renewed:?}");
            change(pool_store, &key, back.clone()).await;
            let state = pool_store.inspect(&key, &names(["a", "b", "c"])).await.expect("an answer");
            assert!(state[0].as_ref().is_some_and(|a| !a.is_free()), "put in again, and not held: {state:?}");
            assert!(
                state[1].as_ref().is_some_and(crate::model::holder::LockState::is_free) && state[2].is_none(),
                "{state:?}"
            );
            assert_eq!(granted(store.try_acquire(&other).await, "b is free").member.as_deref(), Some("b"));
            busy(store.try_acquire(&third).await, "a is held still");
            change(pool_store, &key, out).await;
            self.clean(&store, &holder).await;
            change(pool_store, &key, PoolChange::Shrink(names(["b"]))).await;
            self.clean(&store, &other).await;
            busy(store.try_acquire(&third).await, "members that are gone");
            assert_eq!(pool_store.health(&key).await.expect("an answer").members(), 0);
        }
        self.empty(&store, &key).await;
    }

    /// All clients see the latest members of a pool, the number of held members, and their holders.
    pub async fn a_pool_lists_its_members(&self) {
        let here = self.client().await;
        let there = self.client().await;
        if here.extensions().pools.is_none() {
            return;
        }
        let here = locker(here);
        let there = locker(there);
        let pool = self.pool(&here, "tell");
        let other = self.pool(&there, "tell");
        assert!(other.is_empty().await.expect("an answer"));
        let numbers = |range: std::ops::Range<usize>| range.map(|number| format!("member {number}"));
        pool.assign(numbers(0..MANY)).await.expect("a change");
        assert_eq!(other.len().await.expect("an answer"), MANY as u64);
        let all: HashSet<String> = numbers(0..MANY).collect();
        let told: HashSet<String> = other.members().await.expect("members").iter().map(|m| m.to_string()).collect();
        assert_eq!(told, all);
        let mut scan = other.scan();
        let mut scanned = HashSet::new();
        while let Some(page) = scan.next().await.expect("a page") {
            scanned.extend(page.iter().map(|member| member.to_string()));
        }
        assert_eq!(scanned, all);
        pool.extend(numbers(MANY / 2..MANY + 10)).await.expect("a change");
        other.shrink(numbers(0..10)).await.expect("a change");
        let guard = pool.acquire().await.expect("a member");
        let health = other.health().await.expect("an answer");
        assert_eq!((health.locked, health.free, health.waiters), (1, MANY as u64 - 1, 0));
        let who = other.inspect_all([guard.member(), "member 0", "member 1001"]).await.expect("an answer");
        let [(_, Some(held)), (_, None), (_, Some(free))] = &who[..] else { panic!("{who:?}") };
        let holder = held.holder.as_ref().expect("a holder");
        assert_eq!(holder.token, Some(guard.fencing_token()), "told under another token");
        assert!(holder.remaining.is_some_and(|left| !left.is_zero() && left <= Duration::from_secs(31)), "{holder:?}");
        assert_eq!(holder.owner, Owner::this_process(), "told under another owner");
        assert!(
            holder.silent.is_none_or(|silent| silent <= guard.held() + ROUNDING_TOLERANCE),
            "silent for {:?}",
            holder.silent
        );
        assert!(free.is_free());
        assert!(other.contains("member 1001").await.expect("an answer"));
        // A lock with the name of the pool is independent of it.
        let lock = there.acquire_if_free(self.name("tell")).await.expect("an answer").expect("nobody holds the lock");
        drop((lock, guard));
        other.assign(["a"]).await.expect("a change");
        assert_eq!(pool.members().await.expect("members").len(), 1);
        self.cleared(&[&here, &there], &pool).await;
    }

    /// With `affinity`, a user gets its last member again if that is free. Without it, the member that has been free
    /// for the longest time is granted.
    pub async fn affinity_prefers_the_last_member(&self) {
        let store = self.client().await;
        if store.extensions().pools.is_none() {
            return;
        }
        let lock = locker(store);
        let pool = self.pool(&lock, "affinity");
        pool.assign(["a", "b", "c"]).await.expect("a change");
        let named = pool.clone().affinity("tenant 7");
        let guard = named.acquire().await.expect("a member");
        let had = guard.member().to_owned();
        guard.release().await.expect("a release");
        for _ in 0..4 {
            // The other members take turns, and each time `named` gets its own member again.
            let guard = pool.acquire().await.expect("a member");
            assert_ne!(guard.member(), had, "the one that is free for the shortest time");
            guard.release().await.expect("a release");
            let guard = named.acquire().await.expect("a member");
            assert_eq!(guard.member(), had);
            guard.release().await.expect("a release");
        }
        let all = [pool.acquire().await, pool.acquire().await].map(|guard| guard.expect("a member"));
        let taken = pool.acquire().await.expect("a member");
        assert_eq!(taken.member(), had);
        let [one, two] = all;
        one.release().await.expect("a release");
        let other = named.acquire().await.expect("another, since its own is held");
        assert_ne!(other.member(), had);
        drop((other, taken, two));
        assert!(pool.clone().affinity("").acquire().await.is_err(), "a name that is none");
        self.cleared(&[&lock], &pool).await;
    }

    /// Many tasks of two clients share a few members. No member ever has two holders, and tokens rise.
    pub async fn many_tasks_share_few_members(&self) {
        let store = self.client().await;
        if store.extensions().pools.is_none() {
            return;
        }
        let strong = store.capabilities().fencing == Fencing::Strong;
        let lockers = [locker(store), locker(self.client().await)];
        let pools = [self.pool(&lockers[0], "many"), self.pool(&lockers[1], "many")];
        pools[0].assign(["a", "b", "c"]).await.expect("a change");
        let seen = Arc::new(Mutex::new((HashSet::new(), FencingToken::NONE)));
        let mut tasks = JoinSet::new();
        for task in 0..9 {
            let pool = pools[task % 2].clone();
            let seen = seen.clone();
            let pool = if task % 3 == 0 { pool.affinity(format!("task {task}")) } else { pool };
            let errors = self.errors.clone();
            tasks.spawn(async move {
                for _ in 0..8 {
                    let guard = pool.acquire().await.expect("a member");
                    let member = guard.member().to_owned();
                    {
                        let mut seen = mutex::lock(&seen);
                        assert!(seen.0.insert(member.clone()), "{member} is held twice");
                        seen.1 = seen.1.max(guard.fencing_token());
                    }
                    tokio::task::yield_now().await;
                    mutex::lock(&seen).0.remove(&member);
                    if task % 4 != 0 {
                        errors.accept(guard.release().await);
                    }
                }
            });
        }
        while let Some(task) = tasks.join_next().await {
            task.expect("no task fails");
        }
        let highest = mutex::lock(&seen).1;
        let last = pools[0].acquire().await.expect("a member");
        assert!(!strong || last.fencing_token() > highest, "tokens went back");
        drop(last);
        self.cleared(&lockers.each_ref(), &pools[0]).await;
    }

    /// An acquisition that is dropped after any poll leaves no holder and no waiter. This holds whether a member is
    /// free, held, or released in the meantime.
    pub async fn dropped_waits_for_members_leave_nothing(&self) {
        let store = self.client().await;
        if store.extensions().pools.is_none() {
            return;
        }
        let here = locker(store);
        let there = locker(self.client().await);
        let pool = self.pool(&here, "cancel");
        let other = self.pool(&there, "cancel");
        pool.assign(["a"]).await.expect("a change");
        for released_after in [0, 1, 2, 3, usize::MAX] {
            let most = if released_after == usize::MAX { 6 } else { 100 };
            for polls in 0..most {
                let mut blocker = None;
                if released_after > 0 {
                    blocker = Some(other.acquire().await.expect("a free member"));
                }
                let done = {
                    let mut acquisition = pin!(pool.acquire());
                    let first = poll_times(acquisition.as_mut(), polls.min(released_after)).await;
                    if polls > released_after {
                        blocker = None;
                    }
                    let after = polls.saturating_sub(released_after);
                    let then = if first.is_none() { poll_times(acquisition.as_mut(), after).await } else { None };
                    first.or(then).map(|outcome| drop(outcome.expect("a member"))).is_some()
                };
                drop(blocker);
                until_quiet(&here).await;
                until_quiet(&there).await;
                let health = other.health().await.expect("an answer");
                let at = format!("given back after {released_after}, dropped after {polls}");
                assert_eq!((health.locked, health.free, health.waiters), (0, 1, 0), "{at}: left something");
                assert_eq!(here.stats(), crate::driver::inspect::Stats::default(), "{at}: left something");
                if done {
                    break;
                }
            }
        }
        self.cleared(&[&here, &there], &pool).await;
    }

    pub(super) fn pool_key(&self, case: &str) -> Key {
        self.key(case).for_pool()
    }

    pub(super) fn pool(&self, locker: &Locker, case: &str) -> Pool {
        locker.pool(self.name(case))
    }

    pub(super) async fn empty(&self, store: &B, key: &Key) {
        let pool_store = store.extensions().pools.expect("the power");
        change(pool_store, key, PoolChange::Assign(Vec::new())).await;
    }

    pub(super) async fn cleared(&self, lockers: &[&Locker], pool: &Pool) {
        for locker in lockers {
            until_quiet(locker).await;
        }
        pool.clear().await.expect("a change");
        assert!(pool.is_empty().await.expect("an answer"), "cleared, and not empty");
    }
}

fn request(key: &Key, intent: Intent) -> Request {
    let request = super::request(key, intent);
    Request { mode: Mode::Member, ttl: Ttl::For(super::TTL), ..request }
}

async fn change(pool_store: &dyn PoolStore, key: &Key, change: PoolChange) {
    pool_store.change(key, &change).await.expect("a change");
}

fn names<const N: usize>(names: [&str; N]) -> Vec<Arc<str>> {
    names.map(Arc::from).into()
}

fn granted(outcome: StepResult<AcquireReply>, what: &str) -> Grant {
    match outcome {
        Ok(AcquireReply::Granted(grant)) => {
            assert!(grant.member.is_some(), "{what}: granted, and no member told");
            grant
        }
        other => panic!("{what}: not granted: {other:?}"),
    }
}

fn busy(outcome: StepResult<AcquireReply>, what: &str) {
    super::busy(outcome, what);
}

fn assert_rising(before: &Grant, after: &Grant) {
    assert!(after.token.is_none() || after.token > before.token, "{:?} after {:?}", after.token, before.token);
}
