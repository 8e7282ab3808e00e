//! Reentrant locks: their owner may acquire them again.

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
    Fairness, LockError, Locker, LossReason, MemoryLock, Wait, current,
    inspect::Stats,
    locks::ReleaseOutcome,
    testing::{self, Fault, Op, poll_times, until_quiet},
};
use tasklock_tests::{cancellation::drop_everywhere_in_memory, faulty, is_lost, other};
use tokio::{
    sync::Barrier,
    task::JoinSet,
    time::{Instant, timeout},
};

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;

#[tokio::test(start_paused = true)]
async fn the_last_guard_releases_the_lock() {
    let (lock, faults, store) = faulty();
    let mine = lock.reentrant("job", "me");
    let outer = mine.acquire().await.unwrap();
    let inner = lock.clone().reentrant("job", "me").acquire_if_free().await.unwrap().unwrap();
    assert_eq!((outer.count(), inner.count()), (2, 2));
    assert_eq!(outer.fencing_token(), inner.fencing_token(), "both guards must have one token");
    assert_eq!(faults.count(Op::TryAcquire), 1, "the second acquisition must not call the store");
    assert_eq!(other(&store).inspect("job").await.unwrap().holder.unwrap().owner.name(), "me");
    assert_eq!(outer.release().await.unwrap(), None);
    assert!(inner.is_held() && faults.count(Op::Release) == 0);
    assert_eq!(inner.release().await.unwrap(), Some(ReleaseOutcome::Released));
    assert!(store.is_empty());
    let (outer, inner) = (mine.acquire().await.unwrap(), mine.acquire().await.unwrap());
    drop(inner);
    until_quiet(&lock).await;
    assert_eq!(store.len(), 1);
    drop(outer);
    until_quiet(&lock).await;
    assert!(store.is_empty());
    assert_eq!(lock.stats(), Stats::default());
}

#[tokio::test(start_paused = true)]
async fn another_owner_waits() {
    let (lock, _, store) = faulty();
    let mine = lock.reentrant("job", "me").acquire().await.unwrap();
    let yours = lock.reentrant("job", "you");
    assert!(yours.acquire_if_free().await.unwrap().is_none());
    let error = yours.clone().wait(S(2)).acquire().await.unwrap_err();
    assert_matches!(&error, LockError::Timeout { holder: Some(by), .. } if by.owner.name() == "me");
    assert!(lock.acquire_if_free("job").await.unwrap().is_none(), "a call without an owner must find the lock held");
    let elsewhere = other(&store).reentrant("job", "me");
    assert!(elsewhere.acquire_if_free().await.unwrap().is_none(), "another process entered the lock of the owner");
    let mut waiting = pin!(yours.acquire());
    assert!(timeout(S(1), waiting.as_mut()).await.is_err());
    drop(mine);
    drop(waiting.await.unwrap());
}

#[tokio::test]
async fn invalid_input_is_reported() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    let nobody = lock.reentrant("job", "").acquire().await.unwrap_err();
    assert_eq!(nobody.to_string(), "owner = 0 bytes: must be 1 to 512 bytes long");
    assert_matches!(lock.reentrant("job", "x".repeat(513)).acquire().await, Err(LockError::InvalidOption(_)));
    assert_matches!(lock.reentrant("", "me").acquire().await, Err(LockError::InvalidKey(_)));
    let short = lock.reentrant("job", "me").ttl(MS(1));
    assert_matches!(short.acquire().await, Err(LockError::InvalidOption(_)));
}

/// All tasks of one owner share one lease.
#[tokio::test(start_paused = true)]
async fn tasks_of_one_owner_enter_together() {
    let (lock, faults, store) = faulty();
    let blocker = other(&store).acquire("job").await.unwrap();
    let (mine, all) = (lock.reentrant("job", "me"), Arc::new(Barrier::new(8)));
    let mut tasks = JoinSet::new();
    for _ in 0..8 {
        let (mine, all) = (mine.clone(), all.clone());
        tasks.spawn(async move {
            let guard = mine.acquire().await.unwrap();
            all.wait().await;
            guard.fencing_token()
        });
    }
    while other(&store).inspect("job").await.unwrap().waiters != Some(1) {
        tokio::task::yield_now().await;
    }
    // A short time limit also applies while other tasks of the same owner wait.
    assert!(mine.acquire_if_free().await.unwrap().is_none());
    let outcome = mine.clone().wait(S(1)).acquire().await;
    assert_matches!(outcome, Err(LockError::Timeout { waited, .. }) if waited >= S(1));
    drop(blocker);
    let mut tokens = Vec::new();
    while let Some(token) = tasks.join_next().await {
        tokens.push(token.unwrap());
    }
    tokens.dedup();
    assert_eq!(tokens.len(), 1);
    until_quiet(&lock).await;
    assert!(store.is_empty());
    assert_eq!(faults.count(Op::Release), 1);
}

/// The first waiter of an owner is dropped. The next one takes its turn.
#[tokio::test(start_paused = true)]
async fn a_dropped_waiter_is_replaced() {
    let (lock, _, store) = faulty();
    let blocker = other(&store).acquire("job").await.unwrap();
    let mine = lock.reentrant("job", "me");
    let mut second = Box::pin(mine.acquire());
    {
        let mut first = pin!(mine.acquire());
        assert!(poll_times(first.as_mut(), 2).await.is_none());
        assert!(poll_times(second.as_mut(), 2).await.is_none());
    }
    drop(blocker);
    drop(timeout(S(60), second).await.unwrap().unwrap());
    until_quiet(&lock).await;
    assert!(store.is_empty());
    assert_eq!(lock.stats(), Stats::default());
}

/// An acquisition that is no longer polled does not block its owner. When it is polled again, it gets the lock, too.
#[tokio::test(start_paused = true)]
async fn a_hung_acquisition_does_not_block_its_owner() {
    let (lock, _, store) = faulty();
    let blocker = other(&store).acquire("job").await.unwrap();
    let mine = lock.reentrant("job", "me");
    let mut left = Box::pin(mine.acquire());
    assert!(poll_times(left.as_mut(), 1).await.is_none());
    drop(blocker);
    let guard = timeout(S(60), mine.acquire()).await.expect("the lock is free").unwrap();
    let late = timeout(S(60), left).await.expect("the try must enter the lock of its owner").unwrap();
    assert_eq!((guard.count(), late.fencing_token()), (2, guard.fencing_token()));
    drop((guard, late));
    until_quiet(&lock).await;
    assert!(store.is_empty());
    assert_eq!(lock.stats(), Stats::default());
}

/// A try succeeds while its owner holds the lock, even if other tasks of the owner are waiting.
#[tokio::test(start_paused = true)]
async fn a_try_enters_the_lock_of_its_owner() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    let blocker = lock.acquire("job").await.unwrap();
    let mine = lock.reentrant("job", "me");
    let mut first = Box::pin(mine.acquire());
    let mut second = Box::pin(mine.acquire());
    assert!(poll_times(first.as_mut(), 1).await.is_none());
    assert!(poll_times(second.as_mut(), 1).await.is_none());
    drop(blocker);
    let first = first.await.unwrap();
    // The second acquisition has not been polled again yet.
    let third = mine.acquire_if_free().await.unwrap().expect("the try must enter the lock of its owner");
    assert_eq!(third.fencing_token(), first.fencing_token());
    let ran = mine.try_synchronized_with(async |lease| lease.fencing_token()).await.unwrap();
    assert_eq!(ran, Some(first.fencing_token()));
    assert_eq!(second.await.unwrap().fencing_token(), first.fencing_token());
}

/// A try while another task of the owner acquires the lock.
#[tokio::test(start_paused = true)]
async fn a_try_shares_the_lock_or_finds_it_held() {
    let (lock, faults, store) = faulty();
    let mine = lock.reentrant("job", "me");
    faults.next(Op::TryAcquire, Fault::DelayRequest(S(5)));
    let (slow, quick) = tokio::join!(mine.acquire(), mine.acquire_if_free());
    let (slow, quick) = (slow.unwrap(), quick.unwrap());
    assert!(quick.as_ref().is_none_or(|quick| quick.fencing_token() == slow.fencing_token()));
    until_quiet(&lock).await;
    assert!(slow.is_held() && other(&store).inspect("job").await.unwrap().waiters == Some(0));
    drop((slow, quick));
    until_quiet(&lock).await;
    assert!(store.is_empty());
}

/// The first guard is released before the second waiter of the owner is polled. That waiter keeps its position.
#[tokio::test(start_paused = true)]
async fn an_early_release_costs_no_position() {
    let (lock, _, store) = faulty();
    let blocker = other(&store).acquire("job").await.unwrap();
    let mine = lock.reentrant("job", "me");
    let (mut first, mut second) = (Box::pin(mine.acquire()), Box::pin(mine.acquire()));
    let mut behind = Box::pin(lock.acquire("job"));
    assert!(poll_times(first.as_mut(), 2).await.is_none());
    assert!(poll_times(second.as_mut(), 2).await.is_none());
    assert!(poll_times(behind.as_mut(), 2).await.is_none());
    drop(blocker);
    let first = first.await.unwrap();
    let one = first.fencing_token();
    first.release().await.unwrap();
    let second = timeout(S(1), second).await.expect("the waiter gets the lock").unwrap();
    let two = second.fencing_token();
    drop(second);
    let three = timeout(S(1), behind).await.expect("the waiter gets the lock").unwrap().fencing_token();
    assert!(one < two && two < three, "{one} {two} {three}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owners_with_many_tasks_exclude_each_other() {
    for fairness in [Fairness::Bounded, Fairness::Strict] {
        let lock = Locker::builder(MemoryLock::new()).fairness(fairness).build().unwrap();
        let inside: Arc<[AtomicUsize; 2]> = Arc::default();
        let mut tasks = JoinSet::new();
        for task in 0..8 {
            let (me, inside) = (task % 2, inside.clone());
            let mine = lock.reentrant("job", ["me", "you"][me]);
            tasks.spawn(async move {
                for _ in 0..200 {
                    let guard = mine.acquire().await.unwrap();
                    inside[me].fetch_add(1, Ordering::SeqCst);
                    assert_eq!(inside[1 - me].load(Ordering::SeqCst), 0, "both tasks hold the lock");
                    tokio::task::yield_now().await;
                    assert!(
                        mine.acquire_if_free().await.unwrap().is_some(),
                        "the try must enter the lock of its owner"
                    );
                    inside[me].fetch_sub(1, Ordering::SeqCst);
                    drop(guard);
                }
            });
        }
        while let Some(task) = timeout(S(60), tasks.join_next()).await.expect("all tasks get the lock") {
            task.unwrap();
        }
        until_quiet(&lock).await;
        assert_eq!(lock.stats(), Stats::default());
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_acquisition_leaves_nothing() {
    for held in [&[][..], &["job"]] {
        let acquire = async |lock: &Locker| lock.reentrant("job", "me").acquire().await;
        drop_everywhere_in_memory(Op::TryAcquire, held, acquire).await;
    }
}

/// All tasks of one owner give up after one `patience`, not one after the other.
#[tokio::test(start_paused = true)]
async fn all_tasks_of_one_owner_report_an_outage_together() {
    for wait in [Wait::For(S(2)), Wait::Forever] {
        let (lock, faults, _) = faulty();
        faults.always(Op::TryAcquire, Fault::Refuse);
        let start = Instant::now();
        let mut tasks = JoinSet::new();
        for _ in 0..4 {
            let mine = lock.reentrant("job", "me").wait(wait);
            tasks.spawn(async move { mine.acquire().await.map(drop) });
        }
        for outcome in tasks.join_all().await {
            assert_matches!(&outcome, Err(LockError::Backend(error)) if error.is_retryable());
        }
        assert!(start.elapsed() < S(13), "the tasks gave up one after the other: {:?}", start.elapsed());
        faults.clear();
        assert!(lock.reentrant("job", "me").acquire().await.unwrap().is_held());
    }
}

/// All guards of one owner share one lease.
#[tokio::test(start_paused = true)]
async fn an_extension_applies_to_all_guards_of_an_owner() {
    let (lock, faults, store) = faulty();
    let mine = lock.reentrant("job", "me");
    let (outer, inner) = (mine.acquire().await.unwrap(), mine.acquire().await.unwrap());
    assert!(outer.remaining() <= S(30));
    inner.extend(S(300)).await.unwrap();
    assert!(outer.remaining() > S(290));
    inner.set_value("half done", S(60)).await.unwrap();
    assert!(outer.remaining() > S(290), "a value must have its own ttl");
    assert_eq!(other(&store).value("job").get().await.unwrap().as_deref(), Some("half done"));
    assert_eq!(faults.count(Op::Renew), 2);
    assert_matches!(outer.extend(MS(1)).await, Err(LockError::InvalidOption(_)));
    testing::lose(&lock, "job", LossReason::Revoked);
    assert!(is_lost(&outer.extend(S(300)).await, LossReason::Revoked));
    assert!(is_lost(&outer.set_value("done", S(60)).await, LossReason::Revoked));
}

/// A task cannot join a lost lease. When all its guards are dropped, the owner can acquire the lock again.
#[tokio::test(start_paused = true)]
async fn a_loss_applies_to_all_guards_of_an_owner() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    let mine = lock.reentrant("job", "me");
    let (outer, inner) = (mine.acquire().await.unwrap(), mine.acquire().await.unwrap());
    testing::lose(&lock, "job", LossReason::Revoked);
    assert!(!outer.is_held() && !inner.is_held());
    assert!(is_lost(&mine.acquire().await, LossReason::Revoked));
    assert_eq!(outer.release().await.unwrap(), None);
    assert_eq!(inner.release().await.unwrap(), Some(ReleaseOutcome::AlreadyLost));
    let again = mine.acquire().await.unwrap();
    assert!(again.is_held() && again.count() == 1);
}

/// The lease is lost before the second waiter of the owner is polled. The waiter gets the loss as an error.
#[tokio::test(start_paused = true)]
async fn a_waiter_of_the_owner_gets_the_loss_as_an_error() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    let blocker = lock.acquire("job").await.unwrap();
    let mine = lock.reentrant("job", "me");
    let (mut first, mut second) = (Box::pin(mine.acquire()), Box::pin(mine.acquire()));
    assert!(poll_times(first.as_mut(), 1).await.is_none());
    assert!(poll_times(second.as_mut(), 1).await.is_none());
    drop(blocker);
    let first = first.await.unwrap();
    testing::lose(&lock, "job", LossReason::Revoked);
    assert!(is_lost(&second.await, LossReason::Revoked));
    drop(first);
    assert!(mine.acquire().await.unwrap().is_held());
}

/// A loop that acquires a lock of its own owner must let other tasks run.
#[tokio::test]
async fn a_loop_of_acquisitions_lets_other_tasks_run() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    let mine = lock.reentrant("job", "me");
    let _outer = mine.acquire().await.unwrap();
    let other = tokio::spawn(async {});
    for _ in 0..10_000 {
        drop(mine.acquire().await.unwrap());
    }
    assert!(other.is_finished());
}

#[tokio::test(start_paused = true)]
async fn a_body_can_enter_again_only_as_the_same_owner() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    let mine = lock.reentrant("job", "me");
    let value = mine.synchronized(async {
        let outer = current().unwrap().fencing_token();
        let inner = mine.synchronized(async { current().unwrap().fencing_token() }).await.unwrap();
        assert_eq!(outer, inner);
        let without = lock.acquire("job").await;
        assert_matches!(without, Err(LockError::WouldDeadlock { .. }));
        let yours = lock.reentrant("job", "you").acquire().await;
        assert_matches!(yours, Err(LockError::WouldDeadlock { .. }));
        7
    });
    assert_eq!(value.await.unwrap(), 7);
    assert_eq!(lock.stats(), Stats::default());
}
