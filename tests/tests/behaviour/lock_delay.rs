//! `lock_delay`: the lock of a body that was cancelled halfway stays taken, so that its last write can land.

use std::{
    assert_matches,
    future::{Future, pending},
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::FutureExt as _;
use tasklock::{LockError, Locker, LossReason, MemoryLock, synchronized, testing::lose};
use tasklock_tests::{Random, faulty, faulty_with, logged, other};
use tokio::{
    sync::oneshot,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

const MS: fn(u64) -> Duration = Duration::from_millis;
pub(crate) const DELAY: Duration = Duration::from_millis(500);

/// Drops the call after 100 ms, as a server does whose client has left.
pub(crate) async fn cancel<T>(call: impl Future<Output = T>) {
    assert!(timeout(MS(100), call).await.is_err(), "the call has ended by itself");
}

/// Returns how long another process waits for the lock.
pub(crate) async fn wait_for(store: &MemoryLock, key: &str) -> Duration {
    let start = Instant::now();
    other(store).acquire(key).await.unwrap().release().await.unwrap();
    start.elapsed()
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_exclusive_body_keeps_its_lock() {
    let (lock, _, store) = faulty();
    cancel(lock.synchronized("job", pending::<()>())).await;
    assert!(lock.try_synchronized("job", async {}).await.unwrap().is_none());
    assert_eq!(wait_for(&store, "job").await, DELAY);
    cancel(lock.all(["a", "job"]).synchronized(pending::<()>())).await;
    assert_eq!(wait_for(&store, "job").await, DELAY);
    cancel(lock.any(["job"]).synchronized(pending::<()>())).await;
    assert_eq!(wait_for(&store, "job").await, DELAY);
    cancel(lock.reentrant("job", "owner").synchronized(pending::<()>())).await;
    assert_eq!(wait_for(&store, "job").await, DELAY);
    cancel(lock.once("job", Duration::from_secs(60)).run(pending::<()>())).await;
    assert_eq!(wait_for(&store, "job").await, DELAY);

    let pool = lock.pool("licences");
    pool.assign(["only"]).await.unwrap();
    cancel(pool.synchronized(pending::<()>())).await;
    let start = Instant::now();
    let _member = pool.acquire().await.unwrap();
    assert_eq!(start.elapsed(), DELAY);
}

#[tokio::test(start_paused = true)]
async fn the_delay_is_an_option_with_limits() {
    #[synchronized(key = "job", lock = lock, lock_delay = MS(2_000))]
    async fn hang(lock: &Locker) -> Result<(), LockError> {
        pending().await
    }

    let (lock, _, store) = faulty_with(|builder| builder.lock_delay(Duration::ZERO));
    cancel(lock.synchronized("job", pending::<()>())).await;
    assert_eq!(wait_for(&store, "job").await, Duration::ZERO);
    cancel(hang(&lock)).await;
    assert_eq!(wait_for(&store, "job").await, MS(2_000));
    // The lease is renewed meanwhile.
    cancel(lock.key("job").ttl(MS(300)).lock_delay(MS(60_000)).synchronized(pending::<()>())).await;
    assert_eq!(wait_for(&store, "job").await, MS(60_000));
    cancel(lock.key("job").lock_delay(DELAY).max_hold(MS(300)).synchronized(pending::<()>())).await;
    assert_eq!(wait_for(&store, "job").await, DELAY);

    let error = lock.key("job").lock_delay(MS(60_001)).acquire().await.unwrap_err().to_string();
    assert!(error.contains("lock_delay") && error.contains("at most 1 min"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn nothing_else_causes_a_delay() {
    let (lock, _, store) = faulty();
    let is_free_at_once = async || wait_for(&store, "job").await.is_zero();
    lock.synchronized("job", sleep(MS(100))).await.unwrap();
    assert!(is_free_at_once().await, "a body that ends");
    cancel(lock.rw("job").reader().synchronized(pending::<()>())).await;
    assert!(is_free_at_once().await, "a reader");
    cancel(lock.semaphore("job", 2).synchronized(pending::<()>())).await;
    assert!(is_free_at_once().await, "one of several permits");
    let guard = lock.acquire("job").await.unwrap();
    cancel(lock.synchronized("job", pending::<()>())).await;
    drop(guard);
    assert!(is_free_at_once().await, "a cancelled waiter, and a dropped guard");
    let panics = lock.synchronized("job", async { panic!("on purpose") });
    assert!(AssertUnwindSafe(panics).catch_unwind().await.is_err());
    assert!(is_free_at_once().await, "a panic");
    let loses = async {
        lose(&lock, "job", LossReason::Revoked);
        pending::<()>().await;
    };
    lock.synchronized("job", loses).await.unwrap_err();
    assert!(is_free_at_once().await, "a lost lock");
}

/// The body itself has not panicked, so its write may be in flight.
#[tokio::test(start_paused = true)]
async fn a_panic_beside_a_body_cancels_it_with_a_delay() {
    let (lock, _, store) = faulty();
    let both = tokio::spawn(async move {
        tokio::join!(lock.synchronized("job", pending::<()>()), async {
            sleep(MS(100)).await;
            panic!("on purpose")
        })
    });
    assert!(both.await.is_err());
    assert_eq!(wait_for(&store, "job").await, DELAY);
}

#[tokio::test(start_paused = true)]
async fn a_leader_or_shard_whose_work_is_cut_waits_and_then_releases() {
    let (lock, _, store) = faulty();
    for (work_returns, delay) in [(false, DELAY), (true, Duration::ZERO)] {
        let work = move || async move { if work_returns { sleep(MS(900)).await } else { pending().await } };
        let start = Instant::now();
        lock.leader("job").until(sleep(MS(1_000))).run(|_| work()).await.unwrap();
        assert_eq!(start.elapsed(), MS(1_000) + delay);
        assert!(store.is_empty(), "{store:?}");

        let start = Instant::now();
        lock.shards("job", 1).until(sleep(MS(1_000))).run(|_| work()).await.unwrap();
        assert_eq!(start.elapsed(), MS(1_000) + delay);
        assert!(store.is_empty(), "{store:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_lets_a_body_finish_and_take_further_locks() {
    let (lock, _, store) = faulty();
    let transfer = lock.synchronized("from", async {
        sleep(MS(1_000)).await;
        lock.synchronized("to", sleep(MS(1_000))).await?;
        lock.all(["a", "b"]).synchronized(sleep(MS(1_000))).await
    });
    let shutdown = async {
        sleep(MS(100)).await;
        lock.shutdown().await
    };
    let new_work = async {
        sleep(MS(200)).await;
        [lock.acquire("free").await.map(drop), lock.all(["c", "d"]).acquire().await.map(drop)]
    };
    let start = Instant::now();
    let (transfer, drained, new_work) = tokio::join!(transfer, shutdown, new_work);
    assert_matches!(transfer, Ok(Ok(())));
    assert_matches!(new_work, [Err(LockError::ShutDown), Err(LockError::ShutDown)]);
    assert_eq!((drained.lost, start.elapsed()), (0, MS(3_000)));
    assert!(store.is_empty(), "{store:?}");
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_stops_leaders_and_cuts_the_rest_with_a_delay() {
    let (lock, _, store) = faulty();
    let start = Instant::now();
    let ends = async |work: &mut (dyn Future<Output = ()> + Unpin)| {
        work.await;
        start.elapsed()
    };
    let leader = lock.leader("leader").until(pending::<()>()).run(|_| pending()).map(Result::unwrap);
    let shards = lock.shards("shards", 2).until(pending::<()>()).run(|_| pending()).map(Result::unwrap);
    let endless = lock.synchronized("endless", pending::<()>()).map(|outcome| assert!(outcome.is_err()));
    let shutdown = async {
        sleep(MS(1_000)).await;
        assert_eq!(lock.shutdown().await.lost, 1);
    };
    let [mut leader, mut shards, mut endless, mut shutdown] =
        [leader.boxed_local(), shards.boxed_local(), endless.boxed_local(), shutdown.boxed_local()];
    let times = tokio::join!(ends(&mut leader), ends(&mut shards), ends(&mut endless), ends(&mut shutdown));
    assert_eq!(times, (MS(1_500), MS(1_500), MS(6_000), MS(6_500)));
    assert!(store.is_empty(), "{store:?}");
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_applies_the_delay_of_the_body_that_it_cuts() {
    // The first holder hands its lease to the second one. A delay beyond the time limit is left to the store.
    for (first, second, returns_after, is_free_after) in
        [(0, 500, 5_500, 0), (500, 0, 5_000, 0), (0, 20_000, 5_000, 20_000)]
    {
        let (lock, _, store) = faulty();
        let shutdown = async {
            sleep(MS(1_000)).await;
            let start = Instant::now();
            lock.shutdown().await;
            start.elapsed()
        };
        let (_, _, took) = tokio::join!(
            lock.key("job").lock_delay(MS(first)).synchronized(sleep(MS(100))),
            lock.key("job").lock_delay(MS(second)).synchronized(pending::<()>()),
            shutdown
        );
        assert_eq!(took, MS(returns_after));
        let waited = wait_for(&store, "job").await;
        assert!((MS(is_free_after)..=MS(is_free_after + 10)).contains(&waited), "{waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_adds_no_delay_to_a_guard_or_a_minimum_hold() {
    let (lock, ..) = faulty();
    let guard = lock.acquire("job").await.unwrap();
    let start = Instant::now();
    tokio::join!(lock.shutdown(), async move { guard.lost().await });
    assert_eq!(start.elapsed(), MS(5_000));

    let (lock, ..) = faulty();
    lock.key("job").min_hold(MS(450)).synchronized(async {}).await.unwrap();
    let start = Instant::now();
    lock.shutdown().await;
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_without_holders_returns_at_once() {
    let (lock, ..) = faulty();
    lock.synchronized("job", async {}).await.unwrap();
    let start = Instant::now();
    lock.shutdown().await;
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn the_token_fires_whenever_the_hold_ends() {
    let (lock, ..) = faulty();
    let of_body = lock.synchronized_with("job", async |lease| lease.cancellation_token()).await.unwrap();
    assert!(of_body.is_cancelled());

    let (send, mut token) = oneshot::channel();
    cancel(lock.synchronized_with("job", async |lease| {
        send.send(lease.cancellation_token()).unwrap();
        pending::<()>().await;
    }))
    .await;
    assert!(token.try_recv().unwrap().is_cancelled(), "a spawned task must stop during the delay");

    let guard = lock.acquire("job").await.unwrap();
    guard.cancellation_token().cancel();
    let of_guard = guard.cancellation_token();
    assert!(guard.is_held() && !of_guard.is_cancelled(), "a token must not cancel others");
    drop(guard);
    assert!(of_guard.is_cancelled());

    let mut tokens = Vec::new();
    let work = |term: tasklock::locks::Term| {
        assert!(tokens.iter().all(tokio_util::sync::CancellationToken::is_cancelled), "two consumers");
        tokens.push(term.cancellation_token());
        sleep(MS(100))
    };
    lock.leader("leader").until(sleep(MS(5_000))).run(work).await.unwrap();
    assert_eq!(tokens.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn waiting_for_a_delay_is_logged_once_a_minute() {
    let ((lock, ..), (log, _gathering)) = (faulty(), logged());
    cancel(lock.synchronized("alone", pending::<()>())).await;
    assert_eq!(log.count("lock_delay"), 0, "no task has waited");
    for _ in 0..2 {
        cancel(lock.synchronized("job", pending::<()>())).await;
        lock.synchronized("job", async {}).await.unwrap();
    }
    assert_eq!((log.count("lock_delay"), log.count("set a `wait`, or use `detach`")), (1, 1), "{:?}", log.lines());

    sleep(Duration::from_secs(60)).await;
    let (_, waited) =
        tokio::join!(cancel(lock.synchronized("job", pending::<()>())), lock.synchronized("job", async {}));
    waited.unwrap();
    assert_eq!(log.count("lock_delay"), 2, "a task that waits already counts, too");
}

/// The key is busy for half of the time. Each call has a timeout of 1 s, and a tenth of the clients leave within that
/// time. A commit takes 100 ms, and lands even if its body is cancelled.
#[tokio::test(start_paused = true)]
async fn a_busy_key_loses_no_update_and_fails_few_calls() {
    const CALLS: u32 = 20_000;
    let (lock, ..) = faulty();
    let (balance, commits) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU32::new(0)));
    let mut random = Random::new(1);
    let mut calls = JoinSet::new();
    for _ in 0..CALLS {
        let (lock, balance, commits) = (lock.clone(), balance.clone(), commits.clone());
        let update = async move {
            let read = balance.load(SeqCst);
            let commit = tokio::spawn(async move {
                sleep(MS(100)).await;
                balance.store(read + 1, SeqCst);
                commits.fetch_add(1, SeqCst);
            });
            commit.await.unwrap();
        };
        let leaves = random.next(10) == 0;
        let patience = if leaves { MS(random.next(1_000)) } else { MS(1_000) };
        calls.spawn(async move { timeout(patience, lock.synchronized("account", update)).await.is_ok() || leaves });
        // Exponential gaps with a mean of 200 ms.
        let share = (random.next(1_000_000) + 1) as f64 / 1e6;
        sleep(MS(200).mul_f64(-share.ln())).await;
    }
    let failed = calls.join_all().await.into_iter().filter(|is_served| !is_served).count();
    sleep(MS(100)).await;
    println!("{failed} of {CALLS} calls have failed");
    assert_eq!(balance.load(SeqCst), commits.load(SeqCst), "updates are lost");
    assert!(failed <= CALLS as usize / 100, "{failed} of {CALLS} calls have failed");
}
