//! Releases: on drop, in a panic, outside of a runtime, after its end, ten thousand at once, and during outages.

use std::{assert_matches, time::Duration};

use tasklock::{
    Guard, LockError, Locker, LossReason, MemoryLock, ReleaseMode, Ttl,
    inspect::Stats,
    locks::ReleaseOutcome,
    testing::{Fault, Faults, Faulty, Op, until_quiet},
};
use tasklock_tests::{
    Seen, faulty, faulty_with, is_lost, logged, other, poll_once,
    wait_queue::{acquire_through_queue, spawn_waiter},
};
use tokio::{
    runtime::Runtime,
    task::{JoinHandle, JoinSet},
    time::timeout,
};

const HOURS: Ttl = Ttl::For(Duration::from_secs(24 * 3600));

#[tokio::test(start_paused = true)]
async fn a_dropped_guard_is_released_through_an_outage() {
    let (lock, faults, store) = faulty();
    faults.always(Op::Release, Fault::Refuse);
    drop(lock.acquire("job").await.unwrap());
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(!store.is_empty() && lock.stats().background == 1);
    faults.clear();
    until_quiet(&lock).await;
    assert!(store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_release_that_always_fails_ends_with_the_ttl_and_is_reported() {
    let (log, _guard) = logged();
    let (lock, faults, _) = faulty();
    faults.always(Op::Release, Fault::Refuse);
    drop(lock.acquire("job").await.unwrap());
    tokio::time::sleep(Duration::from_secs(31)).await;
    assert_eq!(lock.stats(), Stats::default(), "the release is repeated for ever");
    assert_eq!(log.count("not released"), 1, "{:?}", log.lines());
}

/// The extension may have reached the store. So the release is repeated for as long as the extended lease may last.
#[tokio::test(start_paused = true)]
async fn an_extension_whose_reply_is_lost_is_released_after_an_outage() {
    for ttl in [Ttl::Never, Ttl::For(Duration::from_secs(3600))] {
        let (lock, faults, store) = faulty_with(|b| b.ttl(Duration::from_secs(1)));
        let guard = lock.acquire("job").await.unwrap();
        faults.next(Op::Renew, Fault::LoseReply);
        faults.always(Op::Release, Fault::Refuse);
        guard.extend(ttl).await.unwrap_err();
        drop(guard);
        tokio::time::sleep(Duration::from_secs(20)).await;
        faults.clear();
        until_quiet(&lock).await;
        assert!(store.is_empty(), "{ttl:?}");
    }
}

/// Releases `guard` during an outage that is longer than the first ttl, while `next` waits for the lock. The lock must
/// be released after the outage.
async fn released_after_an_outage(
    lock: &Locker,
    faults: &Faults,
    store: &MemoryLock,
    guard: Guard,
    next: JoinHandle<Result<Guard, LockError>>,
) {
    for op in [Op::Release, Op::Renew, Op::TryAcquire] {
        faults.always(op, Fault::Refuse);
    }
    let _ = guard.release().await;
    next.await.unwrap().unwrap_err();
    tokio::time::sleep(Duration::from_secs(20)).await;
    faults.clear();
    until_quiet(lock).await;
    assert!(store.is_empty());
}

/// The extension succeeds, and another task waits for the lock when the outage begins.
#[tokio::test(start_paused = true)]
async fn an_extended_lease_with_a_waiter_is_released_after_an_outage() {
    let (lock, faults, store) = faulty_with(|b| b.ttl(Duration::from_secs(1)));
    let guard = acquire_through_queue(&lock).await;
    guard.extend(Duration::from_secs(3600)).await.unwrap();
    let next = spawn_waiter(&lock, lock.key("job").wait(Duration::from_secs(3))).await;
    released_after_an_outage(&lock, &faults, &store, guard, next).await;
}

/// The position of a waiter does not expire with the waiter's ttl, so it must be withdrawn.
#[tokio::test(start_paused = true)]
async fn a_waiter_with_a_short_ttl_is_withdrawn() {
    let (lock, faults, store) = faulty();
    let there = other(&store);
    let held = there.acquire("job").await.unwrap();
    let waiter = spawn_waiter(&lock, lock.key("job").ttl(Duration::from_millis(50))).await;
    faults.next(Op::Release, Fault::Hang);
    waiter.abort();
    assert!(waiter.await.unwrap_err().is_cancelled());
    until_quiet(&lock).await;
    assert_eq!(there.inspect("job").await.unwrap().waiters, Some(0));
    drop(held);
}

#[tokio::test(start_paused = true)]
async fn a_hung_release_returns_and_continues_in_the_background() {
    let (lock, faults, store) = faulty();
    faults.next(Op::Release, Fault::Hang);
    let guard = lock.acquire("job").await.unwrap();
    let error = timeout(Duration::from_secs(20), guard.release()).await.expect("bounded").unwrap_err();
    assert!(matches!(error, LockError::Backend(_)) && error.is_retryable(), "{error}");
    until_quiet(&lock).await;
    assert!(store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_dropped_release_is_completed() {
    for polls in 0..10 {
        for fault in [Fault::DelayRequest(Duration::from_secs(1)), Fault::LoseReply, Fault::Refuse] {
            let (lock, faults, store) = faulty();
            faults.next(Op::Release, fault);
            let guard = lock.acquire("job").await.unwrap();
            {
                let mut release = std::pin::pin!(guard.release());
                tasklock::testing::poll_times(release.as_mut(), polls).await;
            }
            until_quiet(&lock).await;
            assert!(store.is_empty() && lock.stats() == Stats::default(), "{polls} {fault:?}");
        }
    }
}

/// The reply to the release is lost. The repeated call finds the lock free, which is no loss.
#[tokio::test(start_paused = true)]
async fn a_lost_reply_to_a_release_is_no_loss() {
    let (lock, faults, _) = faulty();
    faults.next(Op::Release, Fault::LoseReply);
    let guard = lock.acquire("job").await.unwrap();
    assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::Released);
    assert_eq!(faults.count(Op::Release), 2);
}

#[tokio::test(start_paused = true)]
async fn a_fatal_error_is_reported_at_once() {
    let (lock, faults, _) = faulty();
    faults.next(Op::Release, Fault::Fatal);
    let guard = lock.acquire("job").await.unwrap();
    let error = guard.release().await.unwrap_err();
    assert!(!error.is_retryable() && !error.is_contended(), "{error}");
    assert_eq!(faults.count(Op::Release), 1);
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_at_once() {
    let (lock, faults, store) = faulty();
    faults.always(Op::Release, Fault::DelayRequest(Duration::from_millis(20)));
    let mut guards = Vec::new();
    for n in 0..10_000 {
        guards.push(lock.acquire(format!("job:{n}")).await.unwrap());
    }
    assert_eq!(lock.stats().held, 10_000);
    drop(guards);
    until_quiet(&lock).await;
    assert!(store.is_empty() && lock.stats() == Stats::default());
}

#[tokio::test]
async fn in_a_panic() {
    let (lock, _, store) = faulty();
    let task = tokio::spawn({
        let lock = lock.clone();
        async move {
            let _guard = lock.acquire("job").await.unwrap();
            lock.synchronized("body", async { panic!("on purpose") }).await
        }
    });
    assert!(task.await.unwrap_err().is_panic());
    until_quiet(&lock).await;
    assert!(store.is_empty());
}

#[test]
fn outside_of_a_runtime() {
    let runtime = Runtime::new().unwrap();
    let (lock, store, guards) = runtime.block_on(async {
        let (lock, _, store) = faulty();
        let guards = [lock.acquire("a").await.unwrap(), lock.acquire("b").await.unwrap()];
        (lock, store, guards)
    });
    let [a, b] = guards;
    drop(a);
    std::thread::spawn(move || drop(b)).join().unwrap();
    runtime.block_on(until_quiet(&lock));
    assert!(store.is_empty());
}

/// The executor is not tokio's, so the locker uses the timers of its own runtime.
#[test]
fn awaited_by_another_executor() {
    let runtime = Runtime::new().unwrap();
    let (lock, _, store) = runtime.block_on(async { faulty() });
    let holder = runtime.block_on(lock.acquire("job")).unwrap();
    let patient = lock.key("job").wait(Duration::from_millis(20));
    let outcome = futures_executor::block_on(patient.acquire());
    assert_matches!(outcome, Err(LockError::Timeout { .. }));
    futures_executor::block_on(holder.extend(Duration::from_secs(60))).unwrap();
    futures_executor::block_on(holder.release()).unwrap();
    let n = futures_executor::block_on(lock.synchronized("job", async { 7 })).unwrap();
    assert_eq!(n, 7);
    runtime.block_on(until_quiet(&lock));
    assert!(store.is_empty());
}

/// The runtime ends before the renewer has run for the first time.
#[test]
fn after_a_short_lived_runtime() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let lock = runtime.block_on(async { Locker::new(MemoryLock::new()).unwrap() });
    let guard = futures_executor::block_on(lock.acquire("job")).unwrap();
    let lost = guard.cancellation_token();
    drop(runtime);
    assert!(lost.is_cancelled() && is_lost(&guard.check(), LossReason::ShutDown));
    assert_matches!(futures_executor::block_on(lock.acquire("other")), Err(LockError::ShutDown));
}

/// Without a runtime, locks cannot be released. The log says so, and no call hangs.
#[test]
fn after_the_runtime_is_gone() {
    let (log, _guard) = logged();
    let runtime = Runtime::new().unwrap();
    let (lock, guard, release_later, store) = runtime.block_on(async {
        let (lock, _, store) = faulty();
        let guard = lock.acquire("job").await.unwrap();
        let release_later = lock.acquire("later").await.unwrap();
        (lock, guard, release_later, store)
    });
    let lost = guard.cancellation_token();
    drop(runtime);
    assert!(lost.is_cancelled() && !guard.is_held());
    assert!(is_lost(&guard.check(), LossReason::ShutDown));
    drop(guard);
    let outcome = futures_executor::block_on(release_later.release());
    assert_matches!(outcome, Ok(ReleaseOutcome::AlreadyLost));
    assert_eq!(store.len(), 2, "the locks stay until they expire");
    assert_eq!(log.count("not released"), 2, "{:?}", log.lines());
    assert_eq!(lock.stats(), Stats::default());
    let elsewhere = Runtime::new().unwrap();
    elsewhere.block_on(async {
        assert_matches!(lock.acquire("job").await, Err(LockError::ShutDown));
        assert_matches!(lock.acquire_if_free("job").await, Err(LockError::ShutDown));
        assert_matches!(lock.inspect("job").await, Err(LockError::ShutDown));
        assert_matches!(lock.ping().await, Err(LockError::ShutDown));
        timeout(Duration::from_secs(20), lock.shutdown()).await.expect("the locker must have nothing to wait for");
    });
}

/// A waiter in another runtime gets an error when the runtime of the locker ends.
#[test]
fn a_waiter_gets_an_error_when_the_runtime_of_the_locker_ends() {
    let runtime = Runtime::new().unwrap();
    let (lock, _, store) = runtime.block_on(async { faulty() });
    let elsewhere = Runtime::new().unwrap();
    let _held = elsewhere.block_on(async { other(&store).acquire("job").await.unwrap() });
    let waiter = elsewhere.spawn({
        let lock = lock.clone();
        async move { lock.acquire("job").await }
    });
    elsewhere.block_on(async {
        while lock.inspect("job").await.unwrap().waiters == Some(0) {
            tokio::task::yield_now().await;
        }
    });
    drop(runtime);
    let outcome = elsewhere.block_on(async { timeout(Duration::from_secs(20), waiter).await });
    assert_matches!(outcome.unwrap().unwrap(), Err(LockError::ShutDown));
}

/// A refused extension has not reached the store, so the release is repeated for the first ttl only.
#[tokio::test(start_paused = true)]
async fn a_refused_extension_does_not_prolong_the_release() {
    let (lock, faults, _) = faulty_with(|b| b.ttl(Duration::from_secs(1)));
    let guard = lock.acquire("job").await.unwrap();
    for op in [Op::Renew, Op::Release] {
        faults.always(op, Fault::Refuse);
    }
    guard.extend(HOURS).await.unwrap_err();
    drop(guard);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(lock.stats(), Stats::default(), "the release was repeated after the lease had expired");
}

/// The caller cancels the extension, which then succeeds in the background. The release must still be repeated for the
/// extended ttl.
#[tokio::test(start_paused = true)]
async fn a_late_extension_prolongs_the_release() {
    let (lock, faults, store) = faulty_with(|b| b.ttl(Duration::from_secs(5)));
    let guard = acquire_through_queue(&lock).await;
    let next = spawn_waiter(&lock, lock.key("job").wait(Duration::from_secs(3))).await;
    faults.next(Op::Renew, Fault::DelayReply(Duration::from_millis(500)));
    let extending = timeout(Duration::from_millis(10), guard.extend(HOURS)).await;
    assert!(extending.is_err(), "the extension continues in the background");
    released_after_an_outage(&lock, &faults, &store, guard, next).await;
}

#[tokio::test(start_paused = true)]
async fn the_renewer_ends_with_the_last_locker_and_guard() {
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    let store = MemoryLock::new();
    let lock = Locker::new(store.clone()).unwrap();
    let guard = lock.acquire("job").await.unwrap();
    drop(lock);
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert!(guard.is_held(), "a guard must keep the renewer alive");
    drop(guard);
    while tasks() > before {
        tokio::task::yield_now().await;
    }
    assert!(store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn synchronized_awaits_its_release_by_default() {
    let (lock, faults, store) = faulty();
    faults.always(Op::Release, Fault::DelayRequest(Duration::from_millis(100)));
    lock.synchronized("job", async {}).await.unwrap();
    assert!(store.is_empty());
    let quick = lock.key("job").release_mode(ReleaseMode::Background);
    quick.synchronized(async {}).await.unwrap();
    assert!(!store.is_empty());
    until_quiet(&lock).await;
    assert!(store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_observer_sees_one_end_for_each_lease() {
    let seen = Seen::default();
    let (lock, _, _) = faulty_with(|b| b.add_observer(seen.clone()));
    lock.acquire("a").await.unwrap().release().await.unwrap();
    drop(lock.acquire("b").await.unwrap());
    lock.synchronized("c", async {}).await.unwrap();
    until_quiet(&lock).await;
    for key in ["a", "b", "c"] {
        assert_eq!(seen.count(&format!("acquired {key}")), 1);
        assert_eq!(seen.count(&format!("released {key} Released")), 1, "{:?}", seen.lines());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_synchronous_backend_releases_in_drop() {
    let store = MemoryLock::new();
    let lock = Locker::new(store.clone()).unwrap();
    let mut tasks = JoinSet::new();
    for n in 0..8 {
        let lock = lock.clone();
        tasks.spawn(async move {
            for m in 0..500 {
                drop(lock.acquire(format!("{}", (n + m) % 5)).await.unwrap());
            }
        });
    }
    tasks.join_all().await;
    assert!(store.is_empty() && lock.stats() == Stats::default());
}

#[test]
fn a_locker_needs_a_runtime_with_timers() {
    assert_matches!(Locker::new(MemoryLock::new()), Err(LockError::NoRuntime));
    let bare = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let outcome = bare.block_on(async { Locker::new(Faulty::new(MemoryLock::new()).0) });
    assert_matches!(outcome, Err(LockError::NoRuntime));
}

/// A thread is blocked while the release of another reader hangs. Each release has its own outcome.
#[tokio::test(start_paused = true)]
async fn a_release_returns_its_own_outcome() {
    let (lock, faults, _) = faulty();
    let rw = lock.rw("job");
    let short = rw.reader().ttl(Duration::from_secs(3)).acquire().await.unwrap();
    let long = rw.read().await.unwrap();
    faults.next(Op::Release, Fault::Hang);
    drop(short);
    while faults.count(Op::Release) == 0 {
        tokio::task::yield_now().await;
    }
    // The thread hangs for 6 s: no other task runs meanwhile.
    let mut hang = Box::pin(tokio::time::advance(Duration::from_secs(6)));
    let _ = poll_once(hang.as_mut());
    let outcome = long.release().await;
    assert_matches!(outcome, Ok(ReleaseOutcome::Released));
}
