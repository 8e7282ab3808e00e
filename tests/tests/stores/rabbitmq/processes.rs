//! Separate processes that are killed or paused by signals.

use tasklock::{Fence, FencingToken};
use tasklock_tests::{
    eventually, name,
    processes::Worker,
    servers::{
        Server as _,
        rabbitmq::{Broker, locker},
    },
    soon,
};

/// Neither a missed heartbeat nor the ttl can end a lease during a test.
async fn url() -> String {
    format!("{}&heartbeat=60s&ttl=1h&prefix=", Broker::shared().await.url())
}

/// Waits until the lock has this number of holders and waiters.
async fn until_queued(key: &str, count: usize) {
    eventually("holders and waiters are subscribed", async || Broker::shared().await.consumers(key).await == count)
        .await;
}

/// The kernel closes the connection of a killed process. So the next waiter gets the lock at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_waiter_gets_the_lock_of_a_killed_holder() {
    let (url, key) = (url().await, name("killed"));
    let (mut holder, mut next) = (Worker::start(&url).await, Worker::start(&url).await);
    let first = holder.take(&key).await;
    next.order(&format!("take {key}")).await;
    until_queued(&key, 2).await;
    let lock = locker(&Broker::shared().await.url()).await;
    assert!(lock.acquire_if_free(&key).await.unwrap().is_none());
    holder.kill().await;
    assert!(next.taken().await > first);
    assert_eq!(next.ask(&format!("drop {key}")).await, "Released");
    next.finish().await;
}

/// If a holder is paused, the broker misses its heartbeats, and grants the lock to the next client. The resumed holder
/// knows that its lease is lost, and its late write is rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_holder_knows_that_its_lease_is_lost() {
    let (fence, key) = (Fence::new(), name("stopped"));
    // With this heartbeat, the broker notices a paused process after two to three seconds.
    let mut holder = Worker::start(&url().await.replace("heartbeat=60s&ttl=1h", "heartbeat=1s&ttl=2s")).await;
    let old = FencingToken::new(holder.take(&key).await);
    fence.admit(old).unwrap();
    holder.stop();
    let lock = locker(&Broker::shared().await.url()).await;
    let guard = soon("the lock", lock.acquire(&key)).await.unwrap();
    assert!(guard.fencing_token() > old);
    fence.admit(guard.fencing_token()).unwrap();
    holder.order(&format!("write {key}")).await;
    holder.resume();
    assert_eq!(holder.answer().await, format!("write {old} false"), "the resumed holder still relied on its lease");
    assert!(fence.admit(old).is_err(), "the database accepted a late write");
    assert!(holder.ask(&format!("lost {key}")).await.starts_with("lost "));
    assert_eq!(holder.ask(&format!("drop {key}")).await, "AlreadyLost");
    holder.finish().await;
    assert!(guard.is_held(), "the release of the former holder ended the next lease");
    guard.release().await.unwrap();
}

/// A killed waiter leaves the wait queue. The waiter behind it gets the lock after the holder.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_waiter_leaves_the_wait_queue() {
    let (lock, key) = (locker(&Broker::shared().await.url()).await, name("waiter"));
    let held = lock.acquire(&key).await.unwrap();
    let (mut killed, mut next) = (Worker::start(&url().await).await, Worker::start(&url().await).await);
    killed.order(&format!("take {key}")).await;
    until_queued(&key, 2).await;
    next.order(&format!("take {key}")).await;
    until_queued(&key, 3).await;
    killed.kill().await;
    held.release().await.unwrap();
    next.taken().await;
    assert_eq!(next.ask(&format!("drop {key}")).await, "Released");
    next.finish().await;
}
