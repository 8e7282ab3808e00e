//! Backends and wakers that panic. A panic affects one call, and no other lock.

use std::{
    assert_matches,
    future::Future as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Wake, Waker},
    time::Duration,
};

use tasklock::{
    Locker, MemoryLock,
    backend::{AcquireReply, AsyncLock, Claim, Event, ReleaseReply, Request, StepResult},
    inspect::Stats,
    testing::{Fault, Op, until_quiet},
};
use tasklock_tests::{
    faulty,
    local::{files, is_free},
    logged, other,
    servers::Folder,
};
use tokio::time::{sleep, timeout};

const S: fn(u64) -> Duration = Duration::from_secs;

/// Answers without an await, and panics on demand.
#[derive(Clone)]
struct Quick {
    inner: MemoryLock,
    attempts: Arc<AtomicBool>,
    releases: Arc<AtomicBool>,
}

impl Quick {
    fn new() -> Self {
        Quick { inner: MemoryLock::new(), attempts: Arc::default(), releases: Arc::default() }
    }
}

impl AsyncLock for Quick {
    tasklock_tests::forward!(inner: capabilities, try_acquire, wait, renew, release, inspect, ping);

    fn try_acquire_now(&self, request: &Request) -> Option<StepResult<AcquireReply>> {
        assert!(!self.attempts.swap(false, Ordering::SeqCst), "the driver has a bug");
        self.inner.try_acquire_now(request)
    }
    fn release_now(&self, claim: &Claim) -> Option<StepResult<ReleaseReply>> {
        assert!(!self.releases.swap(false, Ordering::SeqCst), "the driver has a bug");
        self.inner.release_now(claim)
    }
}

#[tokio::test(start_paused = true)]
async fn in_a_background_release() {
    let backend = Quick::new();
    let lock = Locker::new(backend.clone()).unwrap();
    let held = lock.acquire("other").await.unwrap();
    drop(lock.key("job").min_hold(S(1)).acquire().await.unwrap());
    backend.releases.store(true, Ordering::SeqCst);
    sleep(S(5)).await;
    assert!(held.is_held(), "one panic ended the leases of other keys: {:?}", held.check());
    drop(lock.acquire("third").await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn in_an_attempt_of_the_caller() {
    let backend = Quick::new();
    let lock = Locker::new(backend.clone()).unwrap();
    backend.attempts.store(true, Ordering::SeqCst);
    let spoilt = lock.clone();
    let first = tokio::spawn(async move { spoilt.acquire("job").await.map(drop) }).await;
    println!("first: {first:?}");
    let second = timeout(S(600), lock.acquire("job")).await;
    assert_matches!(second, Ok(Ok(_)), "{second:?}, {:?}", lock.stats());
    drop(second);
    until_quiet(&lock).await;
    assert_eq!(lock.stats(), Stats::default());
}

/// Locks on files. The first call for several keys panics after it has acquired them.
struct PanicsInAll(tasklock::FileLock, AtomicBool);

impl AsyncLock for PanicsInAll {
    tasklock_tests::forward!(0: capabilities, try_acquire, renew, release, inspect, ping);

    fn extensions(&self) -> tasklock::backend::Extensions<'_> {
        tasklock::backend::Extensions::default().with_acquire_all(self)
    }
}

impl tasklock::backend::AcquireAll for PanicsInAll {
    fn most(&self) -> usize {
        8
    }
    fn try_acquire_all<'a>(
        &'a self,
        requests: &'a [Request],
    ) -> tasklock::backend::BoxFuture<'a, StepResult<tasklock::backend::AcquireAllReply>> {
        Box::pin(async move {
            let reply = self.0.extensions().acquire_all.unwrap().try_acquire_all(requests).await;
            assert!(self.1.swap(true, Ordering::SeqCst), "the driver has a bug");
            reply
        })
    }
}

#[tokio::test(start_paused = true)]
async fn in_a_call_for_several_keys() {
    let folder = Folder::new();
    let lock = Locker::new(PanicsInAll(files(folder.path()), AtomicBool::new(false))).unwrap();
    let outcome = lock.all(["a", "b"]).acquire().await;
    let said = format!("{outcome:?}");
    drop(outcome);
    until_quiet(&lock).await;
    sleep(S(60)).await;
    let free = is_free(folder.path());
    assert!(free && !said.contains("ShutDown"), "free: {free}, and the call returned {said}");
}

struct PanicsOnWake;

impl Wake for PanicsOnWake {
    fn wake(self: Arc<Self>) {
        panic!("the waker panics");
    }
}

/// The renewer wakes waiters, and moves their calls to the runtime.
#[tokio::test(start_paused = true)]
async fn in_the_waker_of_a_hung_task() {
    let waker = Waker::from(Arc::new(PanicsOnWake));
    for waits in [false, true] {
        let (lock, faults, store) = faulty();
        let held = lock.acquire("other").await.unwrap();
        let _theirs = if waits { Some(other(&store).acquire("job").await.unwrap()) } else { None };
        faults.next(Op::TryAcquire, Fault::DelayReply(S(2)));
        let mut hung = Box::pin(lock.acquire("job"));
        assert!(hung.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        sleep(S(25)).await;
        assert!(held.is_held(), "waits {waits}: {:?}", held.check());
        drop(lock.acquire("third").await.unwrap());
    }
}

struct PanicsInEvent(MemoryLock);

impl AsyncLock for PanicsInEvent {
    tasklock_tests::forward!(0: capabilities, try_acquire, wait, renew, release, inspect, ping);

    async fn event(&self) -> Event {
        panic!("the driver has a bug")
    }
}

#[tokio::test(start_paused = true)]
async fn in_the_listener_for_events() {
    let (log, _gathering) = logged();
    let lock = Locker::new(PanicsInEvent(MemoryLock::new())).unwrap();
    let guard = lock.acquire("job").await.unwrap();
    sleep(S(60)).await;
    assert!(guard.is_held());
    assert_eq!(log.count("the backend panicked, and losses are noticed only at renewals"), 1, "{:?}", log.lines());
}
