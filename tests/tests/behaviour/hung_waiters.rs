//! Waiters that the runtime does not poll, and what a crowd of waiters costs.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    task::{Context, Waker},
    time::Duration,
};

use tasklock::{
    Fairness, Locker, MemoryLock, Ttl,
    testing::{Fault, Faulty, Op, until_quiet},
};
use tasklock_tests::{Polled, Seen, faulty, faulty_with, logged, other, poll_once};
use tokio::{
    task::yield_now,
    time::{Instant, sleep, timeout},
};

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;

/// As `waiting::a_hung_waiter_does_not_block_the_wait_queue`, with a ttl below 3 s.
#[tokio::test(start_paused = true)]
async fn a_hung_waiter_with_a_short_ttl_is_skipped() {
    let store = MemoryLock::new();
    let lock = Locker::builder(store.clone()).ttl(S(2)).build().unwrap();
    let held = lock.acquire("job").await.unwrap();
    let mut hung = pin!(lock.acquire("job"));
    assert!(!poll_once(hung.as_mut()));
    drop(held);
    let started = Instant::now();
    let next = timeout(S(600), lock.acquire("job")).await;
    assert!(next.is_ok() && started.elapsed() < S(5), "the other waiters waited for {:?}", started.elapsed());
}

/// A waiter loses its turn after many seconds without a poll, not after 0.2 s.
#[tokio::test(start_paused = true)]
async fn a_briefly_blocked_waiter_keeps_its_position() {
    let lock = other(&MemoryLock::new());
    let held = lock.acquire("job").await.unwrap();
    let mut first = Box::pin(lock.acquire("job"));
    assert!(!poll_once(first.as_mut()));
    sleep(MS(50)).await;
    let mut second = Box::pin(lock.acquire("job"));
    assert!(!poll_once(second.as_mut()));
    for _ in 0..299 {
        sleep(MS(100)).await;
        assert!(!poll_once(first.as_mut()) && !poll_once(second.as_mut()));
    }
    // Both were polled at 29.95 s, and are not until 30.15 s.
    sleep(MS(200)).await;
    let _ = poll_once(second.as_mut());
    drop(held);
    yield_now().await;
    assert!(!poll_once(second.as_mut()) && poll_once(first.as_mut()));
}

/// Two waiters of one process came first. They do not run for a moment when their 30 s are over, and another process overtakes
/// them. The first run is the control: there, they run all the time.
#[tokio::test(start_paused = true)]
async fn a_process_keeps_its_position_at_the_store() {
    for missed in [MS(0), MS(200)] {
        let store = MemoryLock::new();
        let (lock, there, third) = (other(&store), other(&store), other(&store));
        let held = third.acquire("job").await.unwrap();
        let mut first = Box::pin(lock.acquire("job"));
        assert!(!poll_once(first.as_mut()));
        sleep(MS(50)).await;
        let mut second = Box::pin(lock.acquire("job"));
        assert!(!poll_once(second.as_mut()));
        let later = tokio::spawn(async move { there.acquire("job").await });
        let started = Instant::now();
        while started.elapsed() < S(31) {
            // From 29.95 s to 30.15 s after the first call.
            let is_missed = (MS(29_901)..MS(29_901) + missed).contains(&started.elapsed());
            assert!(is_missed || !poll_once(first.as_mut()) && !poll_once(second.as_mut()));
            sleep(MS(10)).await;
        }
        drop(held);
        sleep(MS(1)).await;
        let (first, later) = (poll_once(first.as_mut()), later.is_finished());
        assert!(
            first && !later,
            "paused for {missed:?}: the first waiter got the lock: {first}, the later process: {later}"
        );
    }
}

struct CountsWakes(AtomicI64);

impl std::task::Wake for CountsWakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

/// Waiters arrive one millisecond after the other. 30 s later, the log has a warning for each.
#[tokio::test(start_paused = true)]
async fn a_warning_for_one_waiter_wakes_no_other() {
    let lock = other(&MemoryLock::new());
    let _held = lock.acquire("job").await.unwrap();
    let wakes = Arc::new(CountsWakes(AtomicI64::new(0)));
    let waker = Waker::from(wakes.clone());
    let mut counted = Box::pin(lock.acquire("job"));
    assert!(counted.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    let mut others = tokio::task::JoinSet::new();
    for _ in 0..500 {
        sleep(MS(1)).await;
        let lock = lock.clone();
        others.spawn(async move { lock.acquire("job").await.map(drop) });
    }
    let end = Instant::now() + S(31);
    while Instant::now() < end {
        sleep(MS(1)).await;
        assert!(counted.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    }
    let wakes = wakes.0.load(Ordering::SeqCst);
    assert!(wakes < 10, "a waiter was woken {wakes} times in 31 s without a reason");
}

/// The process was suspended for an hour.
#[tokio::test(start_paused = true)]
async fn one_warning_after_a_pause() {
    let (log, _gathering) = logged();
    let lock = other(&MemoryLock::new());
    let _held = lock.key("job").ttl(Ttl::Never).acquire().await.unwrap();
    let waiting = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire("job").await.map(drop) }
    });
    sleep(S(1)).await;
    tokio::time::advance(S(3600)).await;
    sleep(S(5)).await;
    assert_eq!(log.count("still waiting"), 1, "{:#?}", log.lines());
    waiting.abort();
}

#[tokio::test(start_paused = true)]
async fn a_warning_rounds_the_time_of_the_wait() {
    let (log, _gathering) = logged();
    let lock = other(&MemoryLock::new());
    let _held = lock.key("job").ttl(Ttl::Never).acquire().await.unwrap();
    let waiting = tokio::spawn(async move { lock.acquire("job").await.map(drop) });
    sleep(S(1)).await;
    tokio::time::advance(S(1000) / 7).await;
    sleep(S(5)).await;
    assert_eq!(log.count("waited=144s"), 1, "{:#?}", log.lines());
    waiting.abort();
}

/// A waiter hangs, so its grant is taken back. Then the waiter is dropped while the store releases the lock.
#[tokio::test(start_paused = true)]
async fn a_grant_taken_from_a_hung_waiter_is_reported_as_released() {
    let (store, seen) = (MemoryLock::new(), Seen::default());
    let (backend, faults) = Faulty::new(store.clone());
    let lock = Locker::builder(backend).add_observer(seen.clone()).build().unwrap();
    let held = other(&store).acquire("job").await.unwrap();
    let mut hung = Box::pin(lock.acquire("job"));
    assert!(!poll_once(hung.as_mut()));
    while lock.inspect("job").await.unwrap().waiters == Some(0) {
        yield_now().await;
    }
    drop(held);
    faults.always(Op::Release, Fault::DelayReply(S(1)));
    while faults.count(Op::Release) == 0 {
        sleep(MS(10)).await;
    }
    drop(hung);
    until_quiet(&lock).await;
    assert_eq!(seen.count("acquired"), seen.count("released") + seen.count("lost"), "{:?}", seen.lines());
}

/// The store does not notify waiters.
#[tokio::test(start_paused = true)]
async fn a_try_does_not_wait() {
    let (seen, store) = (Seen::default(), MemoryLock::new());
    let lock = Locker::builder(Polled::new(store.clone())).add_observer(seen.clone()).build().unwrap();
    let _held = other(&store).acquire("job").await.unwrap();
    let waiting = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire("job").await }
    });
    while seen.count("waiting") == 0 {
        yield_now().await;
    }
    assert!(lock.acquire_if_free("job").await.unwrap().is_none());
    assert_eq!(seen.count("waiting"), 1, "{:?}", seen.lines());
    waiting.abort();
}

/// A task makes the calls for its own lock itself, as long as the runtime polls it.
#[tokio::test(start_paused = true)]
async fn a_task_that_hangs_during_its_call_delays_no_other_task() {
    for op in [Op::TryAcquire, Op::Release] {
        let (lock, faults, store) = faulty();
        faults.next(op, Fault::DelayRequest(MS(100)));
        let mut hung = Box::pin(async { lock.acquire("job").await?.release().await });
        assert!(!poll_once(hung.as_mut()));
        // Another task of the process.
        let started = Instant::now();
        drop(lock.acquire("job").await.unwrap());
        // Another process.
        drop(other(&store).acquire("job").await.unwrap());
        assert!(started.elapsed() < S(2), "{op:?}: {:?}", started.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_task_that_hangs_during_its_call_does_not_keep_the_lock() {
    for op in [Op::TryAcquire, Op::Release] {
        let (lock, faults, store) = faulty();
        faults.next(op, Fault::DelayReply(MS(100)));
        let mut hung = Box::pin(async { lock.acquire("job").await?.release().await });
        assert!(!poll_once(hung.as_mut()));
        let started = Instant::now();
        drop(other(&store).acquire("job").await.unwrap());
        assert!(started.elapsed() < S(4), "{op:?}: {:?}", started.elapsed());
    }
}

/// With strict order, and in a pool, the tasks that want a lock do not share its state.
#[tokio::test(start_paused = true)]
async fn a_hung_release_delays_no_task_in_strict_order_or_in_a_pool() {
    for strict in [true, false] {
        let (lock, faults, _store) =
            faulty_with(|builder| if strict { builder.fairness(Fairness::Strict) } else { builder });
        let pool = lock.pool("licences");
        pool.assign(["a"]).await.unwrap();
        faults.next(Op::Release, Fault::DelayRequest(MS(10)));
        let started = Instant::now();
        if strict {
            let mut hung = Box::pin(lock.acquire("job").await.unwrap().release());
            assert!(!poll_once(hung.as_mut()));
            drop(lock.acquire("job").await.unwrap());
        } else {
            let mut hung = Box::pin(pool.member("a").acquire().await.unwrap().release());
            assert!(!poll_once(hung.as_mut()));
            drop(pool.acquire().await.unwrap());
        }
        assert!(started.elapsed() < MS(200), "strict {strict}: {:?}", started.elapsed());
    }
}
