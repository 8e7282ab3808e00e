//! Cases that use the backend through a `Locker`: renewals, dropped guards, and cancellation at any await.

use std::{
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::task::JoinSet;

use super::{SHORT_TTL, Suite, locker};
use crate::{
    backend::{AsyncLock, capabilities::Fencing},
    locker::locker::Locker,
    model::{ending::ReleaseOutcome, token::Fence},
    report::observer::{Observed, Observer},
    runtime::{clock::Clock, mutex},
    testing::{poll_times, until_quiet},
};

impl<B: AsyncLock, F: AsyncFn() -> B> Suite<F> {
    /// Tasks of two clients increment a counter under a lock. No increment is lost, and no token is lower than an
    /// earlier one.
    pub async fn one_at_a_time(&self) {
        let lockers = [locker(self.client().await), locker(self.client().await)];
        let name = self.name("exclusion");
        let strong = lockers[0].capabilities().fencing == Fencing::Strong;
        let counter = Arc::new(AtomicU64::new(0));
        let fence = Arc::new(Fence::new());
        let mut tasks = JoinSet::new();
        for task in 0..8 {
            let lock = lockers[task % 2].key(&name);
            let counter = counter.clone();
            let fence = fence.clone();
            let errors = self.errors.clone();
            tasks.spawn(async move {
                for _ in 0..10 {
                    let guard = lock.acquire().await.expect("the lock");
                    let seen = counter.load(Ordering::Relaxed);
                    tokio::task::yield_now().await;
                    counter.store(seen + 1, Ordering::Relaxed);
                    assert!(!strong || fence.admit(guard.fencing_token()).is_ok(), "a token went back");
                    if task % 3 != 0 {
                        errors.accept(guard.release().await);
                    }
                }
            });
        }
        while let Some(task) = tasks.join_next().await {
            task.expect("no task fails");
        }
        assert_eq!(counter.load(Ordering::Relaxed), 80, "an increment was lost: two were in at once");
        self.clean_after(&lockers).await;
    }

    /// With renewals, a lease lasts longer than its ttl.
    pub async fn a_renewed_lease_outlasts_its_ttl(&self) {
        let renewals = Renewals::default();
        let builder = Locker::builder(self.client().await).add_observer(renewals.clone()).ttl(SHORT_TTL);
        let lock = builder.prefix("").build().expect("a locker");
        let name = self.name("renewal");
        let guard = lock.acquire(&name).await.expect("a free key");
        tokio::select! {
            () = renewals.until(4) => {}
            reason = guard.lost() => panic!("lost while renewed: {reason}"),
        }
        assert!(guard.held() >= SHORT_TTL, "four renewals within one ttl");
        let taken = locker(self.client().await).acquire_if_free(&name).await.expect("an answer");
        assert!(taken.is_none(), "renewed, and free for others");
        assert_eq!(guard.release().await.expect("a release"), ReleaseOutcome::Released);
    }

    /// A dropped guard releases its lock.
    pub async fn a_dropped_guard_releases_its_lock(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let name = self.name("dropped");
        let guard = here.acquire(&name).await.expect("a free key");
        assert!(there.acquire_if_free(&name).await.expect("an answer").is_none(), "held by one, free for the other");
        drop(guard);
        drop(there.acquire(&name).await.expect("a key given back"));
        self.clean_after(&[here, there]).await;
    }

    /// An acquisition that is dropped after any poll leaves no holder, no waiter and no task. This holds whether the
    /// lock is free, held, or released in the meantime.
    pub async fn dropped_acquisitions_leave_nothing(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let name = self.name("cancel");
        for released_after in [0, 1, 2, 3, usize::MAX] {
            let most = if released_after == usize::MAX { 6 } else { 100 };
            for polls in 0..most {
                let mut blocker = (released_after > 0).then_some(there.acquire(&name).await.expect("a free key"));
                let done = {
                    let mut acquisition = pin!(here.acquire(&name));
                    let first = poll_times(acquisition.as_mut(), polls.min(released_after)).await;
                    if polls > released_after {
                        blocker = None;
                    }
                    let after = polls.saturating_sub(released_after);
                    let then = if first.is_none() { poll_times(acquisition.as_mut(), after).await } else { None };
                    first.or(then).map(|outcome| drop(outcome.expect("the lock"))).is_some()
                };
                drop(blocker);
                until_quiet(&here).await;
                until_quiet(&there).await;
                let state = there.inspect(&name).await.expect("an answer");
                assert!(state.is_free(), "left a holder: {released_after} {polls} {state:?}");
                assert_eq!(state.waiters.unwrap_or(0), 0, "left a waiter: {released_after} {polls}");
                assert_eq!(
                    here.stats(),
                    crate::driver::inspect::Stats::default(),
                    "left something: {released_after} {polls}"
                );
                if done {
                    break;
                }
            }
        }
    }

    /// If a lock is released before its minimum hold is over, nobody gets it until then.
    pub async fn a_minimum_hold_is_kept(&self) {
        let here = locker(self.client().await);
        let there = locker(self.client().await);
        let name = self.name("minimum");
        let least = Duration::from_millis(300);
        let clock = Clock::current();
        let began = clock.now();
        let guard = here.key(&name).min_hold(least).acquire().await.expect("a free key");
        assert_eq!(guard.release().await.expect("a release"), ReleaseOutcome::Deferred);
        let next = there.acquire(&name).await.expect("a key that is given back in time");
        let after = clock.now().since(began);
        assert!(after >= least, "given to another after {after:?}");
        next.release().await.expect("a release");
        self.clean_after(&[here, there]).await;
    }
}

/// Counts renewals, and can wait for a number of them.
#[derive(Clone, Default)]
struct Renewals(Arc<(Mutex<u32>, tokio::sync::Notify)>);

impl Renewals {
    async fn until(&self, count: u32) {
        while *mutex::lock(&self.0.0) < count {
            self.0.1.notified().await;
        }
    }
}

impl Observer for Renewals {
    fn observe(&self, event: &Observed<'_>) {
        if let Observed::Renewed { error: None, .. } = event {
            *mutex::lock(&self.0.0) += 1;
            self.0.1.notify_one();
        }
    }
}
