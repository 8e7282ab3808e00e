//! Members of a pool that are locked by their names, if the backend has pools.

use std::{collections::HashSet, fmt, time::Duration};

use tokio::task::JoinHandle;

use super::{Suite, locker};
use crate::{
    backend::AsyncLock,
    error::lock_error::LockError,
    locks::{Pool, PoolGuard},
};

impl<B: AsyncLock, F: AsyncFn() -> B> Suite<F> {
    /// A member has one holder, whether it was requested by name or chosen by the store. Names that are not in the pool
    /// are rejected.
    pub async fn a_member_is_locked_by_its_name(&self) {
        let Some((pool, other)) = self.two_pools("named").await else { return };
        no_member(pool.member("a").acquire().await, "a");
        pool.assign(["a", "b", "c"]).await.expect("a change");
        let named = pool.member("b").acquire().await.expect("a free member");
        assert_eq!(named.member(), "b");
        assert!(other.member("b").acquire_if_free().await.expect("an answer").is_none(), "b is held twice");
        let any = [other.acquire().await, pool.acquire().await].map(|guard| guard.expect("a free member"));
        assert_eq!(HashSet::from(any.each_ref().map(|guard| guard.member())), HashSet::from(["a", "c"]));
        assert!(other.acquire_if_free().await.expect("an answer").is_none(), "b is held twice");
        assert!(other.member("a").acquire_if_free().await.expect("an answer").is_none(), "a is held twice");
        let state = other.member("b").inspect().await.expect("an answer");
        assert_eq!(state.holder.and_then(|holder| holder.token), Some(named.fencing_token()));
        assert_eq!(other.health().await.expect("an answer").locked, 3);
        no_member(other.member("d").acquire_if_free().await, "d");
        no_member(other.member("d").inspect().await, "d");
        named.release().await.expect("a release");
        assert_eq!(other.member("b").acquire().await.expect("a released member").member(), "b");
        drop(any);
        self.both_cleared(&pool, &other).await;
    }

    /// A waiter for a specific member does not delay requests for other members. It is served before later waiters that
    /// accept any member.
    pub async fn a_waiter_for_one_member_delays_no_other(&self) {
        let Some((pool, other)) = self.two_pools("apart").await else { return };
        pool.assign(["a", "b"]).await.expect("a change");
        let a = pool.member("a").acquire().await.expect("a free member");
        let named = waiter(&other, Some("a"), 1).await;
        for requester in [&pool, &other] {
            let any = requester.acquire().await.expect("b is free");
            assert_eq!(any.member(), "b");
            any.release().await.expect("a release");
            requester.member("b").acquire().await.expect("b is free").release().await.expect("a release");
        }
        let b = pool.acquire().await.expect("b is free");
        let later = waiter(&pool, None, 2).await;
        b.release().await.expect("a release");
        let b = granted(later, "b").await;
        let later = waiter(&pool, None, 2).await;
        a.release().await.expect("a release");
        let a = granted(named, "a").await;
        assert!(!later.is_finished(), "served before an earlier waiter");
        b.release().await.expect("a release");
        drop((a, granted(later, "b").await));
        self.both_cleared(&pool, &other).await;
    }

    /// An earlier waiter for any member is served before a later waiter for a specific member.
    pub async fn a_waiter_for_one_member_has_no_precedence(&self) {
        let Some((pool, other)) = self.two_pools("precedence").await else { return };
        pool.assign(["a"]).await.expect("a change");
        let held = pool.acquire().await.expect("a free member");
        let any = waiter(&pool, None, 1).await;
        let named = waiter(&other, Some("a"), 2).await;
        held.release().await.expect("a release");
        let any = granted(any, "a").await;
        assert!(!named.is_finished(), "served before an earlier waiter");
        any.release().await.expect("a release");
        drop(granted(named, "a").await);
        self.both_cleared(&pool, &other).await;
    }

    /// A wait for a member ends with an error if the member is taken out of the pool. The current holder keeps its
    /// lease.
    pub async fn a_wait_ends_if_its_member_is_removed(&self) {
        let Some((pool, other)) = self.two_pools("taken out by name").await else { return };
        pool.assign(["a", "b"]).await.expect("a change");
        let held = pool.member("a").acquire().await.expect("a free member");
        let waiting = waiter(&other, Some("a"), 1).await;
        pool.shrink(["a"]).await.expect("a change");
        no_member(waiting.await.expect("no panic"), "a");
        assert!(held.is_held());
        drop(held);
        self.both_cleared(&pool, &other).await;
    }

    /// Returns handles to the same pool from two clients, or `None` if the backend has no pools.
    async fn two_pools(&self, case: &str) -> Option<(Pool, Pool)> {
        let here = self.client().await;
        let there = self.client().await;
        here.extensions().pools?;
        Some((self.pool(&locker(here), case), self.pool(&locker(there), case)))
    }

    async fn both_cleared(&self, pool: &Pool, other: &Pool) {
        let lockers = [pool, other].map(|pool| pool.locker().expect("its locker"));
        self.cleared(&lockers, pool).await;
    }
}

/// Spawns a task that waits for `member`, or for any member if `None`. Returns once the store's waiter count equals
/// `waiters`.
async fn waiter(pool: &Pool, member: Option<&'static str>, waiters: u64) -> JoinHandle<Result<PoolGuard, LockError>> {
    let requester = pool.clone();
    let waiting = tokio::spawn(async move {
        match member {
            Some(member) => requester.member(member).acquire().await,
            None => requester.acquire().await,
        }
    });
    while pool.health().await.expect("an answer").waiters != waiters {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    waiting
}

async fn granted(waiting: JoinHandle<Result<PoolGuard, LockError>>, member: &str) -> PoolGuard {
    let guard = waiting.await.expect("no panic").expect("a member");
    assert_eq!(guard.member(), member);
    guard
}

fn no_member<T: fmt::Debug>(outcome: Result<T, LockError>, name: &str) {
    match outcome {
        Err(LockError::NoMember { member, .. }) => assert_eq!(&*member, name),
        other => panic!("{name} is no member: {other:?}"),
    }
}
