//! Work that tasklock cancels loses nothing: its guards get the `lock_delay`, and a shutdown lets a job finish.

use std::{
    assert_matches,
    future::{Future, pending},
    time::Duration,
};

use tasklock::{
    LockError, Locker, LossReason, MemoryLock,
    locks::Once,
    testing::{Fault, Op, lose},
};
use tasklock_tests::{faulty, other};
use tokio::time::{Instant, sleep, timeout};

use crate::lock_delay::{DELAY, cancel, wait_for};

const MS: fn(u64) -> Duration = Duration::from_millis;
const DAY: Duration = Duration::from_secs(86_400);

/// Takes a guard, and hangs in its commit.
async fn commit_under_guard(lock: &Locker) {
    let _guard = lock.acquire("invoice").await.unwrap();
    pending().await
}

/// Returns when another process gets the key `invoice`, which `work` takes at once.
async fn invoice_is_free_after<T>(store: &MemoryLock, work: impl Future<Output = T>) -> Duration {
    let wait = async {
        sleep(MS(1)).await;
        wait_for(store, "invoice").await + MS(1)
    };
    tokio::join!(work, wait).1
}

#[tokio::test(start_paused = true)]
async fn a_guard_inside_cancelled_work_keeps_its_lock() {
    let (lock, _, store) = faulty();
    let expected = MS(100) + DELAY;
    let body = cancel(lock.synchronized("body", commit_under_guard(&lock)));
    assert_eq!(invoice_is_free_after(&store, body).await, expected, "a body");
    let reader = lock.rw("reader").reader();
    let reader = cancel(reader.synchronized(commit_under_guard(&lock)));
    assert_eq!(invoice_is_free_after(&store, reader).await, expected, "a reader, which has no delay itself");
    let job = lock.once("job", DAY);
    let job = cancel(job.run(commit_under_guard(&lock)));
    assert_eq!(invoice_is_free_after(&store, job).await, expected, "a job");
    let leader = lock.leader("leader").until(sleep(MS(100))).run(|_| commit_under_guard(&lock));
    assert_eq!(invoice_is_free_after(&store, leader).await, expected, "a leader that stops");
    let own = lock.clone();
    let shards = lock.shards("shards", 1).until(sleep(MS(100))).run(move |_| {
        let lock = own.clone();
        async move { commit_under_guard(&lock).await }
    });
    assert_eq!(invoice_is_free_after(&store, shards).await, expected, "a shard that stops");
    let loses = async {
        tokio::join!(lock.synchronized("outer", commit_under_guard(&lock)), async {
            sleep(MS(100)).await;
            lose(&lock, "outer", LossReason::Revoked);
        })
    };
    assert_eq!(invoice_is_free_after(&store, loses).await, expected, "a lost outer lock");
}

#[tokio::test(start_paused = true)]
async fn so_do_the_guards_of_several_keys_and_of_a_reentrant_lock() {
    let (lock, _, store) = faulty();
    cancel(lock.synchronized("body", async {
        let _all = lock.all(["a", "b"]).acquire().await.unwrap();
        let _reentrant = lock.reentrant("c", "owner").acquire().await.unwrap();
        pending::<()>().await;
    }))
    .await;
    let waits = tokio::join!(wait_for(&store, "a"), wait_for(&store, "b"), wait_for(&store, "c"));
    assert_eq!(waits, (DELAY, DELAY, DELAY));
}

#[tokio::test(start_paused = true)]
async fn other_guards_are_released_at_once() {
    struct Cleanup(Locker);
    impl Drop for Cleanup {
        fn drop(&mut self) {
            use futures_util::FutureExt as _;
            drop(self.0.acquire("cleanup").now_or_never().unwrap().unwrap());
        }
    }

    let store = MemoryLock::new();
    let lock = other(&store);
    let _held = other(&store).acquire("z").await.unwrap();
    cancel(lock.synchronized("body", async {
        drop(lock.acquire("ended").await.unwrap());
        let _cleanup = Cleanup(lock.clone());
        lock.all(["unused", "z"]).acquire().await
    }))
    .await;
    cancel(commit_under_guard(&lock)).await;
    for key in ["ended", "cleanup", "unused", "invoice"] {
        assert_eq!(wait_for(&store, key).await, Duration::ZERO, "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_maximum_hold_and_a_single_permit_have_the_delay() {
    let (lock, _, store) = faulty();
    lock.key("job").max_hold(MS(100)).synchronized(pending::<()>()).await.unwrap_err();
    assert_eq!(wait_for(&store, "job").await, DELAY);
    cancel(lock.semaphore("job", 1).synchronized(pending::<()>())).await;
    assert_eq!(wait_for(&store, "job").await, DELAY);

    // A short lease is renewed meanwhile.
    lock.key("job").ttl(MS(150)).max_hold(MS(200)).synchronized(pending::<()>()).await.unwrap_err();
    assert_eq!(wait_for(&store, "job").await, DELAY);
}

#[tokio::test(start_paused = true)]
async fn a_body_that_ends_after_its_maximum_hold_has_no_delay() {
    use futures_util::FutureExt as _;

    let (lock, _, store) = faulty();
    // `advance` moves the clock at its first poll, as code does that computes.
    let computes = async { _ = tokio::time::advance(MS(101)).now_or_never() };
    lock.key("job").max_hold(MS(100)).synchronized(computes).await.unwrap_err();
    assert_eq!(wait_for(&store, "job").await, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_any_releases_the_key_that_it_has_won() {
    let (lock, faults, store) = faulty();
    // The first four keys are tried one by one, and the last two at once.
    let keys: Vec<_> = (0..6).map(|number| format!("job={number}")).collect();
    let there = other(&store);
    let held = there.all(&keys).acquire().await.unwrap();
    faults.skip(Op::TryAcquire, 4);
    faults.next(Op::TryAcquire, Fault::DelayRequest(MS(20)));
    faults.next(Op::TryAcquire, Fault::DelayRequest(MS(200)));
    let any = lock.any(&keys).min_hold(MS(60_000));
    tokio::join!(cancel(any.acquire()), async {
        sleep(MS(10)).await;
        drop(held);
        sleep(MS(50)).await;
        assert_eq!(lock.stats().held, 1);
    });
    drop(timeout(MS(1_000), there.all(&keys).acquire()).await.unwrap().unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_rejects_no_task_of_a_running_job() {
    let (lock, _, store) = faulty();
    let bill_all = async {
        let mut billed = 0;
        for tenant in 0..20 {
            let lock = lock.clone();
            let bill = tokio::spawn(async move { lock.synchronized(format!("tenant={tenant}"), sleep(MS(100))).await });
            billed += u32::from(bill.await.unwrap().is_ok());
        }
        Ok::<_, LockError>(billed)
    };
    let shutdown = async {
        sleep(MS(350)).await;
        lock.shutdown().await
    };
    let _held = other(&store).acquire("elsewhere").await.unwrap();
    let start = Instant::now();
    let unrelated = async { (lock.acquire("elsewhere").await, start.elapsed()) };
    let job = lock.once("billing", DAY);
    let (billed, drained, (waiter, rejected_at)) = tokio::join!(job.run_result(bill_all), shutdown, unrelated);
    assert_eq!((billed.unwrap(), drained.lost), (Once::Ran(20), 0));
    assert_matches!(waiter, Err(LockError::ShutDown));
    assert_eq!(rejected_at, MS(2_000), "the end of the job rejects new work");
}

#[tokio::test(start_paused = true)]
async fn new_jobs_do_not_keep_the_drain_open_for_each_other() {
    let (lock, ..) = faulty();
    let traffic = async {
        for number in 0..100 {
            let job = lock.once(format!("mail={number}"), DAY).at_most_once();
            tokio::spawn(async move { job.run(sleep(MS(1_000))).await });
            sleep(MS(100)).await;
        }
    };
    let shutdown = async {
        sleep(MS(350)).await;
        let start = Instant::now();
        (lock.shutdown().await.lost, start.elapsed())
    };
    let (lost, took) = tokio::join!(traffic, shutdown).1;
    assert!(lost == 0 && took <= MS(2_000), "{lost} jobs were cut after {took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_job_that_outlasts_the_drain_does_not_record_its_tick() {
    let (lock, _, store) = faulty();
    let bill_all = async {
        for tenant in 0..100 {
            let lock = lock.clone();
            _ = tokio::spawn(async move { lock.synchronized(format!("tenant={tenant}"), sleep(MS(100))).await }).await;
        }
    };
    let shutdown = async {
        sleep(MS(350)).await;
        lock.shutdown().await
    };
    let tick = std::time::UNIX_EPOCH + DAY;
    let job = lock.once("billing", tick);
    tokio::join!(job.run(bill_all), shutdown).0.unwrap_err();
    assert_eq!(other(&store).once("billing", tick).run(async {}).await.unwrap(), Once::Ran(()));
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_a_guard_that_flushes_after_its_loss() {
    let (lock, faults, store) = faulty();
    faults.always(Op::Release, Fault::DelayRequest(MS(100)));
    let guard = lock.acquire("job").await.unwrap();
    tokio::spawn(async move {
        guard.lost().await;
        sleep(MS(3_500)).await;
    });
    let drained = lock.shutdown().await;
    assert_eq!((drained.lost, drained.left, drained.unconfirmed), (1, 0, 0));
    assert!(store.is_empty(), "{store:?}");
}

/// The program may exit next, and then no task would be left to send a deferred release.
#[tokio::test(start_paused = true)]
async fn a_job_that_reaches_its_max_hold_returns_after_its_release() {
    for waiters in [0, 1000] {
        let (lock, faults, store) = faulty();
        faults.always(Op::Release, Fault::DelayRequest(MS(50)));
        let start = Instant::now();
        let job = lock.once("job", DAY).max_hold(MS(100));
        let enqueue = async {
            sleep(MS(1)).await;
            (0..waiters).map(|_| tokio::spawn(lock.key("job").synchronized(sleep(MS(1))))).collect::<Vec<_>>()
        };
        let (cut, _waiters) = tokio::join!(job.run(pending::<()>()), enqueue);
        assert_matches!(cut, Err(LockError::Lost { reason: LossReason::MaxHold, .. }));
        assert!((MS(150) + DELAY..MS(200) + DELAY).contains(&start.elapsed()), "{:?}", start.elapsed());
        assert!(waiters > 0 || other(&store).inspect("job").await.unwrap().is_free());
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_reaches_its_max_hold_waits_only_briefly_for_a_store_that_fails() {
    for fault in [Fault::Hang, Fault::Refuse] {
        let (lock, faults, _) = faulty();
        faults.always(Op::Release, fault);
        let start = Instant::now();
        lock.once("job", DAY).max_hold(MS(100)).run(pending::<()>()).await.unwrap_err();
        assert!(start.elapsed() < MS(2200) + DELAY, "{:?}", start.elapsed());
    }
}
