//! `Locker::any`: acquires one free key out of several.

use std::{assert_matches, collections::HashSet, pin::pin, time::Duration};

use tasklock::{
    LockError, Locker, MemoryLock, Wait,
    testing::{Fault, Op, until_quiet},
};
use tasklock_tests::{Seen, cancellation::drop_everywhere_in_memory, faulty, faulty_with, other};
use tokio::time::{Instant, timeout};

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;

#[tokio::test]
async fn each_worker_gets_a_different_key() {
    let store = MemoryLock::new();
    let (here, there) = (other(&store), other(&store));
    let mut held = Vec::new();
    for turn in 0..4 {
        let worker = if turn % 2 == 0 { &here } else { &there };
        held.push(worker.any(["a", "b", "c", "d"]).acquire().await.unwrap());
    }
    let names: HashSet<_> = held.iter().map(|guard| guard.key().name().to_owned()).collect();
    assert_eq!(names.len(), 4);
    let any = here.any(["a", "b", "c", "d"]);
    assert!(any.acquire_if_free().await.unwrap().is_none());
    assert_matches!(any.clone().wait(Wait::Try).acquire().await, Err(LockError::Held { holder: Some(_), .. }));
    let free = held.pop().unwrap();
    let name = free.key().name().to_owned();
    drop(free);
    let found = any.synchronized_with(|lease| async move { lease.key().name().to_owned() }).await.unwrap();
    assert_eq!(found, name);
    assert_matches!(here.any(Vec::<&str>::new()).acquire().await, Err(LockError::InvalidOption(_)));
    assert_matches!(here.any(["a", ""]).acquire_if_free().await, Err(LockError::InvalidKey(_)));
    let short = here.any(["x"]).ttl(MS(1));
    assert_matches!(short.acquire_if_free().await, Err(LockError::InvalidOption(_)));
}

#[tokio::test(start_paused = true)]
async fn a_long_list_of_held_keys_takes_few_round_trips_and_leaves_one_key_locked() {
    const ROUND_TRIP: Duration = Duration::from_millis(20);
    for free in [1, 10, 100] {
        let (lock, faults, store) = faulty();
        let there = other(&store);
        let keys: Vec<_> = (0..100).map(|number| format!("job={number}")).collect();
        let _held = futures_util::future::join_all(keys[free..].iter().map(|key| there.acquire(key))).await;
        faults.always(Op::TryAcquire, Fault::DelayReply(ROUND_TRIP));
        for _ in 0..20 {
            let before = faults.count(Op::TryAcquire);
            let guard = lock.any(&keys).wait(15 * ROUND_TRIP).acquire().await.unwrap();
            assert!(free < 100 || faults.count(Op::TryAcquire) == before + 1, "a free first key needs one request");
            let states = there.inspect_all(&keys[..free]).await.unwrap();
            assert_eq!(states.iter().filter(|(_, state)| !state.is_free()).count(), 1);
            guard.release().await.unwrap();
        }
    }
}

/// Calls with the same list do not all start with its first key.
#[tokio::test]
async fn calls_start_with_different_keys() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    let any = lock.any(["a", "b", "c", "d"]);
    let mut first = HashSet::new();
    for _ in 0..200 {
        first.insert(any.acquire().await.unwrap().key().name().to_owned());
    }
    assert_eq!(first.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_gets_the_first_free_key_and_leaves_all_wait_queues() {
    let (lock, _, store) = faulty();
    let there = other(&store);
    let held =
        [there.acquire("a").await.unwrap(), there.acquire("b").await.unwrap(), there.acquire("c").await.unwrap()];
    let any = lock.any(["a", "b", "c"]);
    let mut waiting = pin!(any.acquire());
    assert!(timeout(S(5), waiting.as_mut()).await.is_err());
    for key in ["a", "b", "c"] {
        assert_eq!(there.inspect(key).await.unwrap().waiters, Some(1), "{key}");
    }
    let [_a, b, _c] = held;
    b.release().await.unwrap();
    let guard = waiting.await.unwrap();
    assert_eq!(guard.key().name(), "b");
    until_quiet(&lock).await;
    for key in ["a", "b", "c"] {
        assert_eq!(there.inspect(key).await.unwrap().waiters, Some(0), "{key}");
    }
}

/// A call that waits for 300 keys makes few requests, and notices the release of any key.
#[tokio::test(start_paused = true)]
async fn a_call_can_wait_for_hundreds_of_keys() {
    let (lock, faults, store) = faulty();
    let there = other(&store);
    let keys: Vec<String> = (0..300).map(|n| format!("job:{n}")).collect();
    let mut held = Vec::new();
    for key in &keys {
        held.push(Some(there.acquire(key).await.unwrap()));
    }
    let any = lock.any(&keys);
    let outcome = any.clone().wait(S(10)).acquire().await;
    assert_matches!(outcome, Err(LockError::Timeout { waited, holder: Some(_), .. }) if waited >= S(10));
    // For each key: one try, one request to wait, and then one poll per second.
    let attempts = faults.count(Op::TryAcquire);
    assert!(attempts <= 300 * 13, "{attempts} calls to the store");
    for place in [299, 0, 150] {
        let mut waiting = pin!(any.acquire());
        assert!(timeout(S(2), waiting.as_mut()).await.is_err());
        held[place] = None;
        let guard = timeout(S(1), waiting).await.expect("the free key").unwrap();
        assert_eq!(guard.key().name(), keys[place]);
        held[place] = Some(guard);
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_acquisition_leaves_nothing() {
    let keys = ["a", "b", "c"];
    for (held, slow) in [(&keys[..0], Op::TryAcquire), (&keys, Op::TryAcquire), (&keys, Op::Release)] {
        drop_everywhere_in_memory(slow, held, async |lock| lock.any(keys).acquire().await).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_not_contention() {
    let (lock, faults, _) = faulty_with(|builder| builder.patience(S(2)));
    faults.always(Op::TryAcquire, Fault::Refuse);
    let any = lock.any(["a", "b"]);
    assert_matches!(any.acquire_if_free().await, Err(LockError::Backend(_)));
    assert_matches!(any.acquire().await, Err(LockError::Backend(_)));
}

/// One time limit covers the first tries and the wait after them.
#[tokio::test(start_paused = true)]
async fn one_time_limit_covers_tries_and_waits() {
    let keys: Vec<String> = (0..100).map(|n| format!("job:{n}")).collect();
    // Trying all keys takes 5 s. The limits end before that, just after it, and later.
    for wait in [S(1), MS(5_020), S(7)] {
        let seen = Seen::default();
        let (lock, faults, store) = faulty_with(|builder| builder.add_observer(seen.clone()));
        let (there, mut held) = (other(&store), Vec::new());
        for key in &keys {
            held.push(there.acquire(key).await.unwrap());
        }
        faults.always(Op::TryAcquire, Fault::DelayReply(MS(50)));
        let start = Instant::now();
        let outcome = lock.any(&keys).wait(wait).acquire().await;
        let Err(LockError::Timeout { waited, holder: Some(_), .. }) = outcome else { panic!("{wait:?}: {outcome:?}") };
        let in_time = wait..=wait + MS(5);
        assert!(in_time.contains(&start.elapsed()) && in_time.contains(&waited), "{:?} {waited:?}", start.elapsed());
        assert_eq!(seen.count("timed out"), 1, "{wait:?}: {:?}", seen.lines());
        held.clear();
        until_quiet(&lock).await;
        assert!(store.is_empty());
    }
}

/// The store stops answering after 0, 1 or 2 calls. The wait still ends in time, and the error is not contention.
#[tokio::test(start_paused = true)]
async fn a_hung_store_does_not_exceed_the_time_limit() {
    for answered in 0..=2 {
        let (lock, faults, store) = faulty();
        let there = other(&store);
        let _held = [there.acquire("a").await.unwrap(), there.acquire("b").await.unwrap()];
        faults.skip(Op::TryAcquire, answered);
        faults.always(Op::TryAcquire, Fault::Hang);
        let start = Instant::now();
        let outcome = lock.any(["a", "b"]).wait(S(1)).acquire().await;
        assert_matches!(outcome, Err(LockError::Backend(_)), "{answered}: {outcome:?}");
        assert!((S(1)..=MS(1_005)).contains(&start.elapsed()), "{answered}: {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadlock_is_reported_if_no_other_key_can_become_free() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    let there = lock.acquire("b").await.unwrap();
    let inside = lock.synchronized("a", async {
        let only = lock.any(["a"]).acquire().await;
        assert_matches!(only, Err(LockError::WouldDeadlock { .. }));
        let any = lock.any(["a", "b"]);
        let (found, ()) = tokio::join!(any.acquire(), async {
            tokio::time::sleep(S(1)).await;
            drop(there);
        });
        found.unwrap().key().name().to_owned()
    });
    assert_eq!(inside.await.unwrap(), "b");
}

#[tokio::test]
async fn calls_start_anywhere_in_a_long_list() {
    let lock = Locker::new(MemoryLock::new()).unwrap();
    let any = lock.any((0..5_000).map(|number| format!("{}:{number}", number / 1_000)));
    let mut fifths = HashSet::new();
    for _ in 0..200 {
        fifths.insert(any.acquire().await.unwrap().key().name()[..1].to_owned());
    }
    assert_eq!(fifths.len(), 5, "{fifths:?}");
}
