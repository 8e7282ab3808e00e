//! Locks that core builds from single locks: several keys, and reentrant locks.

use std::{pin::pin, time::Duration};

use tokio::task::JoinSet;

use super::{Suite, locker};
use crate::{
    backend::AsyncLock,
    locker::locker::Locker,
    testing::{poll_times, until_quiet},
};

/// The ttl for `all` and `any`. It is short, because the duplicate of a rejected request may acquire a lock that nobody
/// releases.
const SHORT: Duration = Duration::from_secs(5);

impl<B: AsyncLock, F: AsyncFn() -> B> Suite<F> {
    /// `Locker::all` acquires all keys or none, whether or not the store can do so in one step.
    pub async fn several_keys_are_acquired_together_or_not_at_all(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let names = ["c", "a", "b"].map(|name| self.name(&format!("several {name}")));
        let all = here.all(&names).ttl(SHORT);
        let first = all.acquire().await.expect("free keys");
        assert!(first.is_held() && first.len() == 3, "{first:?}");
        for name in &names {
            let taken = there.acquire_if_free(name).await.expect("an answer");
            assert!(taken.is_none(), "{name} is held with others, and free");
        }
        first.release().await.expect("a release");
        let held = there.acquire(&names[2]).await.expect("a key that was released with others");
        assert!(all.acquire_if_free().await.expect("an answer").is_none(), "one of three is held");
        until_quiet(&here).await;
        for name in &names[..2] {
            there.acquire(name).await.expect("a key that was not taken").release().await.expect("a release");
        }
        let (waiting, ()) = tokio::join!(all.acquire(), async {
            held.release().await.expect("a release");
        });
        waiting.expect("free keys").release().await.expect("a release");
        self.clean_after(&[here, there]).await;
    }

    /// Tasks that need the same keys in different orders do not block each other for ever.
    pub async fn keys_in_different_orders_cause_no_deadlock(&self) {
        let lockers = [locker(self.client().await), locker(self.client().await)];
        let names = ["x", "y", "z"].map(|name| self.name(&format!("same {name}")));
        let mut tasks = JoinSet::new();
        for task in 0..4 {
            let mut names = names.clone();
            names.rotate_left(task % 3);
            let all = lockers[task % 2].all(&names[..2]).ttl(SHORT);
            let errors = self.errors.clone();
            tasks.spawn(async move {
                for _ in 0..4 {
                    let guards = all.acquire().await.expect("the keys");
                    tokio::task::yield_now().await;
                    assert!(guards.is_held(), "lost one of two");
                    errors.accept(guards.release().await);
                }
            });
        }
        while let Some(task) = tasks.join_next().await {
            task.expect("no task fails");
        }
        self.clean_after(&lockers).await;
    }

    /// `Locker::any` acquires a free key, and leaves no waiter for the other keys.
    pub async fn any_acquires_a_free_key(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let names = ["p", "q"].map(|name| self.name(&format!("any {name}")));
        let held = there.acquire(&names[0]).await.expect("a free key");
        let any = here.any(&names).ttl(SHORT);
        let free = any.acquire().await.expect("one of two");
        assert_eq!(free.key().name(), names[1], "took the one that is held");
        assert!(any.acquire_if_free().await.expect("an answer").is_none(), "both are held");
        let (next, ()) = tokio::join!(any.acquire(), async {
            held.release().await.expect("a release");
        });
        let next = next.expect("one of two");
        assert_eq!(next.key().name(), names[0]);
        until_quiet(&here).await;
        for name in &names {
            let waiters = there.inspect(name).await.expect("an answer").waiters;
            assert_eq!(waiters.unwrap_or(0), 0, "left a place in the queue of {name}");
        }
        free.release().await.expect("a release");
        next.release().await.expect("a release");
        self.clean_after(&[here, there]).await;
    }

    /// An acquisition of several keys that is dropped after any poll leaves neither a holder nor a waiter.
    pub async fn dropped_sets_leave_nothing(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let names = ["k", "l"].map(|name| self.name(&format!("set {name}")));
        let all = here.all(&names);
        let any = here.any(&names);
        for (one, held) in [(false, 0), (false, 1), (false, 2), (true, 0), (true, 2)] {
            for polls in 0..if held > 0 { 6 } else { 100 } {
                let mut blockers = Vec::new();
                for name in names.iter().rev().take(held) {
                    blockers.push(there.acquire(name).await.expect("a free key"));
                }
                let done = if one {
                    let outcome = poll_times(pin!(any.acquire()), polls).await;
                    outcome.map(|outcome| drop(outcome.expect("one of two"))).is_some()
                } else {
                    let outcome = poll_times(pin!(all.acquire()), polls).await;
                    outcome.map(|outcome| drop(outcome.expect("both"))).is_some()
                };
                drop(blockers);
                self.assert_nothing_left(&here, &there, &names, &format!("{one} {held} {polls}")).await;
                if done {
                    break;
                }
            }
        }
    }

    /// The owner of a reentrant lock can acquire it again, with one fencing token. Its last guard releases the lock.
    pub async fn an_owner_acquires_a_reentrant_lock_again(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let name = self.name("owner");
        let mine = here.reentrant(&name, "me");
        let outer = mine.acquire().await.expect("a free key");
        let inner = mine.acquire().await.expect("a key of one's own");
        assert_eq!(outer.fencing_token(), inner.fencing_token(), "one grant, two tokens");
        outer.release().await.expect("a release");
        assert!(
            inner.is_held() && there.acquire_if_free(&name).await.expect("an answer").is_none(),
            "one guard is left"
        );
        let last = inner.fencing_token();
        inner.release().await.expect("a release");
        let next = there.acquire(&name).await.expect("a key given back");
        assert!(next.fencing_token() > last || !fenced(&there), "tokens went back");
        next.release().await.expect("a release");
        self.clean_after(&[here, there]).await;
    }

    async fn assert_nothing_left(&self, here: &Locker, there: &Locker, names: &[String], at: &str) {
        until_quiet(here).await;
        until_quiet(there).await;
        for name in names {
            let state = there.inspect(name).await.expect("an answer");
            assert!(state.is_free(), "left a holder of {name}: {at} {state:?}");
            assert_eq!(state.waiters.unwrap_or(0), 0, "left a waiter for {name}: {at}");
        }
        assert_eq!(here.stats(), crate::driver::inspect::Stats::default(), "left something: {at}");
    }
}

fn fenced(locker: &Locker) -> bool {
    locker.capabilities().fencing != crate::backend::capabilities::Fencing::None
}
