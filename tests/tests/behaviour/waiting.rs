//! Waiting: in order, without polling if the store notifies waiters, and with the holder's name in the error.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tasklock::{
    Fencing, LockError, Locker, MemoryLock, Renew, RetryPolicy, Wait,
    backend::{AcquireReply, Busy, Grant, Request, Validity},
    inspect::Stats,
    testing::{Fault, Faulty, Op, until_quiet},
};
use tasklock_tests::{Polled, Script, Seen, faulty, faulty_with, logged, other};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

#[tokio::test(start_paused = true)]
async fn a_timeout_names_the_holder_and_the_time() {
    let store = MemoryLock::new();
    let holder = Locker::builder(store.clone()).owner_name("worker-3").build().unwrap();
    let _guard = holder.acquire("job:7").await.unwrap();
    let (log, _log) = logged();
    let lock = other(&store);
    let start = Instant::now();
    let error = lock.key("job:7").wait(Duration::from_secs(100)).acquire().await.unwrap_err();
    assert!(start.elapsed() >= Duration::from_secs(100));
    let LockError::Timeout { key, waited, holder, .. } = &error else { panic!("{error}") };
    assert_eq!((key.name(), waited.as_secs()), ("job:7", 100));
    assert_eq!(holder.as_ref().unwrap().owner.name(), "worker-3");
    assert!(holder.as_ref().unwrap().held.unwrap() >= Duration::from_secs(100), "{holder:?}");
    assert!(error.to_string().contains("worker-3") && error.to_string().contains("job:7"), "{error}");
    assert!(error.is_contended() && error.is_retryable());
    assert!(lock.key("job:7").wait(Wait::Try).acquire().await.unwrap_err().retry_after().is_some());
    let warnings = log.lines();
    assert_eq!(warnings.iter().filter(|line| line.contains("worker-3")).count(), 2, "at 30 s and 60 s: {warnings:?}");
}

#[tokio::test(start_paused = true)]
async fn zero_wait_is_one_attempt() {
    let (lock, faults, store) = faulty();
    let _guard = other(&store).acquire("job").await.unwrap();
    let error = lock.key("job").wait(Duration::ZERO).acquire().await.unwrap_err();
    assert!(matches!(error, LockError::Held { .. }) && error.is_contended(), "{error}");
    assert!(lock.key("job").wait(Wait::Try).synchronized(async {}).await.unwrap_err().is_contended());
    assert!(lock.acquire_if_free("job").await.unwrap().is_none());
    assert_eq!(faults.count(Op::TryAcquire), 3);
    assert_eq!(other(&store).inspect("job").await.unwrap().waiters, Some(0));
}

/// A try acquires a lock that has expired, and reports an outage as an error.
#[tokio::test(start_paused = true)]
async fn tries() {
    let (lock, faults, store) = faulty();
    let silent = other(&store).key("job").renew(Renew::Off).ttl(Duration::from_secs(1)).acquire().await.unwrap();
    assert!(lock.acquire_if_free("job").await.unwrap().is_none());
    tokio::time::sleep(Duration::from_secs(1)).await;
    let guard = lock.acquire_if_free("job").await.unwrap().expect("an expired lock");
    assert!(guard.fencing_token() > silent.fencing_token());
    faults.always(Op::TryAcquire, Fault::Refuse);
    let error = lock.acquire_if_free("other").await.unwrap_err();
    assert!(matches!(error, LockError::Backend(_)) && !error.is_contended() && error.is_retryable());
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_not_contention() {
    let (lock, faults, _) = faulty();
    faults.always(Op::TryAcquire, Fault::Refuse);
    let start = Instant::now();
    let error = lock.acquire("job").await.unwrap_err();
    assert!(matches!(error, LockError::Backend(_)) && !error.is_contended(), "{error}");
    assert!(start.elapsed() >= Duration::from_secs(10) && start.elapsed() < Duration::from_secs(15));
    assert!(faults.count(Op::TryAcquire) < 60, "a retry storm: {}", faults.count(Op::TryAcquire));
    faults.clear();
    faults.next(Op::TryAcquire, Fault::Fatal);
    let error = lock.acquire("job").await.unwrap_err();
    assert!(!error.is_retryable(), "{error}");
    // A failing `wait` call neither ends the acquisition nor is repeated without a pause.
    faults.clear();
    faults.always(Op::Wait, Fault::Refuse);
    let guard = lock.acquire("job").await.unwrap();
    let error = lock.key("job").wait(Duration::from_secs(10)).acquire().await.unwrap_err();
    assert!(error.is_contended() && faults.count(Op::Wait) < 60, "{}", faults.count(Op::Wait));
    drop(guard);
}

#[tokio::test(start_paused = true)]
async fn max_attempts_limits_the_wait() {
    let store = MemoryLock::new();
    let retry = RetryPolicy::fixed(Duration::from_millis(100)).max_attempts(5);
    let lock = Locker::builder(Polled::new(store.clone())).retry(retry).build().unwrap();
    let _guard = other(&store).acquire("job").await.unwrap();
    let start = Instant::now();
    assert!(lock.acquire("job").await.unwrap_err().is_contended());
    assert!(start.elapsed() >= Duration::from_millis(400) && start.elapsed() < Duration::from_millis(500));
}

#[tokio::test(start_paused = true)]
async fn the_observer_sees_no_timeout_in_an_outage() {
    let seen = Seen::default();
    let (lock, faults, _store) = faulty_with(|builder| builder.add_observer(seen.clone()));
    faults.always(Op::TryAcquire, Fault::Refuse);
    let mut waiting_tasks = JoinSet::new();
    for wait in [3, 2, 2] {
        let bounded = lock.key("job").wait(Duration::from_secs(wait));
        waiting_tasks.spawn(async move { bounded.acquire().await.map(drop) });
    }
    for outcome in waiting_tasks.join_all().await {
        assert_matches!(outcome, Err(LockError::Backend(_)));
    }
    assert_eq!(seen.count("timed out"), 0, "{:?}", seen.lines());
}

/// The first key takes 4 of 10 parts of the wait, and an earlier waiter for the second key 2 more. The store gets only the rest.
#[tokio::test(start_paused = true)]
async fn the_store_is_not_blamed_for_the_time_that_other_holders_have_taken() {
    const PART: Duration = Duration::from_millis(100);
    let (lock, faults, store) = faulty();
    let first = lock.acquire("a").await.unwrap();
    let _second = other(&store).acquire("b").await.unwrap();
    // Its ttl differs, so the next waiter needs a request of its own.
    let earlier = lock.key("b").ttl(PART * 100).wait(PART * 6);
    let holder = async {
        tokio::time::sleep(PART * 4).await;
        drop(first);
        tokio::time::sleep(PART).await;
        faults.always(Op::TryAcquire, Fault::DelayReply(PART * 9 / 2));
    };
    let both = lock.all(["a", "b"]).wait(PART * 10);
    let (outcome, ..) = tokio::join!(both.acquire(), earlier.acquire(), holder);
    assert_matches!(outcome, Err(LockError::Timeout { .. }));
}

/// The last call is still in progress when the time limit ends. This is contention, because the store answers.
#[tokio::test(start_paused = true)]
async fn a_call_in_progress_is_no_outage() {
    let (lock, faults, _store) = faulty();
    let held = lock.key("job").max_hold(Duration::from_millis(1_950)).acquire().await.unwrap();
    let mut waiting_tasks = JoinSet::new();
    for _ in 0..2 {
        let bounded = lock.key("job").wait(Duration::from_secs(2));
        waiting_tasks.spawn(async move { bounded.acquire().await.map(drop) });
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    faults.always(Op::TryAcquire, Fault::DelayReply(Duration::from_millis(100)));
    for outcome in waiting_tasks.join_all().await {
        let error = outcome.unwrap_err();
        assert!(error.is_contended(), "{error}");
    }
    drop(held);
}

/// All waiters report the outage, not only the first one.
#[tokio::test(start_paused = true)]
async fn all_waiters_report_an_outage() {
    for fault in [Fault::Refuse, Fault::LoseReply, Fault::Hang] {
        let (lock, faults, store) = faulty();
        let bounded = lock.key("job").wait(Duration::from_secs(2));
        let spawn_waiters = || {
            let mut waiting_tasks = JoinSet::new();
            for _ in 0..5 {
                let bounded = bounded.clone();
                waiting_tasks.spawn(async move { bounded.acquire().await.map(drop) });
            }
            waiting_tasks
        };
        faults.always(Op::TryAcquire, fault);
        for outcome in spawn_waiters().join_all().await {
            let error = outcome.unwrap_err();
            assert!(matches!(error, LockError::Backend(_)) && error.is_retryable(), "{fault:?}: {error}");
        }
        faults.clear();
        until_quiet(&lock).await;
        if fault == Fault::Hang {
            continue; // a call that hangs only briefly proves no outage
        }
        // The lock is held, and then the store fails. The latest result counts.
        let guard = other(&store).acquire("job").await.unwrap();
        let waiting_tasks = spawn_waiters();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(lock.inspect("job").await.unwrap().waiters, Some(5));
        faults.always(Op::TryAcquire, fault);
        faults.recheck();
        for outcome in waiting_tasks.join_all().await {
            let error = outcome.unwrap_err();
            assert_matches!(error, LockError::Backend(_), "{fault:?}: {error}");
        }
        // The store fails, and then the lock is held.
        until_quiet(&lock).await;
        let waiting_tasks = spawn_waiters();
        tokio::time::sleep(Duration::from_millis(100)).await;
        faults.clear();
        for outcome in waiting_tasks.join_all().await {
            let error = outcome.unwrap_err();
            assert!(error.is_contended() && error.holder().is_some(), "{fault:?}: {error}");
        }
        drop(guard);
    }
}

/// Each waiter gives up after its own `patience`, counted from its call, not from its turn in the queue.
#[tokio::test(start_paused = true)]
async fn patience_starts_with_the_call() {
    for fault in [Fault::Refuse, Fault::Hang] {
        let (lock, faults, _) = faulty();
        faults.always(Op::TryAcquire, fault);
        let start = Instant::now();
        let acquire = || {
            let lock = lock.clone();
            async move {
                let error = lock.acquire("job").await.map(drop).unwrap_err();
                assert!(matches!(error, LockError::Backend(_)) && error.is_retryable(), "{error}");
                start.elapsed()
            }
        };
        let mut waiting_tasks = JoinSet::new();
        (0..10).for_each(|_| drop(waiting_tasks.spawn(acquire())));
        tokio::time::sleep(Duration::from_secs(5)).await;
        let late = tokio::spawn(acquire());
        for waited_for in waiting_tasks.join_all().await {
            assert!((10..13).contains(&waited_for.as_secs()), "{fault:?}: {waited_for:?}");
        }
        let waited_for = late.await.unwrap();
        assert!((15..25).contains(&waited_for.as_secs()), "{fault:?}: a later waiter gave up after {waited_for:?}");
        assert_eq!(lock.stats().queued_keys, 0);
    }
}

/// One call is enough. After that, the store notifies the waiter.
#[tokio::test(start_paused = true)]
async fn a_store_that_notifies_waiters_is_hardly_polled() {
    let (lock, faults, store) = faulty();
    let guard = other(&store).acquire("job").await.unwrap();
    let waiter = tokio::spawn(async move { lock.acquire("job").await.map(|g| g.release()) });
    tokio::time::sleep(Duration::from_millis(900)).await;
    assert_eq!(faults.count(Op::TryAcquire), 1);
    drop(guard);
    let start = Instant::now();
    waiter.await.unwrap().unwrap().await.unwrap();
    assert_eq!(start.elapsed(), Duration::ZERO);
    assert_eq!(faults.count(Op::TryAcquire), 1);
}

#[tokio::test(start_paused = true)]
async fn a_lost_notification_only_delays_the_waiter() {
    let (lock, faults, store) = faulty();
    faults.always(Op::Wait, Fault::Hang);
    let guard = other(&store).acquire("job").await.unwrap();
    let waiter = tokio::spawn(async move { lock.acquire("job").await.map(drop) });
    tokio::task::yield_now().await;
    drop(guard);
    timeout(Duration::from_secs(5), waiter).await.expect("liveness").unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_recheck_makes_a_waiter_poll_at_once() {
    let (lock, faults, store) = faulty();
    faults.always(Op::Wait, Fault::Hang);
    let guard = other(&store).acquire("job").await.unwrap();
    let waiter = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire("job").await.map(drop) }
    });
    while faults.count(Op::Wait) == 0 {
        tokio::task::yield_now().await;
    }
    drop(guard);
    let start = Instant::now();
    faults.recheck();
    waiter.await.unwrap().unwrap();
    assert_eq!(start.elapsed(), Duration::ZERO);
}

/// The store has no wait queue. The tasks of the process wait in a local queue, and only the first one polls the store.
#[tokio::test(start_paused = true)]
async fn only_the_first_waiter_of_a_process_polls() {
    let store = MemoryLock::new();
    let lock = Locker::new(Polled::new(store.clone())).unwrap();
    let held = lock.acquire("job").await.unwrap();
    let order = Arc::new(AtomicUsize::new(0));
    let mut tasks = JoinSet::new();
    for n in 0..50 {
        let (lock, order) = (lock.clone(), order.clone());
        tasks.spawn(async move {
            let guard = lock.acquire("job").await.unwrap();
            assert_eq!(order.fetch_add(1, Ordering::SeqCst), n);
            guard.release().await.unwrap();
        });
        tokio::task::yield_now().await;
    }
    assert_eq!(lock.stats().queued_keys, 1);
    assert!(lock.acquire_if_free("job").await.unwrap().is_none());
    let late = lock.key("job").wait(Duration::from_millis(50)).acquire().await.unwrap_err();
    assert!(late.holder().is_some(), "the last waiter in the wait queue must name the holder, too: {late}");
    drop(held);
    tasks.join_all().await;
    until_quiet(&lock).await;
    assert_eq!(lock.stats(), Stats::default());
    assert!(store.is_empty());
}

/// A waiter that is not polled delays the others by about a second, not by a whole ttl.
#[tokio::test(start_paused = true)]
async fn a_hung_waiter_does_not_block_the_wait_queue() {
    let store = MemoryLock::new();
    let (lock, held) = (other(&store), other(&store).acquire("job").await.unwrap());
    let mut hung = std::pin::pin!(lock.acquire("job"));
    assert!(tasklock::testing::poll_times(hung.as_mut(), 1).await.is_none());
    let next = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire("job").await }
    });
    tokio::task::yield_now().await;
    drop(held);
    let guard = timeout(Duration::from_secs(3), next)
        .await
        .expect("the next waiter gets the lock after one provisional grant")
        .unwrap()
        .unwrap();
    assert!(timeout(Duration::from_secs(1), hung.as_mut()).await.is_err(), "two holders");
    guard.release().await.unwrap();
    drop(hung.await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn fifty_dead_waiters_cause_no_long_delay() {
    let store = MemoryLock::new();
    let (lock, held) = (other(&store), other(&store).acquire("job").await.unwrap());
    let mut dead: Vec<_> = (0..50).map(|_| Box::pin(lock.acquire("job"))).collect();
    for waiter in &mut dead {
        assert!(tasklock::testing::poll_times(waiter.as_mut(), 1).await.is_none());
    }
    // None of them has been polled for half a minute.
    tokio::time::sleep(Duration::from_secs(31)).await;
    let next = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire("job").await }
    });
    tokio::task::yield_now().await;
    drop(held);
    let guard = timeout(Duration::from_secs(2), next).await.expect("the next waiter did not get the lock").unwrap();
    assert!(guard.unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn the_observer_sees_waits_and_timeouts() {
    let seen = Seen::default();
    let store = MemoryLock::new();
    let lock = Locker::builder(store.clone()).add_observer(seen.clone()).build().unwrap();
    let guard = other(&store).acquire("job").await.unwrap();
    lock.key("job").wait(Duration::from_secs(5)).acquire().await.unwrap_err();
    assert_eq!((seen.count("waiting job"), seen.count("timed out job")), (1, 1), "{:?}", seen.lines());
    drop(guard);
}

#[tokio::test(start_paused = true)]
async fn names_can_be_hidden_in_the_log() {
    let (log, _log) = logged();
    let (lock, faults, _) = faulty_with(|b| b.redact_keys());
    let guard = lock.acquire("secret-customer").await.unwrap();
    faults.always(Op::Renew, Fault::Refuse);
    faults.always(Op::Release, Fault::Refuse);
    guard.lost().await;
    drop(guard);
    until_quiet(&lock).await;
    assert!(log.count("lock lost") == 1 && log.count("renewal failed") > 1 && log.count("not released") == 1);
    assert_eq!(log.count("secret-customer"), 0, "{:?}", log.lines());
}

#[tokio::test]
async fn memory_declares_its_capabilities() {
    let store = MemoryLock::new();
    let lock = other(&store);
    assert_eq!(lock.capabilities().backend, "memory");
    assert_eq!(lock.capabilities().fencing, Fencing::Strong);
    assert!(lock.capabilities().shared && lock.capabilities().permits && lock.capabilities().fair);
    lock.ping().await.unwrap();
}

/// Stores with the same name share their locks, as long as one of them exists.
#[tokio::test]
async fn named_stores_are_shared() {
    let (a, b) = (other(&MemoryLock::named("n")), other(&MemoryLock::named("n")));
    let guard = a.acquire("job").await.unwrap();
    assert!(b.acquire_if_free("job").await.unwrap().is_none());
    assert!(other(&MemoryLock::named("m")).acquire_if_free("job").await.unwrap().is_some());
    assert!(other(&MemoryLock::new()).acquire_if_free("job").await.unwrap().is_some());
    drop((a, b, guard));
    assert!(MemoryLock::named("n").is_empty());
}

/// The store returns expired grants, or says "try again after 0 s". The locker must still pause between attempts.
#[tokio::test(start_paused = true)]
async fn invalid_answers_cause_no_flood_of_calls() {
    let over = |request: &Request| AcquireReply::Granted(Grant::new(None, Validity::Until(request.first_sent)));
    let zero = |_: &Request| AcquireReply::Busy(Busy::new(None, Some(Duration::ZERO)));
    for script in [Script::new(over), Script::new(zero).without_push()] {
        let lock = Locker::builder(script.clone()).wait(Duration::from_secs(2)).build().unwrap();
        assert!(lock.acquire("job").await.is_err());
        assert!(script.attempts() <= 2_100, "{} attempts in 2 s", script.attempts());
    }
}

#[tokio::test(start_paused = true)]
async fn max_attempts_counts_only_attempts_that_found_the_lock_held() {
    let (lock, faults, store) = faulty_with(|b| b.retry(RetryPolicy::default().max_attempts(2)));
    let guard = other(&store).acquire("job").await.unwrap();
    faults.next(Op::TryAcquire, Fault::Refuse);
    faults.next(Op::TryAcquire, Fault::Refuse);
    let waiter = tokio::spawn(async move { lock.acquire("job").await.map(drop) });
    while faults.count(Op::Wait) == 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    drop(guard);
    waiter.await.unwrap().expect("one attempt in three found the lock held");
}

#[tokio::test(start_paused = true)]
async fn an_answered_try_needs_no_withdrawal() {
    let (lock, faults, store) = faulty();
    let _guard = other(&store).acquire("job").await.unwrap();
    assert!(lock.acquire_if_free("job").await.unwrap().is_none());
    until_quiet(&lock).await;
    assert_eq!(faults.count(Op::Release), 0);
    // If the first reply was lost, the attempt must be withdrawn.
    faults.next(Op::TryAcquire, Fault::LoseReply);
    assert!(lock.acquire_if_free("job").await.unwrap().is_none());
    until_quiet(&lock).await;
    assert_eq!(faults.count(Op::Release), 1);
}

/// The store has no wait queue. So a waiter that gives up after a reply has left nothing there.
#[tokio::test(start_paused = true)]
async fn a_waiter_without_a_position_needs_no_withdrawal() {
    let store = MemoryLock::new();
    let (backend, faults) = Faulty::new(Polled::new(store.clone()));
    let (lock, holder) = (Locker::new(backend).unwrap(), other(&store));
    let guard = holder.acquire("job:7").await.unwrap();
    let bounded = lock.key("job:7").wait(Duration::from_millis(500));
    assert!(bounded.acquire().await.unwrap_err().is_contended());
    until_quiet(&lock).await;
    assert!(faults.count(Op::TryAcquire) > 1);
    assert_eq!(faults.count(Op::Release), 0);
    // An attempt without a reply may have taken the lock, so it must be withdrawn.
    faults.skip(Op::TryAcquire, 1);
    faults.next(Op::TryAcquire, Fault::Straggle(Duration::from_secs(1)));
    let waiter = tokio::spawn(async move { bounded.wait(Duration::from_secs(9)).acquire().await.map(drop) });
    while faults.count(Op::TryAcquire) < 20 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    waiter.abort();
    assert!(waiter.await.unwrap_err().is_cancelled());
    until_quiet(&lock).await;
    assert_eq!(faults.count(Op::Release), 1);
    drop(guard);
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_an_observer_does_not_log_names() {
    struct Panics;
    impl tasklock::Observer for Panics {
        fn observe(&self, _: &tasklock::Observed<'_>) {
            panic!("on purpose");
        }
    }
    let (log, _log) = logged();
    let (lock, _, _) = faulty_with(|b| b.redact_keys().add_observer(Panics));
    drop(lock.acquire("secret-customer").await.unwrap());
    until_quiet(&lock).await;
    assert!(log.count("the observer panicked") >= 2, "{:?}", log.lines());
    assert_eq!(log.count("secret-customer"), 0, "{:?}", log.lines());
}
