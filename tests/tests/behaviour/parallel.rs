//! A process requests several permits or pool members at once. Time is paused, and counts round trips.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use tasklock::{
    Guard, LockError, Locker, MemoryLock,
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
    let tries = join_all((0..31).map(|_| async { tried.acquire_if_free().await.unwrap().unwrap() }));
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
            assert_matches!(newcomer, Ok(Ok(_)), "{kept} kept");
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
            let tries = join_all((0..1000).map(|_| async { permits.acquire_if_free().await.unwrap() })).await;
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

/// Each task awaits its release, so a permit is always free for its next try.
#[tokio::test(start_paused = true)]
async fn no_try_fails_with_as_many_permits_as_tasks() {
    for of in [2, 3, 16, 100] {
        let (lock, faults) = distant(MemoryLock::new());
        faults.always(Op::Release, Fault::DelayRequest(ROUND_TRIP / 2));
        (0..500).for_each(|call| faults.next(Op::TryAcquire, Fault::DelayRequest(ROUND_TRIP * (1 + call * 7 % 5) / 3)));
        let tasks = (0..of).map(async |task| {
            for round in 0..20 {
                let work = async { sleep(HOLD * ((task + round) % 3) / 2).await };
                assert!(lock.semaphore("seats", of).try_synchronized(work).await.unwrap().is_some(), "{of} permits");
            }
        });
        join_all(tasks).await;
    }
}

/// The busy answer of one attempt arrives before the grants of the others.
#[tokio::test(start_paused = true)]
async fn tries_get_all_free_permits_in_their_order() {
    let store = MemoryLock::new();
    let _kept = acquire(&other(&store).semaphore("seats", 20), 10).await;
    let (lock, faults) = distant(store);
    (0..10).for_each(|_| faults.next(Op::TryAcquire, Fault::DelayReply(2 * ROUND_TRIP)));
    let permits = lock.semaphore("seats", 20);
    let tries = join_all((0..30).map(|_| async { permits.acquire_if_free().await.unwrap() })).await;
    assert!(tries[..10].iter().all(Option::is_some) && tries[10..].iter().all(Option::is_none), "{tries:?}");
}

/// One of the dropped permits goes to a waiter, whose request has found the semaphore full.
#[tokio::test(start_paused = true)]
async fn a_try_waits_for_a_dropped_permit_although_the_semaphore_was_full() {
    let (lock, faults) = distant(MemoryLock::new());
    let permits = lock.semaphore("seats", 2);
    let guards = acquire(&permits, 2).await;
    let mut waiter = Box::pin(permits.acquire());
    timeout(2 * ROUND_TRIP, &mut waiter).await.unwrap_err();
    faults.always(Op::Release, Fault::DelayRequest(ROUND_TRIP));
    (0..2).for_each(|_| faults.next(Op::Release, Fault::DelayRequest(4 * ROUND_TRIP)));
    drop(guards);
    let (tried, _waited) = tokio::join!(permits.acquire_if_free(), waiter);
    assert!(tried.unwrap().is_some());
}

/// Concurrent calls are slower, because they share connections.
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
        let (taken, tried) = round_trips(permits.acquire_if_free()).await;
        assert!(taken <= 12 && matches!(tried, Ok(None)), "{tried:?} after {taken} round trips");
    }
}

#[tokio::test(start_paused = true)]
async fn a_try_fails_in_one_round_trip_after_its_locker_has_taken_all_permits() {
    let permits = distant(MemoryLock::new()).0.semaphore("seats", 500);
    let _own = acquire(&permits, 500).await;
    let (taken, tried) = round_trips(permits.acquire_if_free()).await;
    assert!(taken == 1 && matches!(tried, Ok(None)), "{tried:?} after {taken} round trips");
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_tries_causes_at_most_one_request_in_each_round_trip() {
    let store = MemoryLock::new();
    let (lock, faults) = distant(store.clone());
    let permits = lock.semaphore("seats", 100);
    let _kept = acquire(&other(&store).semaphore("seats", 100), 20).await;
    let _own = acquire(&permits, 80).await;
    let flood = (0..900).map(async |millis| {
        sleep(Duration::from_millis(millis)).await;
        assert!(permits.acquire_if_free().await.unwrap().is_none());
    });
    join_all(flood).await;
    assert!(faults.count(Op::TryAcquire) <= 80 + 40, "{faults:?}");
}

#[tokio::test(start_paused = true)]
async fn a_short_outage_fails_no_try() {
    let (lock, faults) = distant(MemoryLock::new());
    (0..7).for_each(|_| faults.next(Op::TryAcquire, Fault::DelayReply(ROUND_TRIP)));
    (0..8).for_each(|_| faults.next(Op::TryAcquire, Fault::LoseReply));
    let permits = lock.semaphore("seats", 31);
    drop(join_all((0..31).map(|_| async { permits.acquire_if_free().await.unwrap().unwrap() })).await);
    until_quiet(&lock).await;
    assert!(lock.inspect("seats").await.unwrap().is_free());
}

/// A connection closes: the attempts in flight fail, and so do the first withdrawals of those attempts.
#[tokio::test(start_paused = true)]
async fn failed_withdrawals_of_parallel_attempts_fail_no_try() {
    let (lock, faults) = distant(MemoryLock::new());
    (0..7).for_each(|_| faults.next(Op::TryAcquire, Fault::DelayReply(ROUND_TRIP)));
    (0..8).for_each(|_| faults.next(Op::TryAcquire, Fault::LoseReply));
    (0..7).for_each(|_| faults.next(Op::Release, Fault::Refuse));
    let permits = lock.semaphore("seats", 31);
    let tries = join_all((0..24).map(|_| permits.acquire_if_free())).await;
    assert!(tries.iter().all(|tried| matches!(tried, Ok(Some(_)))), "{tries:?}");
}

#[tokio::test(start_paused = true)]
async fn parallel_attempts_leave_half_of_the_users_limit_to_other_keys() {
    let (backend, faults) = Faulty::new(MemoryLock::new());
    faults.always(Op::TryAcquire, Fault::DelayReply(ROUND_TRIP));
    let lock = Locker::builder(backend).max_in_flight(8).build().unwrap();
    let _crowd = Crowd::start(&lock.semaphore("seats", 100), 200);
    for _ in 0..20 {
        sleep(HOLD).await;
        assert_eq!(lock.stats().queued_calls, 0);
        assert_eq!(round_trips(lock.acquire("free")).await.0, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_behind_the_limit_on_attempts_is_no_contention() {
    let (backend, faults) = Faulty::new(MemoryLock::new());
    faults.always(Op::TryAcquire, Fault::DelayReply(ROUND_TRIP));
    let lock = Locker::builder(backend).max_in_flight(8).wait(41 * ROUND_TRIP / 2).build().unwrap();
    let permits = lock.semaphore("seats", 200);
    let errors: Vec<_> =
        join_all((0..200).map(|_| permits.acquire())).await.into_iter().filter_map(Result::err).collect();
    assert!(!errors.is_empty() && errors.iter().all(LockError::is_overloaded), "{errors:?}");
}

/// A store without a queue grants one permit per round trip, and tries with differing affinities share no request.
#[tokio::test(start_paused = true)]
async fn tries_that_outrun_the_grants_report_overload() {
    let permits = distant(Polled::new(MemoryLock::new())).0.semaphore("seats", 400);
    let pool = distant(MemoryLock::new()).0.pool("pool");
    pool.assign((0..400).map(|member| member.to_string())).await.unwrap();
    let try_member = async |task: u32| pool.clone().affinity(task.to_string()).acquire_if_free().await.map(drop);
    let of_permits = join_all((0..400).map(async |_| permits.acquire_if_free().await.map(drop))).await;
    let of_pool = join_all((0..400).map(try_member)).await;
    for tries in [of_permits, of_pool] {
        let errors: Vec<_> = tries.into_iter().filter_map(Result::err).collect();
        assert!(!errors.is_empty() && errors.iter().all(LockError::is_overloaded), "{errors:?}");
    }
}

/// As on a busy record, some attempts take most of a wait.
#[tokio::test(start_paused = true)]
async fn brief_waits_blame_no_store_that_keeps_granting() {
    let (lock, faults) = distant(MemoryLock::new());
    (0..7).for_each(|_| faults.next(Op::TryAcquire, Fault::DelayReply(ROUND_TRIP)));
    for _ in 0..400 {
        [1, 2, 9].into_iter().for_each(|slow| faults.next(Op::TryAcquire, Fault::DelayReply(slow * ROUND_TRIP)));
    }
    let permits = lock.semaphore("seats", 16).wait(10 * ROUND_TRIP);
    let calls = (0..400).map(async |number| {
        sleep(ROUND_TRIP * number / 4).await;
        permits.clone().synchronized(async { sleep(6 * ROUND_TRIP).await }).await.err()
    });
    let errors: Vec<_> = join_all(calls).await.into_iter().flatten().collect();
    let blame = errors.iter().find(|error| !error.is_contended() && !error.is_overloaded());
    assert!(blame.is_none() && errors.iter().any(LockError::is_overloaded), "{blame:?}");
}

#[tokio::test(start_paused = true)]
async fn a_store_that_freezes_under_load_is_blamed() {
    for wait in [Duration::ZERO, 12 * ROUND_TRIP, Duration::from_secs(2), Duration::from_secs(30)] {
        let (lock, faults) = distant(MemoryLock::new());
        let permits = lock.semaphore("seats", 1000).wait(wait);
        let freeze = async {
            sleep(4 * ROUND_TRIP).await;
            faults.always(Op::TryAcquire, Fault::Hang);
        };
        let (calls, ()) = tokio::join!(join_all((0..200).map(|_| permits.acquire())), freeze);
        let errors: Vec<_> = calls.into_iter().filter_map(Result::err).collect();
        let blames = |error: &LockError| !error.is_overloaded() && !error.is_contended();
        assert!(!errors.is_empty() && errors.iter().all(blames), "{wait:?}: {errors:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_without_a_queue_gets_one_attempt_at_a_time() {
    let permits = distant(Polled::new(MemoryLock::new())).0.semaphore("seats", 31);
    assert_eq!(round_trips(acquire(&permits, 31)).await.0, 31);
}
