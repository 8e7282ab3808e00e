//! Hand-off: a process passes its lease to its next local waiter.

use std::{
    assert_matches,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tasklock::{
    Fairness, LockError, Locker, LossReason, MemoryLock, Renew,
    inspect::Stats,
    locks::ReleaseOutcome,
    testing::{Fault, Faults, Op, poll_times, until_quiet},
};
use tasklock_tests::{
    Seen, faulty, faulty_with,
    load::crowd,
    other, poll_once,
    wait_queue::{acquire_through_queue, got, left_nothing, spawn_waiter},
};
use tokio::{
    task::{JoinSet, yield_now},
    time::{Instant, sleep, timeout},
};

/// The most local grants while another process waits: the reserved tokens, one round of local waiters, and a margin.
const MOST_BEFORE_OTHERS: usize = 8192 + 64 + 8;

fn requests(faults: &Faults) -> usize {
    [Op::TryAcquire, Op::Renew, Op::Release].into_iter().map(|op| faults.count(op)).sum()
}

#[tokio::test(start_paused = true)]
async fn many_tasks_make_few_store_calls() {
    let (lock, faults, store) = faulty();
    let (mut tasks, fence) = (JoinSet::new(), Arc::default());
    crowd(&mut tasks, &lock, &fence, 64, 100);
    tasks.join_all().await;
    until_quiet(&lock).await;
    assert!(requests(&faults) < 64, "6400 acquisitions made {} calls to the store", requests(&faults));
    assert_eq!(lock.stats(), Stats::default());
    assert!(store.is_empty());
}

#[tokio::test(start_paused = true)]
async fn strict_order_calls_the_store_for_each_grant() {
    let (lock, faults, store) = faulty_with(|b| b.fairness(Fairness::Strict));
    let (mut tasks, fence) = (JoinSet::new(), Arc::default());
    crowd(&mut tasks, &lock, &fence, 8, 20);
    tasks.join_all().await;
    until_quiet(&lock).await;
    assert!(faults.count(Op::Release) >= 160, "the lock is handed off");
    assert_eq!(faults.count(Op::Renew), 0);
    assert!(store.is_empty());
}

/// Each hand-off to a task without renewal makes the store reserve more tokens. At least a quarter of them must be
/// used.
#[tokio::test(start_paused = true)]
async fn few_reserved_tokens_stay_unused() {
    let (lock, _, _) = faulty();
    let (mut tasks, taken) = (JoinSet::new(), Arc::new(AtomicUsize::new(0)));
    let first = lock.acquire("job").await.unwrap().fencing_token().get();
    crowd(&mut tasks, &lock, &Arc::default(), 64, 20);
    for _ in 0..64 {
        let (key, taken) = (lock.key("job").renew(Renew::Off), taken.clone());
        tasks.spawn(async move {
            for _ in 0..20 {
                key.acquire().await.unwrap().release().await.unwrap();
                taken.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    tasks.join_all().await;
    let used = 64 * 20 + taken.load(Ordering::Relaxed) as u64;
    let minted = lock.acquire("job").await.unwrap().fencing_token().get() - first;
    assert!(minted <= 4 * used, "{minted} tokens were reserved for {used} grants");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn tokens_rise_across_tasks_and_processes() {
    let store = MemoryLock::new();
    let lockers =
        [other(&store), other(&store), Locker::builder(store.clone()).fairness(Fairness::Strict).build().unwrap()];
    let (mut tasks, fence) = (JoinSet::new(), Arc::default());
    for lock in &lockers {
        crowd(&mut tasks, lock, &fence, 16, 200);
    }
    tasks.join_all().await;
    for lock in &lockers {
        until_quiet(lock).await;
        assert_eq!(lock.stats(), Stats::default());
    }
    assert!(store.is_empty());
}

/// Returns the most local grants while another process waited. Unlike times, grants do not depend on the machine.
async fn most_before_others(fairness: Fairness) -> usize {
    let (lock, _, store) = faulty_with(|b| b.fairness(fairness));
    let there = other(&store);
    let (granted, mut tasks) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
    let most = Arc::new(AtomicUsize::new(0));
    let done = Arc::new(AtomicUsize::new(0));
    for _ in 0..64 {
        let (lock, granted, done) = (lock.clone(), granted.clone(), done.clone());
        tasks.spawn(async move {
            while done.load(Ordering::Relaxed) == 0 {
                let _guard = lock.acquire("job").await.unwrap();
                granted.fetch_add(1, Ordering::Relaxed);
                yield_now().await;
            }
        });
    }
    for _ in 0..4 {
        // By now, the busy process no longer knows that another one was waiting. With hand-offs, it has reserved its most tokens.
        for _ in 0..if fairness == Fairness::Strict { 500 } else { 10_000 } {
            yield_now().await;
        }
        let before = granted.load(Ordering::Relaxed);
        let guard = there.acquire("job").await.unwrap();
        most.fetch_max(granted.load(Ordering::Relaxed) - before, Ordering::Relaxed);
        drop(guard);
    }
    done.store(1, Ordering::Relaxed);
    tasks.join_all().await;
    most.load(Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn other_processes_wait_for_a_bounded_number_of_grants() {
    let most = most_before_others(Fairness::Bounded).await;
    assert!((2..=MOST_BEFORE_OTHERS).contains(&most), "{most} local grants came before another process");
}

#[tokio::test(start_paused = true)]
async fn with_strict_order_only_earlier_waiters_go_first() {
    // Only the tasks that were in the wait queue before go first.
    assert!(most_before_others(Fairness::Strict).await <= 64);
}

/// Hand-off ends after 10 ms. Then another process gets the lock as soon as the current task releases it.
#[tokio::test(start_paused = true)]
async fn other_processes_wait_for_a_bounded_time() {
    let (lock, _, store) = faulty();
    let (there, mut tasks) = (other(&store), JoinSet::new());
    let stop = Arc::new(AtomicUsize::new(0));
    for _ in 0..64 {
        let (lock, stop) = (lock.clone(), stop.clone());
        tasks.spawn(async move {
            while stop.load(Ordering::Relaxed) == 0 {
                let _guard = lock.acquire("job").await.unwrap();
                sleep(Duration::from_millis(3)).await;
            }
        });
    }
    sleep(Duration::from_millis(200)).await;
    for _ in 0..20 {
        let waited = tokio::time::Instant::now();
        drop(there.acquire("job").await.unwrap());
        // Time is paused, so a slow machine cannot make this fail.
        assert!(waited.elapsed() < Duration::from_millis(2 * (10 + 3) + 5), "{:?}", waited.elapsed());
        sleep(Duration::from_millis(50)).await;
    }
    stop.store(1, Ordering::Relaxed);
    tasks.join_all().await;
}

/// A waiter is dropped after each number of polls, before and after it gets the lock. The lock must go to the next
/// waiter.
#[tokio::test(start_paused = true)]
async fn a_hand_off_to_a_dropped_waiter_reaches_the_next_waiter() {
    for behind in [0, 1, 2] {
        for before in 0..6 {
            for after in 0..6 {
                let (lock, _, store) = faulty();
                let held = acquire_through_queue(&lock).await;
                let token = held.fencing_token();
                let mut dropped = Box::pin(lock.acquire("job"));
                assert!(poll_times(dropped.as_mut(), before).await.is_none());
                let mut rest = JoinSet::new();
                for _ in 0..behind {
                    let lock = lock.clone();
                    rest.spawn(async move { lock.acquire("job").await.unwrap().fencing_token() });
                }
                yield_now().await;
                drop(held);
                drop(poll_times(dropped.as_mut(), after).await);
                drop(dropped);
                for theirs in timeout(Duration::from_secs(5), rest.join_all()).await.expect("the tasks must not hang") {
                    assert!(theirs > token);
                }
                until_quiet(&lock).await;
                assert_eq!(lock.stats(), Stats::default(), "{behind} {before} {after}");
                assert!(store.is_empty(), "{behind} {before} {after}");
            }
        }
    }
}

/// A waiter that is neither polled nor dropped loses its turn, and gets the lock later.
#[tokio::test(start_paused = true)]
async fn a_waiter_that_is_not_polled_loses_its_turn() {
    let (lock, _, store) = faulty();
    let held = acquire_through_queue(&lock).await;
    let mut hung = pin!(lock.acquire("job"));
    assert!(poll_times(hung.as_mut(), 1).await.is_none());
    let next = spawn_waiter(&lock, lock.key("job")).await;
    drop(held);
    let guard =
        timeout(Duration::from_secs(3), next).await.expect("the next waiter did not get the lock").unwrap().unwrap();
    assert!(poll_times(hung.as_mut(), 3).await.is_none(), "two holders");
    drop(guard);
    let guard = timeout(Duration::from_secs(5), hung).await.expect("the waiter gets the lock later").unwrap();
    assert_eq!(guard.release().await.unwrap(), ReleaseOutcome::Released);
    left_nothing(&lock, &store).await;
}

/// The next waiter cancels during the hand-off. `release` must not return before the store has released the lock.
#[tokio::test(start_paused = true)]
async fn a_release_waits_for_the_store_if_the_next_waiter_cancels() {
    let (lock, faults, store) = faulty_with(|b| b.renew(Renew::Off));
    let held = acquire_through_queue(&lock).await;
    let next = spawn_waiter(&lock, lock.key("job")).await;
    faults.next(Op::Renew, Fault::DelayReply(Duration::from_secs(1)));
    let (released, ()) = tokio::join!(held.release(), async {
        sleep(Duration::from_millis(500)).await;
        next.abort();
    });
    assert_eq!(released.unwrap(), ReleaseOutcome::Released);
    assert!(store.is_empty(), "`release` returned before the store released the lock");
    // A release that is not polled does not delay the next waiter.
    let held = acquire_through_queue(&lock).await;
    let next = spawn_waiter(&lock, lock.key("job")).await;
    faults.next(Op::Renew, Fault::DelayReply(Duration::from_secs(1)));
    let mut release = Box::pin(held.release());
    assert!(poll_times(release.as_mut(), 1).await.is_none());
    drop(timeout(Duration::from_secs(3), next).await.expect("the waiter did not get the lock").unwrap().unwrap());
    assert_eq!(release.await.unwrap(), ReleaseOutcome::Released);
    // A release that is dropped continues in the background.
    let held = acquire_through_queue(&lock).await;
    let next = spawn_waiter(&lock, lock.key("job")).await;
    faults.next(Op::Renew, Fault::DelayReply(Duration::from_secs(1)));
    assert!(poll_times(pin!(held.release()), 2).await.is_none());
    drop(next.await.unwrap().unwrap());
    until_quiet(&lock).await;
    assert!(store.is_empty() && lock.stats() == Stats::default());
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_hand_offs_at_any_moment() {
    for moment in 0..40 {
        let (lock, _, store) = faulty();
        let mut tasks = JoinSet::new();
        for _ in 0..8 {
            let lock = lock.clone();
            tasks.spawn(async move {
                loop {
                    match lock.acquire("job").await {
                        Ok(guard) => {
                            yield_now().await;
                            drop(guard);
                        }
                        Err(LockError::ShutDown) => return,
                        Err(LockError::Lost { reason: LossReason::ShutDown, .. }) => {}
                        Err(error) => panic!("{error}"),
                    }
                }
            });
        }
        for _ in 0..moment {
            yield_now().await;
        }
        lock.shutdown().await;
        timeout(Duration::from_secs(5), tasks.join_all()).await.expect("a task never got the lock");
        assert_eq!(lock.stats(), Stats::default(), "{moment}");
        assert!(store.is_empty(), "{moment}");
    }
}

/// Calls fail during hand-offs. No task may hang, no two tasks may hold the lock together, and tokens must still rise.
#[tokio::test(start_paused = true)]
async fn failed_calls_during_hand_offs_cause_no_second_holder() {
    const SOON: Duration = Duration::from_millis(20);
    let all = [
        Fault::Refuse,
        Fault::Fatal,
        Fault::LoseReply,
        Fault::DelayRequest(SOON),
        Fault::DelayReply(SOON),
        Fault::Duplicate,
        Fault::Straggle(SOON),
        Fault::Hang,
    ];
    for fault in all {
        for op in [Op::Renew, Op::Release, Op::TryAcquire] {
            if op == Op::TryAcquire && matches!(fault, Fault::Fatal | Fault::Hang) {
                continue; // the caller rightly gets this error
            }
            let (lock, faults, store) = faulty_with(|b| b.ttl(Duration::from_secs(5)));
            for skipped in [0, 1, 2, 3] {
                faults.skip(op, skipped);
                faults.next(op, fault);
            }
            let there = other(&store);
            let (mut tasks, fence) = (JoinSet::new(), Arc::default());
            crowd(&mut tasks, &lock, &fence, 6, 20);
            crowd(&mut tasks, &there, &fence, 2, 20);
            let done = timeout(Duration::from_secs(300), tasks.join_all()).await;
            assert!(done.is_ok(), "stuck after {fault:?} on {op:?}");
            until_quiet(&lock).await;
            sleep(Duration::from_secs(120)).await;
            assert_eq!(lock.stats(), Stats::default(), "{fault:?} on {op:?}");
            assert_eq!(other(&store).inspect("job").await.unwrap().waiters, Some(0));
        }
    }
}

/// The observer sees one `acquired` and one `released` event for each task, in order.
#[tokio::test(start_paused = true)]
async fn the_observer_sees_each_hand_off() {
    let seen = Seen::default();
    let (lock, _, _) = faulty_with(|b| b.add_observer(seen.clone()));
    let (mut tasks, fence) = (JoinSet::new(), Arc::default());
    crowd(&mut tasks, &lock, &fence, 8, 10);
    tasks.join_all().await;
    until_quiet(&lock).await;
    assert_eq!((seen.count("acquired"), seen.count("released"), seen.count("lost")), (80, 80, 0));
    let mut held = false;
    for line in seen.lines() {
        if line.starts_with("acquired") {
            assert!(!std::mem::replace(&mut held, true), "the observer saw two holders at once");
        } else if line.starts_with("released") {
            held = false;
        }
    }
}

/// `inspect` also knows the holder and the waiters within its own process. Other processes see what the store knows.
#[tokio::test(start_paused = true)]
async fn inspect_shows_the_current_holder() {
    let (lock, _, store) = faulty();
    let held = acquire_through_queue(&lock).await;
    let first = held.fencing_token();
    let (next, _behind) = (spawn_waiter(&lock, lock.key("job")).await, spawn_waiter(&lock, lock.key("job")).await);
    assert_eq!(lock.inspect("job").await.unwrap().waiters, Some(2));
    drop(held);
    let next = got(next).await;
    let (here, there) = (lock.inspect("job").await.unwrap(), other(&store).inspect("job").await.unwrap());
    assert_eq!(here.waiters, Some(1));
    assert_eq!(here.holder.unwrap().token, Some(next.fencing_token()));
    assert!(there.holder.unwrap().token <= Some(first));
}

/// The timeout error names the holder, even if it is a task of the same process.
#[tokio::test(start_paused = true)]
async fn a_waiter_that_gives_up_names_the_holder() {
    let (lock, _, _) = faulty_with(|b| b.owner_name("here"));
    let _held = acquire_through_queue(&lock).await;
    let error = lock.key("job").wait(Duration::from_secs(2)).acquire().await.unwrap_err();
    assert!(error.is_contended() && error.holder().is_some_and(|holder| holder.owner.name() == "here"), "{error}");
    assert!(lock.acquire_if_free("job").await.unwrap().is_none());
}

/// The next waiter cancels during the hand-off, and another process waits.
#[tokio::test(start_paused = true)]
async fn a_waiter_that_cancels_during_the_hand_off() {
    let store = MemoryLock::new();
    let (lock, there) = (other(&store), other(&store));
    let held = lock.acquire("job").await.unwrap();
    let mut next = Box::pin(lock.acquire("job"));
    assert!(!poll_once(next.as_mut()));
    let elsewhere = tokio::spawn(async move { there.acquire("job").await });
    while lock.inspect("job").await.unwrap().waiters.unwrap_or(0) < 2 {
        yield_now().await;
    }
    let started = Instant::now();
    drop(held);
    drop(next);
    let outcome = timeout(Duration::from_secs(600), elsewhere).await;
    assert_matches!(outcome, Ok(Ok(Ok(_))));
    assert!(started.elapsed() < Duration::from_millis(500), "after {:?}", started.elapsed());
}
