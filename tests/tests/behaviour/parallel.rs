//! A process requests several permits or pool members at once. Time is paused, and counts round trips.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use tasklock::{
    Guard, Locker, MemoryLock,
    backend::AsyncLock,
    inspect::Stats,
    locks::KeyLock,
    testing::{Fault, Faults, Faulty, Op, until_quiet},
};
use tasklock_tests::{Polled, other};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

const ROUND_TRIP: Duration = Duration::from_millis(30);
const HOLD: Duration = Duration::from_millis(50);

fn distant(store: impl AsyncLock) -> (Locker, Faults) {
    let (backend, faults) = Faulty::new(store);
    for op in [Op::TryAcquire, Op::Renew, Op::Release] {
        faults.always(op, Fault::DelayReply(ROUND_TRIP));
    }
    (Locker::builder(backend).wait(Duration::from_secs(3600)).build().unwrap(), faults)
}

async fn hold() {
    sleep(HOLD).await;
}

async fn round_trips<T>(call: impl Future<Output = T>) -> (u128, T) {
    let start = Instant::now();
    let outcome = call.await;
    (start.elapsed().as_millis() / ROUND_TRIP.as_millis(), outcome)
}

async fn acquire(permits: &KeyLock, count: usize) -> Vec<Guard> {
    join_all((0..count).map(|_| async { permits.acquire().await.unwrap() })).await
}

/// Tasks that hold a permit again and again, until they are dropped.
struct Crowd {
    holds: Arc<AtomicU32>,
    _tasks: JoinSet<()>,
}

impl Crowd {
    fn start(permits: &KeyLock, tasks: usize) -> Self {
        let holds = Arc::new(AtomicU32::new(0));
        let task = |_| {
            let (permits, holds) = (permits.clone(), holds.clone());
            async move {
                loop {
                    permits.clone().synchronized(hold()).await.unwrap();
                    holds.fetch_add(1, Relaxed);
                }
            }
        };
        let tasks = (0..tasks).map(task).collect();
        Crowd { holds, _tasks: tasks }
    }
}

#[tokio::test(start_paused = true)]
async fn the_grants_double_with_each_round_trip() {
    let (lock, faults) = distant(MemoryLock::new());
    let (permits, tried, pool) = (lock.semaphore("waits", 31), lock.semaphore("tries", 31), lock.pool("pool"));
    pool.assign((0..31).map(|member| member.to_string())).await.unwrap();
    assert_eq!(round_trips(acquire(&permits, 31)).await.0, 5);
    let tries = join_all((0..31).map(|_| async { tried.try_acquire().await.unwrap().unwrap() }));
    assert_eq!(round_trips(tries).await.0, 5);
    assert_eq!(round_trips(join_all((0..31).map(|_| async { pool.acquire().await.unwrap() }))).await.0, 5);
    assert_eq!(faults.count(Op::TryAcquire), 3 * 31);
}

#[tokio::test(start_paused = true)]
async fn busy_permits_are_reused_within_a_few_round_trips() {
    let (lock, _) = distant(MemoryLock::new());
    let crowd = Crowd::start(&lock.semaphore("seats", 32), 64);
    sleep(100 * (HOLD + 2 * ROUND_TRIP)).await;
    assert!(crowd.holds.load(Relaxed) > 100 * 32, "{:?}", crowd.holds);
}

#[tokio::test(start_paused = true)]
async fn tasks_keep_their_order_if_replies_overtake_each_other() {
    let (lock, faults) = distant(MemoryLock::new());
    (0..100).for_each(|call| faults.next(Op::TryAcquire, Fault::DelayReply(ROUND_TRIP * (1 + call * 7 % 5))));
    let permits = lock.semaphore("seats", 20);
    let tasks = (0..100).map(|_| {
        permits.clone().synchronized(async {
            let start = Instant::now();
            sleep(20 * HOLD).await;
            start
        })
    });
    assert!(join_all(tasks).await.into_iter().map(Result::unwrap).is_sorted());
}

/// One position in the queue also limits what a paused or killed process costs the others.
#[tokio::test(start_paused = true)]
async fn a_crowd_has_one_position_and_delays_a_newcomer_by_two_holds_at_most() {
    for kept in [0, 90, 99] {
        let store = MemoryLock::new();
        let near = other(&store);
        let _kept = acquire(&near.semaphore("seats", 100), kept).await;
        let _crowd = Crowd::start(&distant(store.clone()).0.semaphore("seats", 100), 1000);
        for _ in 0..8 {
            for _ in 0..20 {
                sleep(Duration::from_millis(7)).await;
                assert!(near.inspect("seats").await.unwrap().waiters <= Some(1), "{kept} kept");
            }
            let newcomer = timeout(2 * (HOLD + ROUND_TRIP), near.semaphore("seats", 100).acquire()).await;
            assert!(matches!(newcomer, Ok(Ok(_))), "{kept} kept");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_waiters_leave_nothing() {
    for millis in (0..400).step_by(7) {
        let store = MemoryLock::new();
        let (lock, _) = distant(store.clone());
        let _kept = acquire(&other(&store).semaphore("seats", 40), 20).await;
        let crowd = Crowd::start(&lock.semaphore("seats", 40), 50);
        sleep(Duration::from_millis(millis)).await;
        drop(crowd);
        sleep(3 * ROUND_TRIP).await;
        assert_eq!(lock.stats(), Stats::default());
        let state = lock.inspect("seats").await.unwrap();
        assert_eq!((state.holders().count(), state.waiters), (20, Some(0)), "after {millis} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_semaphore_gets_few_requests() {
    for free in [0, 1, 10] {
        let store = MemoryLock::new();
        let (lock, faults) = distant(store.clone());
        let _kept = acquire(&other(&store).semaphore("seats", 100), 100 - free).await;
        let permits = lock.semaphore("seats", 100);
        let mut guards = Vec::new();
        for _ in 0..20 {
            let tries = join_all((0..1000).map(|_| async { permits.try_acquire().await.unwrap() })).await;
            guards.extend(tries.into_iter().flatten());
        }
        assert_eq!(guards.len(), free);
        assert!(faults.count(Op::TryAcquire) <= 2 * free + 21, "{free} free: {:?}", faults);
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_permits_go_round_with_few_requests() {
    let store = MemoryLock::new();
    let (lock, faults) = distant(store.clone());
    let _kept = acquire(&other(&store).semaphore("seats", 100), 97).await;
    let crowd = Crowd::start(&lock.semaphore("seats", 100), 1000);
    sleep(100 * HOLD).await;
    // The least are an attempt and a release for each hold.
    let requests = faults.count(Op::TryAcquire) + faults.count(Op::Release);
    assert!(requests < 4 * crowd.holds.load(Relaxed) as usize, "{requests} requests, {:?} holds", crowd.holds);
}

/// One by one, these tries would never find all permits taken.
#[tokio::test(start_paused = true)]
async fn a_burst_of_short_tries_fails_none() {
    let bursts = [(2, 5, 30), (2, 10, 50), (3, 40, 200), (4, 50, 50), (4, 70, 200), (20, 500, 300), (200, 4000, 250)];
    for (of, millis, count) in bursts {
        let (lock, faults) = distant(MemoryLock::new());
        faults.always(Op::Release, Fault::DelayRequest(ROUND_TRIP / 2));
        let work = async || sleep(Duration::from_millis(millis)).await;
        let tries = join_all((0..count).map(|_| lock.semaphore("seats", of).try_synchronized(work()))).await;
        let served = tries.into_iter().filter(|tried| matches!(tried, Ok(Some(())))).count();
        assert_eq!(served, count, "{of} permits, held for {millis} ms");
    }
}

/// One by one, the crowd would fill the semaphore, too. Concurrent calls are slower, because they share connections.
#[tokio::test(start_paused = true)]
async fn a_try_behind_its_own_crowd_finds_the_semaphore_full() {
    let (lock, faults) = distant(MemoryLock::new());
    faults.next(Op::TryAcquire, Fault::DelayReply(ROUND_TRIP));
    faults.always(Op::TryAcquire, Fault::DelayReply(2 * ROUND_TRIP));
    let permits = lock.semaphore("seats", 16);
    let task = |_| permits.clone().synchronized(async { sleep(24 * ROUND_TRIP).await });
    let _crowd: JoinSet<_> = (0..1000).map(task).collect();
    for _ in 0..20 {
        sleep(7 * ROUND_TRIP).await;
        let (taken, tried) = round_trips(permits.try_acquire()).await;
        assert!(taken <= 24 && matches!(tried, Ok(None)), "{tried:?} after {taken} round trips");
    }
}

#[tokio::test(start_paused = true)]
async fn one_slow_grant_does_not_defer_all_later_tries() {
    let store = MemoryLock::new();
    let (lock, faults) = distant(store.clone());
    let _kept = acquire(&other(&store).semaphore("seats", 8), 7).await;
    faults.next(Op::TryAcquire, Fault::DelayReply(Duration::from_secs(1)));
    let permits = lock.semaphore("seats", 8);
    let task = |_| permits.clone().synchronized(async { sleep(10 * ROUND_TRIP).await });
    let _crowd: JoinSet<_> = (0..1000).map(task).collect();
    sleep(Duration::from_secs(5)).await;
    for _ in 0..20 {
        sleep(7 * ROUND_TRIP).await;
        let (taken, tried) = round_trips(permits.try_acquire()).await;
        assert!(taken <= 2 && matches!(tried, Ok(None)), "{tried:?} after {taken} round trips");
    }
}

/// One by one, the permits would take longer than a try may last.
#[tokio::test(start_paused = true)]
async fn a_try_that_was_deferred_until_its_limit_blames_no_store() {
    let permits = distant(MemoryLock::new()).0.semaphore("seats", 500);
    let _own = acquire(&permits, 500).await;
    assert!(permits.try_acquire().await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_try_behind_a_deferred_one_gets_a_permit_that_has_become_free() {
    let store = MemoryLock::new();
    let permits = distant(store.clone()).0.semaphore("seats", 470);
    let kept = acquire(&other(&store).semaphore("seats", 470), 20).await;
    let _own = acquire(&permits, 450).await;
    let later = async {
        sleep(7 * ROUND_TRIP).await;
        drop(kept);
        sleep(ROUND_TRIP).await;
        round_trips(permits.try_acquire()).await
    };
    let (_first, (taken, tried)) = tokio::join!(permits.try_acquire(), later);
    assert!(taken <= 2 && matches!(tried, Ok(Some(_))), "{tried:?} after {taken} round trips");
}

/// One by one, a flood of tries causes a request in each round trip.
#[tokio::test(start_paused = true)]
async fn deferred_tries_cause_at_most_one_request_in_each_round_trip() {
    let store = MemoryLock::new();
    let (lock, faults) = distant(store.clone());
    let permits = lock.semaphore("seats", 100);
    let _kept = acquire(&other(&store).semaphore("seats", 100), 20).await;
    let _own = acquire(&permits, 80).await;
    let flood = (0..900).map(async |millis| {
        sleep(Duration::from_millis(millis)).await;
        assert!(permits.try_acquire().await.unwrap().is_none());
    });
    join_all(flood).await;
    assert!(faults.count(Op::TryAcquire) <= 80 + 40, "{faults:?}");
}

#[tokio::test(start_paused = true)]
async fn a_try_fails_at_once_after_a_crowd_has_left() {
    let store = MemoryLock::new();
    let permits = distant(store.clone()).0.semaphore("seats", 33);
    let _own = permits.acquire().await.unwrap();
    let crowd = Crowd::start(&permits, 64);
    sleep(Duration::from_secs(4)).await;
    drop(crowd);
    let _kept = acquire(&other(&store).semaphore("seats", 33), 32).await;
    sleep(3 * ROUND_TRIP).await;
    // Only the permit that is still held defers the first try.
    let (taken, tried) = round_trips(permits.try_acquire()).await;
    assert!(taken <= 3 && matches!(tried, Ok(None)), "{taken}");
    let (taken, tried) = round_trips(permits.try_acquire()).await;
    assert!(taken == 1 && matches!(tried, Ok(None)), "{taken}");
}

#[tokio::test(start_paused = true)]
async fn a_short_outage_fails_no_try() {
    let (lock, faults) = distant(MemoryLock::new());
    (0..7).for_each(|_| faults.next(Op::TryAcquire, Fault::DelayReply(ROUND_TRIP)));
    (0..8).for_each(|_| faults.next(Op::TryAcquire, Fault::LoseReply));
    let permits = lock.semaphore("seats", 31);
    drop(join_all((0..31).map(|_| async { permits.try_acquire().await.unwrap().unwrap() })).await);
    until_quiet(&lock).await;
    assert!(lock.inspect("seats").await.unwrap().is_free());
}

#[tokio::test(start_paused = true)]
async fn a_store_without_a_queue_gets_one_attempt_at_a_time() {
    let permits = distant(Polled::new(MemoryLock::new())).0.semaphore("seats", 31);
    assert_eq!(round_trips(acquire(&permits, 31)).await.0, 31);
}
