//! The lock message of a queue: created once, replaced if it is missing, and harmless if there are two.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use futures_util::future::join_all;
use tasklock::{Fence, FencingToken, LockError, Locker, testing::until_quiet};
use tasklock_tests::{
    eventually, name,
    servers::{
        Server as _,
        rabbitmq::{Broker, Raw, locker},
    },
    soon,
};
use tokio::task::JoinSet;

/// One task per locker increments a counter under the lock. No increment may be lost, and fencing tokens must rise.
async fn count_up(lockers: &[Locker], key: &str, times: u64) -> FencingToken {
    let (counter, fence) = (Arc::new(AtomicU64::new(0)), Arc::new(Fence::new()));
    let mut tasks = JoinSet::new();
    for lock in lockers {
        let (lock, counter, fence) = (lock.key(key), counter.clone(), fence.clone());
        tasks.spawn(async move {
            for _ in 0..times {
                let guard = lock.acquire().await.expect("the lock");
                fence.admit(guard.fencing_token()).expect("tokens rise");
                let seen = counter.load(Ordering::Relaxed);
                tokio::task::yield_now().await;
                counter.store(seen + 1, Ordering::Relaxed);
                guard.release().await.expect("a release");
            }
        });
    }
    while let Some(task) = soon("the tasks' end", tasks.join_next()).await {
        task.unwrap();
    }
    assert_eq!(counter.load(Ordering::Relaxed), lockers.len() as u64 * times, "two tasks held the lock at once");
    fence.seen()
}

async fn lockers<const N: usize>(url: &str) -> [Locker; N] {
    let mut all = Vec::new();
    for _ in 0..N {
        all.push(locker(url).await);
    }
    all.try_into().expect("as many")
}

/// Eight clients find a new queue, and each may publish a lock message. In the end there is one message, and fencing
/// tokens always rise.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_clients_create_a_queue_at_once() {
    let url = Broker::shared().await.url();
    let (all, raw) = (lockers::<8>(&url).await, Raw::connect(&url).await);
    for _ in 0..10 {
        let key = name("creation");
        count_up(&all, &key, 3).await;
        eventually("the queue has one lock message", async || raw.counts(&key).await == (1, 0)).await;
    }
}

/// Two clients use a new key at the same moment. Both keep their connections, and so their other locks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_clients_can_use_a_new_key_at_once() {
    let all = lockers::<2>(&Broker::shared().await.url()).await;
    let others = [all[0].acquire(name("other")).await.unwrap(), all[1].acquire(name("other")).await.unwrap()];
    for _ in 0..30 {
        let key = &name("new");
        let both = all.iter().map(|lock| async move { lock.acquire(key).await.unwrap().release().await });
        soon("both", join_all(both)).await;
        assert!(others.iter().all(|guard| guard.is_held()), "a connection ended");
    }
}

/// A second lock message never causes a second holder. The next holders remove it, and fencing tokens still rise.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_lock_message_causes_no_second_holder() {
    let url = Broker::shared().await.url();
    let ([here, there], raw, key) = (lockers::<2>(&url).await, Raw::connect(&url).await, name("second"));
    let held = here.acquire(&key).await.unwrap();
    // With this lower base, fencing tokens could fall.
    raw.add_token(&key, 1).await;
    assert_eq!(raw.counts(&key).await, (1, 1), "the lock message was not delivered");
    assert!(there.acquire_if_free(&key).await.unwrap().is_none(), "two holders");
    let waiter = tokio::spawn({
        let (there, key) = (there.clone(), key.clone());
        async move { there.acquire(&key).await }
    });
    tokio::task::yield_now().await;
    let before = held.fencing_token();
    held.release().await.unwrap();
    let next = soon("the next client gets the lock", waiter).await.unwrap().unwrap();
    assert!(next.fencing_token() > before);
    assert!(here.acquire_if_free(&key).await.unwrap().is_none(), "two holders");
    next.release().await.unwrap();
    eventually("the queue has one lock message", async || raw.counts(&key).await == (1, 0)).await;
    // With this higher base, fencing tokens could alternate between high and low.
    raw.add_token(&key, i64::try_from(tasklock::backend::wall_micros()).unwrap()).await;
    let seen = count_up(&[here, there], &key, 10).await;
    assert!(seen > before);
    eventually("the queue has one lock message", async || raw.counts(&key).await == (1, 0)).await;
}

/// The broker keeps the log of a queue from its oldest message on. The creator of this message had a clock that is an hour ahead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_much_used_lock_message_is_replaced_and_tokens_rise() {
    let url = Broker::shared().await.url();
    let (all, raw, key) = (lockers::<2>(&format!("{url}&channels=1")).await, Raw::connect(&url).await, name("busy"));
    count_up(&all[..1], &key, 1).await;
    raw.take_token(&key).await.destroy().await;
    let ahead = tasklock::backend::wall_micros() + 3_600_000_000;
    raw.add_token(&key, i64::try_from(ahead).unwrap()).await;
    let last = count_up(&all, &key, 150).await;
    let (base, deliveries) = raw.take_token(&key).await.base_and_deliveries();
    assert!(base > ahead && deliveries <= 128 && base + deliveries > last.get(), "{base} + {deliveries} after {last}");
}

/// The clock of the client that replaces two lock messages is behind the tokens.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_clock_lowers_no_token() {
    let url = Broker::shared().await.url();
    let (all, raw, key) = (lockers::<1>(&url).await, Raw::connect(&url).await, name("slow"));
    count_up(&all, &key, 1).await;
    raw.take_token(&key).await.destroy().await;
    raw.add_token(&key, i64::try_from(tasklock::backend::wall_micros() + 3_600_000_000).unwrap()).await;
    let before = count_up(&all, &key, 1).await;
    eventually("the lock message comes back", async || raw.counts(&key).await == (1, 0)).await;
    raw.add_token(&key, 1).await;
    assert!(count_up(&all, &key, 1).await > before);
}

/// The queue is purged or deleted while the lock is free. The next client publishes a new lock message, and its fencing
/// token is higher.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_lock_message_is_replaced() {
    let url = Broker::shared().await.url();
    let ([here, there], raw, key) = (lockers::<2>(&url).await, Raw::connect(&url).await, name("lost"));
    let first = here.acquire(&key).await.unwrap();
    let token = first.fencing_token();
    first.release().await.unwrap();
    eventually("the lock message comes back", async || raw.counts(&key).await == (1, 0)).await;
    assert_eq!(raw.purge(&key).await, 1);
    let second = there.acquire(&key).await.unwrap();
    assert!(second.fencing_token() > token);
    let token = second.fencing_token();
    second.release().await.unwrap();
    raw.delete(&key).await;
    assert!(here.acquire(&key).await.unwrap().fencing_token() > token, "a new queue must start with a higher token");
}

/// The lock message disappears while clients wait. The waiters notice that after `recheck`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_notice_a_missing_lock_message() {
    let url = format!("{}&recheck=1s", Broker::shared().await.url());
    let (all, raw, key) = (lockers::<3>(&url).await, Raw::connect(&Broker::shared().await.url()).await, name("missed"));
    let [here, there, last] = &all;
    let first = here.acquire(&key).await.unwrap();
    let token = first.fencing_token();
    first.release().await.unwrap();
    let taken = raw.take_token(&key).await;
    let waiting = [there, last].map(|lock| {
        let (lock, key) = (lock.clone(), key.clone());
        tokio::spawn(async move {
            let guard = lock.acquire(&key).await?;
            let token = guard.fencing_token();
            guard.release().await?;
            Ok::<_, LockError>(token)
        })
    });
    // The waiters also publish a question while the holder is alive. That must not cause a second lock message.
    eventually("a question", async || raw.counts(&key).await.0 > 0).await;
    assert!(waiting.iter().all(|waiter| !waiter.is_finished()), "two holders");
    taken.destroy().await;
    for waiter in waiting {
        assert!(soon("the lock", waiter).await.unwrap().unwrap() > token);
    }
    // Two waiters may publish a question at once. One question may then stay in the queue behind the lock message,
    // where it does no harm.
    eventually("the queue has one lock message", async || raw.counts(&key).await.1 == 0 && raw.tokens(&key).await == 1)
        .await;
}

/// A message of another program is no lock message, and does not block the lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_other_programs_are_dropped() {
    let url = Broker::shared().await.url();
    let ([here, there], raw, key) = (lockers::<2>(&url).await, Raw::connect(&url).await, name("foreign"));
    drop(here.acquire(&key).await.unwrap());
    until_quiet(&here).await;
    eventually("the lock message comes back", async || raw.counts(&key).await == (1, 0)).await;
    raw.purge(&key).await;
    raw.add_foreign(&key).await;
    let guard = soon("the lock", there.acquire(&key)).await.unwrap();
    assert!(here.acquire_if_free(&key).await.unwrap().is_none());
    guard.release().await.unwrap();
    eventually("the queue has one lock message", async || raw.counts(&key).await == (1, 0)).await;
}

/// If the name belongs to a queue of another kind, the first acquisition reports that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_of_another_kind_is_refused() {
    let url = Broker::shared().await.url();
    let ([lock], raw, key) = (lockers::<1>(&url).await, Raw::connect(&url).await, name("classic"));
    raw.make_classic(&key).await;
    let error = lock.acquire(&key).await.unwrap_err();
    assert!(matches!(error, LockError::Backend(_)) && !error.is_retryable(), "{error}");
    assert!(error.to_string().contains("another program has created or changed the queue"), "{error}");
    // The connection still works.
    drop(lock.acquire(name("another")).await.unwrap());
}

/// Keys that are too long for the name of a queue are cut. They still name different locks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_keys_name_different_locks() {
    let [here, there] = lockers::<2>(&Broker::shared().await.url()).await;
    let long = name(&"x".repeat(400));
    let (one, other) = (format!("{long}1"), format!("{long}2"));
    let _one = here.acquire(&one).await.unwrap();
    let _other = there.acquire(&other).await.unwrap();
    assert!(there.acquire_if_free(&one).await.unwrap().is_none());
}

#[cfg(feature = "stress")]
mod long {
    use std::time::{Duration, Instant};

    use super::*;

    /// A waiter notices a missing lock message after one `recheck`.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_missing_lock_message_is_noticed_after_one_recheck() {
        const RECHECK: Duration = Duration::from_secs(5);
        let url = Broker::shared().await.url();
        let (lock, raw, key) = (locker(&format!("{url}&recheck=5s")).await, Raw::connect(&url).await, name("missing"));
        lock.acquire(&key).await.unwrap().release().await.unwrap();
        let taken = raw.take_token(&key).await;
        let waiter = tokio::spawn({
            let key = key.clone();
            async move { lock.acquire(&key).await.map(drop) }
        });
        eventually("the waiter is in the queue", async || Broker::shared().await.consumers(&key).await == 2).await;
        taken.destroy().await;
        let started = Instant::now();
        soon("the lock", waiter).await.unwrap().unwrap();
        assert!(started.elapsed() < RECHECK * 2, "{:?}", started.elapsed());
    }
}
