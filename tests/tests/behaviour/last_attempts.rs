//! A polling waiter makes a last attempt shortly before its wait ends.

use std::{
    assert_matches,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use tasklock::{
    Guard, LockError, Locker, MemoryLock, RetryPolicy,
    backend::{AcquireReply, AsyncLock, Request, StepResult},
    locks::KeyLock,
    testing::{Fault, Faults, Faulty, Op, until_quiet},
};
use tasklock_tests::{Polled, other};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;
const WAIT: Duration = Duration::from_secs(10);

/// Another process holds the lock "job".
struct Scene {
    store: MemoryLock,
    lock: Locker,
    faults: Faults,
    held: Option<Guard>,
    start: Instant,
}

impl Scene {
    /// Waiters poll after 0, 6 and 12 s, and the store answers after 20 ms.
    async fn new() -> Self {
        let store = MemoryLock::new();
        let held = Some(other(&store).acquire("job").await.unwrap());
        let (backend, faults) = Faulty::new(Polled::new(store.clone()));
        faults.always(Op::TryAcquire, Fault::DelayReply(MS(20)));
        let builder = Locker::builder(backend).retry(RetryPolicy::fixed(S(6))).wait(WAIT);
        let lock = builder.max_in_flight(1).build().unwrap();
        Scene { store, lock, faults, held, start: Instant::now() }
    }

    fn waiter(&self) -> JoinHandle<Result<(), LockError>> {
        wait_for(self.lock.key("job"))
    }

    async fn release_after(&mut self, time: Duration) {
        sleep(time).await;
        self.held.take().unwrap().release().await.unwrap();
    }

    async fn times_out(&self, waiter: JoinHandle<Result<(), LockError>>) {
        let outcome = waiter.await.unwrap();
        assert_matches!(outcome, Err(LockError::Timeout { .. }));
        assert_eq!(self.start.elapsed().as_millis() / 10, WAIT.as_millis() / 10);
    }

    /// Lets an attempt for another key fail, so that its retry has the same queue as a poll.
    fn block_the_slot(&self, retry: Fault) {
        self.faults.next(Op::TryAcquire, Fault::Refuse);
        self.faults.next(Op::TryAcquire, retry);
        wait_for(self.lock.key("other"));
    }

    fn attempts(&self) -> usize {
        self.faults.count(Op::TryAcquire)
    }
}

fn wait_for(lock: KeyLock) -> JoinHandle<Result<(), LockError>> {
    tokio::spawn(async move { lock.acquire().await.map(drop) })
}

#[tokio::test(start_paused = true)]
async fn a_waiter_with_backoff_gets_a_lock_that_is_released_in_its_last_pause() {
    for _ in 0..40 {
        let mut scene = Scene::new().await;
        let waiter = wait_for(scene.lock.key("job").retry(RetryPolicy::exponential(MS(50), S(5))));
        scene.release_after(S(8)).await;
        waiter.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_poll_that_would_be_answered_too_late_is_preceded_by_a_last_attempt() {
    let mut scene = Scene::new().await;
    let waiter = wait_for(scene.lock.key("job").retry(RetryPolicy::fixed(WAIT - MS(5))));
    scene.release_after(S(8)).await;
    waiter.await.unwrap().unwrap();
}

/// On DynamoDB and S3, a poll is a read, and only a grant needs a write.
#[tokio::test(start_paused = true)]
async fn a_grant_may_be_much_slower_than_the_polls() {
    let mut scene = Scene::new().await;
    let waiter = scene.waiter();
    scene.release_after(S(8)).await;
    scene.faults.always(Op::TryAcquire, Fault::DelayReply(MS(400)));
    waiter.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn waiters_that_began_together_share_one_last_attempt() {
    let scene = Scene::new().await;
    for waiter in [(); 5].map(|()| scene.waiter()) {
        scene.times_out(waiter).await;
    }
    assert_eq!(scene.attempts(), 3);
}

#[tokio::test(start_paused = true)]
async fn each_reader_makes_a_last_attempt() {
    let mut scene = Scene::new().await;
    let readers = [(); 2].map(|()| wait_for(scene.lock.rw("job").reader()));
    scene.release_after(S(8)).await;
    for reader in readers {
        reader.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn there_is_no_last_attempt_while_another_task_waits_longer() {
    for wait in [S(60).into(), tasklock::Wait::Forever] {
        let scene = Scene::new().await;
        let _patient = wait_for(scene.lock.key("job").wait(wait));
        scene.times_out(scene.waiter()).await;
        assert_eq!(scene.attempts(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_becomes_the_last_one_during_a_pause_makes_a_last_attempt() {
    let mut scene = Scene::new().await;
    let waiter = scene.waiter();
    let patient = wait_for(scene.lock.key("job").wait(S(60)));
    scene.release_after(S(8)).await;
    patient.abort();
    waiter.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_last_attempt_is_skipped_if_too_few_round_trips_fit() {
    let scene = Scene::new().await;
    scene.faults.always(Op::TryAcquire, Fault::DelayReply(S(1)));
    scene.times_out(scene.waiter()).await;
    assert_eq!(scene.attempts(), 2);

    let scene = Scene::new().await;
    let waiter = scene.waiter();
    let patient = wait_for(scene.lock.key("job").wait(S(60)));
    sleep(WAIT - MS(30)).await;
    patient.abort();
    scene.times_out(waiter).await;
    assert_eq!(scene.attempts(), 2);
}

/// With the longer interval, each waiter arrives after the time for the last attempt of the one before it.
#[tokio::test(start_paused = true)]
async fn a_stream_of_waiters_does_not_poll_faster() {
    for (interval, last_attempts) in [(MS(100), 0), (MS(990), 1)] {
        let scene = Scene::new().await;
        while scene.start.elapsed() < S(58) {
            wait_for(scene.lock.key("job").wait(S(1)));
            sleep(interval).await;
        }
        assert_eq!(scene.attempts(), 10 + last_attempts);
    }
}

#[tokio::test(start_paused = true)]
async fn a_last_attempt_without_a_grant_in_time_ends_in_a_timeout_and_leaves_nothing() {
    for fault in [Fault::Refuse, Fault::LoseReply, Fault::Hang, Fault::DelayRequest(S(1)), Fault::DelayReply(S(1))] {
        let mut scene = Scene::new().await;
        let waiter = scene.waiter();
        scene.release_after(S(8)).await;
        scene.faults.always(Op::TryAcquire, fault);
        scene.times_out(waiter).await;
        assert_eq!(scene.attempts(), 3, "{fault:?}");
        // The CLI ends with a shutdown, too.
        scene.lock.shutdown().await;
        sleep(S(2)).await;
        assert!(scene.store.is_empty(), "{fault:?}");
    }
}

/// A retry for another key takes the only slot. It is answered in time for the last attempt, or too late.
#[tokio::test(start_paused = true)]
async fn a_last_attempt_that_waits_for_admission_is_no_overload() {
    for (delay, is_granted) in [(MS(1_880), true), (MS(1_955), false), (S(3), false)] {
        let mut scene = Scene::new().await;
        let waiter = scene.waiter();
        scene.release_after(S(8)).await;
        scene.block_the_slot(Fault::DelayReply(delay));
        if is_granted {
            waiter.await.unwrap().unwrap();
        } else {
            scene.times_out(waiter).await;
        }
    }
}

/// With this round trip, the last attempt is queued for more than a second.
#[tokio::test(start_paused = true)]
async fn a_last_attempt_that_is_queued_during_an_outage_uses_no_patience() {
    let mut scene = Scene::new().await;
    scene.faults.always(Op::TryAcquire, Fault::DelayReply(MS(300)));
    let waiter = wait_for(scene.lock.key("job").patience(MS(500)));
    scene.release_after(S(8)).await;
    scene.block_the_slot(Fault::Hang);
    scene.times_out(waiter).await;
}

#[tokio::test(start_paused = true)]
async fn a_last_attempt_neither_counts_nor_moves_the_next_poll() {
    let mut scene = Scene::new().await;
    let three_attempts = scene.lock.key("job").retry(RetryPolicy::fixed(S(6)).max_attempts(3));
    let waiter = wait_for(three_attempts.clone());
    sleep(WAIT - MS(10)).await;
    assert_eq!(scene.attempts(), 3);
    let next = wait_for(three_attempts);
    scene.times_out(waiter).await;
    scene.release_after(S(1)).await;
    next.await.unwrap().unwrap();
    assert_eq!(scene.start.elapsed().as_secs(), 12);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_the_store_notifies_makes_no_last_attempt() {
    let store = MemoryLock::new();
    let _held = other(&store).acquire("job").await.unwrap();
    let (backend, faults) = Faulty::new(store);
    let waiter = wait_for(Locker::new(backend).unwrap().key("job").wait(MS(500)));
    assert!(waiter.await.unwrap().unwrap_err().is_contended());
    assert_eq!(faults.count(Op::TryAcquire), 1);
}

#[tokio::test(start_paused = true)]
async fn a_permanent_error_of_a_last_attempt_reaches_the_waiter() {
    let scene = Scene::new().await;
    let waiter = scene.waiter();
    sleep(S(8)).await;
    scene.faults.always(Op::TryAcquire, Fault::Fatal);
    let error = waiter.await.unwrap().unwrap_err();
    assert!(!error.is_retryable() && error.to_string().contains("refused for good"), "{error}");
}

/// A store without notifications, which reports a position in its wait queue only from the third attempt on.
struct EnqueuesLate {
    inner: Polled,
    attempts: AtomicUsize,
}

impl AsyncLock for EnqueuesLate {
    tasklock_tests::forward!(inner: capabilities, renew, release, inspect, ping);

    async fn try_acquire(&self, request: &Request) -> StepResult<AcquireReply> {
        let mut reply = self.inner.try_acquire(request).await?;
        if let AcquireReply::Busy(busy) = &mut reply {
            busy.needs_release = self.attempts.fetch_add(1, Relaxed) >= 2;
        }
        Ok(reply)
    }
}

#[tokio::test(start_paused = true)]
async fn a_position_that_only_the_last_attempt_has_taken_is_released() {
    let store = MemoryLock::new();
    let _held = other(&store).acquire("job").await.unwrap();
    let (backend, faults) = Faulty::new(EnqueuesLate { inner: Polled::new(store), attempts: AtomicUsize::new(0) });
    let lock = Locker::builder(backend).retry(RetryPolicy::fixed(S(6))).wait(WAIT).build().unwrap();
    assert!(lock.acquire("job").await.unwrap_err().is_contended());
    until_quiet(&lock).await;
    assert_eq!((faults.count(Op::TryAcquire), faults.count(Op::Release)), (3, 1));
}
