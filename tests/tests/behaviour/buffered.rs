//! Acquisitions in a buffered stream, which polls none of them while its consumer works on a result.

use std::{assert_matches, pin::pin, time::Duration};

use futures_util::{StreamExt as _, stream};
use tasklock::{
    LockError, Wait,
    testing::{Fault, Op},
};
use tasklock_tests::{faulty, other, poll_once};
use tokio::time::{Instant, sleep};

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;

/// A pause of over 1 s makes the locker take the grants back. A shorter one ends before that, but after the wait.
#[tokio::test(start_paused = true)]
async fn a_pause_of_the_consumer_fails_no_call_for_a_free_lock() {
    for (wait, pause) in [(S(5), S(6)), (MS(500), MS(900)), (MS(500), S(2)), (Duration::ZERO, S(12))] {
        let (lock, faults, _) = faulty();
        faults.next(Op::TryAcquire, Fault::DelayReply(MS(1)));
        faults.always(Op::TryAcquire, Fault::DelayReply(MS(20)));
        let call = async |team: u32| lock.key(format!("team:{team}")).wait(wait).synchronized(async {}).await;
        let mut results = stream::iter(0..20).map(call).buffer_unordered(20);
        while let Some(result) = results.next().await {
            assert!(result.is_ok(), "a wait of {wait:?}, and a pause of {pause:?}: {result:?}");
            sleep(pause).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_grant_that_was_taken_back_earns_one_attempt_after_the_wait() {
    let (lock, faults, store) = faulty();
    faults.always(Op::TryAcquire, Fault::DelayReply(MS(20)));
    let job = lock.key("job").wait(S(5));
    let mut call = pin!(job.acquire());
    assert!(!poll_once(call.as_mut()));
    sleep(S(6)).await;
    let _held = other(&store).acquire_if_free("job").await.unwrap().expect("the grant was taken back");
    let start = Instant::now();
    let outcome = call.await;
    assert_matches!(outcome, Err(LockError::Timeout { waited, .. }) if waited.as_secs() == 6);
    assert_eq!((faults.count(Op::TryAcquire), start.elapsed().as_secs()), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn the_attempt_after_the_wait_has_the_same_time_limit() {
    let (lock, faults, _) = faulty();
    faults.next(Op::TryAcquire, Fault::DelayReply(MS(20)));
    faults.always(Op::TryAcquire, Fault::Hang);
    let job = lock.key("job").wait(S(3));
    let mut call = pin!(job.acquire());
    assert!(!poll_once(call.as_mut()));
    sleep(S(6)).await;
    let start = Instant::now();
    assert_matches!(call.await, Err(LockError::Backend(_)));
    assert_eq!(start.elapsed().as_secs(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_wait_with_time_left_continues_after_a_grant_was_taken_back() {
    for (wait, is_granted) in [(Wait::For(S(8)), false), (Wait::For(S(20)), true), (Wait::Forever, true)] {
        let (lock, faults, store) = faulty();
        faults.always(Op::TryAcquire, Fault::DelayReply(MS(20)));
        let job = lock.key("job").wait(wait);
        let mut call = pin!(job.acquire());
        assert!(!poll_once(call.as_mut()));
        sleep(S(6)).await;
        let held = other(&store).acquire("job").await.unwrap();
        let release = async {
            sleep(S(4)).await;
            drop(held);
        };
        let (outcome, ()) = tokio::join!(call, release);
        assert_eq!(outcome.is_ok(), is_granted, "{wait:?}: {outcome:?}");
    }
}
