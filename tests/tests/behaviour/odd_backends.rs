//! Backends, observers and wakers that misbehave must not harm other locks.

use std::{
    assert_matches,
    future::Future,
    pin::Pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    task::{Context, Wake as TaskWake, Waker},
    time::Duration,
};

use tasklock::{
    LockError, LockKey, Locker, MemoryLock, Observed, Observer, Renew,
    backend::{
        AcquireReply, AsyncLock, Busy, Capabilities, Claim, Event, ReleaseReply, RenewReply, Request, StepResult,
        Validity,
    },
    keys::{Key, KeyWriter},
    testing::until_quiet,
};
use tasklock_tests::{child::in_own_process, other};
use tokio::{runtime::Builder, time::timeout};

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;

type Hook = Arc<dyn Fn() + Send + Sync>;

/// A memory store without its fast path, and with one defect.
#[derive(Clone)]
struct Odd {
    inner: MemoryLock,
    capabilities: Capabilities,
    wrong: Wrong,
    renewals: Arc<AtomicUsize>,
    attempts: Arc<AtomicUsize>,
    log: Arc<Mutex<Vec<&'static str>>>,
    hook: Option<Hook>,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Wrong {
    Nothing,
    BusyZero,
    EventStorm,
    RenewPanicsOnce,
    EventPanics,
    AcquirePanicsAfterGrant,
    GrantsInThePast,
    CloseHangs,
    FewerRenewals,
}

fn odd(wrong: Wrong) -> Odd {
    let inner = MemoryLock::new();
    let capabilities = inner.capabilities().clone();
    Odd {
        inner,
        capabilities,
        wrong,
        renewals: Arc::default(),
        attempts: Arc::default(),
        log: Arc::default(),
        hook: None,
    }
}

impl AsyncLock for Odd {
    tasklock_tests::forward!(inner: wait, inspect, extensions, ping);

    fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }
    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        self.attempts.fetch_add(1, Ordering::SeqCst);
        if let Some(hook) = &self.hook {
            hook();
        }
        match self.wrong {
            Wrong::BusyZero => {
                if self.attempts.load(Ordering::SeqCst) > 200_000 {
                    panic!("200,000 attempts without a pause");
                }
                Ok(AcquireReply::Busy(Busy::new(None, Some(Duration::ZERO))))
            }
            Wrong::GrantsInThePast => {
                if self.attempts.load(Ordering::SeqCst) > 20_000 {
                    panic!("20,000 attempts without a pause");
                }
                let mut attempt = self.inner.try_acquire(request).await?;
                if let AcquireReply::Granted(grant) = &mut attempt {
                    grant.validity = Validity::Until(tasklock::backend::Mono::from_nanos(1));
                }
                Ok(attempt)
            }
            Wrong::AcquirePanicsAfterGrant => {
                let _ = self.inner.try_acquire(request).await;
                panic!("the driver has a bug")
            }
            _ => self.inner.try_acquire(request).await,
        }
    }
    async fn renew(&self, claims: &[Claim]) -> Vec<StepResult<RenewReply>> {
        let n = self.renewals.fetch_add(1, Ordering::SeqCst);
        if self.wrong == Wrong::RenewPanicsOnce && n == 0 {
            panic!("the driver has a bug");
        }
        let mut all = self.inner.renew(claims).await;
        if self.wrong == Wrong::FewerRenewals {
            all.truncate(1);
        }
        all
    }
    async fn release(&self, claim: &Claim) -> StepResult<ReleaseReply> {
        tokio::time::sleep(MS(1)).await;
        self.log.lock().unwrap().push("release");
        self.inner.release(claim).await
    }
    async fn event(&self) -> Event {
        match self.wrong {
            Wrong::EventStorm => Event::Recheck,
            Wrong::EventPanics => panic!("the driver has a bug"),
            _ => std::future::pending().await,
        }
    }
    async fn close(&self) {
        self.log.lock().unwrap().push("close");
        if self.wrong == Wrong::CloseHangs {
            std::future::pending::<()>().await;
        }
    }
}

/// Runs `test` on its own thread. Returns false if it takes longer than `limit`.
fn ends_within(limit: Duration, test: impl FnOnce() + Send + 'static) -> bool {
    let (done, is_done) = mpsc::channel();
    std::thread::spawn(move || {
        test();
        let _ = done.send(());
    });
    is_done.recv_timeout(limit).is_ok()
}

fn on_one_thread<F: Future>(test: F) -> F::Output {
    Builder::new_current_thread().enable_all().build().unwrap().block_on(test)
}

/// The store says "try again after 0 s". The locker must still pause between attempts, and keep the caller's time
/// limit.
#[test]
fn a_retry_hint_of_zero_causes_no_busy_loop() {
    for notifies in [true, false] {
        let mut backend = odd(Wrong::BusyZero);
        backend.capabilities = backend.capabilities.clone().notifies(notifies);
        let attempts = backend.attempts.clone();
        let ended = ends_within(S(10), move || {
            on_one_thread(async {
                let lock = Locker::new(backend).unwrap();
                let _ = lock.key("job").wait(MS(50)).acquire().await;
            });
        });
        assert!(
            ended && attempts.load(Ordering::SeqCst) < 1_000,
            "notifies {notifies}: {attempts:?} attempts in 50 ms"
        );
    }
}

/// Every grant has already expired when it arrives.
#[test]
fn expired_grants_cause_no_busy_loop() {
    let backend = odd(Wrong::GrantsInThePast);
    let attempts = backend.attempts.clone();
    let ended = ends_within(S(10), move || {
        on_one_thread(async {
            let lock = Locker::new(backend).unwrap();
            let _ = lock.key("job").wait(MS(50)).acquire().await;
        });
    });
    assert!(ended && attempts.load(Ordering::SeqCst) < 1_000, "{attempts:?} attempts in 50 ms");
}

/// An endless stream of events must not occupy the thread.
#[test]
fn an_endless_stream_of_events_does_not_block_other_tasks() {
    let ended = ends_within(S(10), || {
        on_one_thread(async {
            let lock = Locker::new(odd(Wrong::EventStorm)).unwrap();
            lock.acquire("job").await.unwrap().release().await.unwrap();
        });
    });
    assert!(ended, "the renewer never lets another task run");
}

/// A panic in a renewal counts as one failed renewal.
#[tokio::test(start_paused = true)]
async fn a_panic_in_one_renewal_does_not_end_all_leases() {
    let lock = Locker::new(odd(Wrong::RenewPanicsOnce)).unwrap();
    let guards = [lock.acquire("a").await.unwrap(), lock.acquire("b").await.unwrap()];
    tokio::time::sleep(S(60)).await;
    assert!(guards.iter().all(|g| g.is_held()), "leases were not renewed after a panic");
}

#[tokio::test(start_paused = true)]
async fn missing_renewal_results_end_no_lease() {
    let lock = Locker::new(odd(Wrong::FewerRenewals)).unwrap();
    let guards = [lock.acquire("a").await.unwrap(), lock.acquire("b").await.unwrap()];
    tokio::time::sleep(S(60)).await;
    assert!(guards.iter().all(|g| g.is_held()));
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_event_does_not_end_the_locker() {
    let lock = Locker::new(odd(Wrong::EventPanics)).unwrap();
    tokio::time::sleep(S(1)).await;
    let outcome = lock.acquire("job").await;
    assert!(outcome.is_ok(), "{outcome:?}");
}

struct Panics;

impl Observer for Panics {
    fn observe(&self, event: &Observed<'_>) {
        if matches!(event, Observed::Renewed { .. } | Observed::Lost { .. }) {
            panic!("a metrics library has a bug");
        }
    }
}

/// A panic in an observer ends neither the process nor other leases.
#[test]
fn a_panic_in_an_observer_ends_no_lease() {
    let body = async {
        let lock = Locker::builder(odd(Wrong::Nothing)).add_observer(Panics).build().unwrap();
        let keep = lock.acquire("keep").await.unwrap();
        let expire = lock.key("expire").renew(Renew::Off).ttl(S(1)).acquire().await.unwrap();
        tokio::time::sleep(S(2)).await;
        assert!(!expire.is_held());
        assert!(keep.is_held(), "one expired lease ended the others: {:?}", keep.check());
        tokio::time::sleep(S(60)).await;
        assert!(keep.is_held(), "the lease was not renewed again");
    };
    let paused = || Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    in_own_process(|_| {}, || paused().block_on(body));
}

/// A panic in the backend is reported as a backend error. The lock that the attempt may have taken is released.
#[tokio::test(start_paused = true)]
async fn a_panic_in_an_attempt_leaves_nothing() {
    let backend = odd(Wrong::AcquirePanicsAfterGrant);
    let store = backend.inner.clone();
    let lock = Locker::new(backend).unwrap();
    let outcome = lock.acquire("job").await;
    assert_matches!(outcome, Err(LockError::Backend(_)));
    until_quiet(&lock).await;
    assert!(store.is_empty(), "the lock was not released");
}

/// Nothing is acquired once `shutdown` has returned.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_lock_is_granted_after_a_shutdown() {
    let slot: Arc<Mutex<Option<Locker>>> = Arc::default();
    let mut backend = odd(Wrong::Nothing);
    backend.hook = Some(Arc::new({
        let slot = slot.clone();
        move || {
            // Another thread shuts down while this attempt is under way.
            let lock = slot.lock().unwrap().take().unwrap();
            std::thread::spawn(move || futures_executor::block_on(lock.shutdown())).join().unwrap();
        }
    }));
    let lock = Locker::new(backend).unwrap();
    *slot.lock().unwrap() = Some(lock.clone());
    let outcome = lock.acquire("job").await;
    assert!(
        outcome.as_ref().is_err() || !outcome.as_ref().unwrap().is_held(),
        "held after shutdown: {outcome:?} {:?}",
        lock.stats()
    );
}

/// Two shutdowns at the same time close the backend once, after the last release.
#[tokio::test(start_paused = true)]
async fn a_second_shutdown_waits_for_the_first() {
    let backend = odd(Wrong::Nothing);
    let log = backend.log.clone();
    let lock = Locker::new(backend).unwrap();
    let guard = lock.acquire("job").await.unwrap();
    let user = tokio::spawn(async move {
        guard.lost().await;
        tokio::time::sleep(S(1)).await;
        drop(guard);
    });
    let (_, _) = tokio::join!(lock.shutdown(), lock.shutdown());
    user.await.unwrap();
    drop(lock);
    tokio::time::sleep(S(1)).await;
    let log = log.lock().unwrap().clone();
    assert_eq!(log, ["release", "close"], "the backend must be closed once, after the last release");
}

#[tokio::test(start_paused = true)]
async fn shutdown_does_not_hang_on_close() {
    let lock = Locker::new(odd(Wrong::CloseHangs)).unwrap();
    assert!(timeout(S(600), lock.shutdown()).await.is_ok());
}

/// When `shutdown` returns, no waiter of the locker is left in the store's wait queue.
#[test]
fn a_shutdown_removes_its_waiters_from_the_wait_queue() {
    on_one_thread(async {
        let backend = odd(Wrong::Nothing);
        let there = other(&backend.inner);
        let lock = Locker::new(backend).unwrap();
        let _held = there.acquire("job").await.unwrap();
        let _waiter = tokio::spawn({
            let lock = lock.clone();
            async move { lock.acquire("job").await.map(drop) }
        });
        while there.inspect("job").await.unwrap().waiters != Some(1) {
            tokio::time::sleep(MS(1)).await;
        }
        lock.shutdown().await;
        let waiters = there.inspect("job").await.unwrap().waiters;
        assert_eq!(waiters, Some(0), "`shutdown` returned, and its waiter is still in the wait queue");
    });
}

/// Dropping a replaced waker may drop a task, and with it a guard of this store. The store must not hold its mutex
/// then.
#[test]
fn a_replaced_waker_is_dropped_outside_of_the_store() {
    struct Curious(MemoryLock);
    #[expect(clippy::manual_noop_waker, reason = "the test needs the drop of this waker")]
    impl TaskWake for Curious {
        fn wake(self: Arc<Self>) {}
    }
    impl Drop for Curious {
        fn drop(&mut self) {
            let _ = self.0.len(); // or: drops a guard
        }
    }
    let ended = ends_within(S(5), || {
        on_one_thread(async {
            let store = MemoryLock::new();
            let lock = other(&store);
            let _held = lock.acquire("job").await.unwrap();
            let (owner, now) = (tasklock::inspect::Owner::named("x"), tasklock::backend::Clock::current().now());
            let key = Key::new("tasklock:job").unwrap();
            let ttl = tasklock::Ttl::For(S(30));
            let request = Request::new(
                key,
                tasklock::backend::LeaseId::fresh(),
                ttl,
                tasklock::backend::Intent::Wait,
                owner,
                now,
            );
            assert_matches!(store.try_acquire(&request).await, Ok(AcquireReply::Busy(_)));
            let mut wait = Box::pin(store.wait(&request));
            let first = Waker::from(Arc::new(Curious(store.clone())));
            assert!(wait.as_mut().poll(&mut Context::from_waker(&first)).is_pending());
            drop(first);
            // The future moves to another task.
            assert!(wait.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        });
    });
    assert!(ended, "deadlock: the old waker is dropped under the shard's lock");
}

/// In a wait queue, dropping a replaced waker may drop the first waiter. Its position then goes to the waiter whose
/// waker is being replaced.
#[test]
fn a_replaced_waker_is_dropped_outside_of_the_wait_queue() {
    type Front = Pin<Box<dyn Future<Output = ()> + Send>>;
    struct Owner {
        _front: Mutex<Front>,
    }
    #[expect(clippy::manual_noop_waker, reason = "the test needs the drop of this waker")]
    impl TaskWake for Owner {
        fn wake(self: Arc<Self>) {}
    }
    let ended = ends_within(S(5), || {
        on_one_thread(async {
            let backend = odd(Wrong::Nothing);
            let _held = other(&backend.inner).acquire("job").await.unwrap();
            let lock = Locker::new(backend).unwrap();
            let acquire = || -> Front {
                let lock = lock.clone();
                Box::pin(async move { drop(lock.acquire("job").await) })
            };
            let (mut front, mut behind) = (acquire(), acquire());
            assert!(front.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            let owner = Waker::from(Arc::new(Owner { _front: Mutex::new(front) }));
            assert!(behind.as_mut().poll(&mut Context::from_waker(&owner)).is_pending());
            drop(owner);
            assert!(behind.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            // This waiter is now the first in the queue.
            while lock.inspect("job").await.unwrap().waiters != Some(1) {
                tokio::time::sleep(MS(1)).await;
                let _ = behind.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            }
        });
    });
    assert!(ended, "deadlock: the old waker is dropped while the wait queue is locked");
}

struct Pair(&'static str, &'static str);

impl LockKey for Pair {
    fn write_key(&self, out: &mut KeyWriter<'_>) {
        out.value(self.0);
        out.value(self.1);
    }
}

/// A hand-written `LockKey` with two values.
#[test]
fn two_values_make_an_unambiguous_key() {
    let key = |pair| tasklock::__private::KeyBuilder::new().value(&pair).finish().unwrap();
    assert_ne!(key(Pair("ab", "c")), key(Pair("a", "bc")));
}
