//! Processes that are killed or paused by signals.

use std::time::Duration;

use tasklock::Locker;
use tasklock_tests::{
    processes::{Store, Worker},
    soon,
};
use tokio::time::sleep;

use crate::{Scene, Server};

const KEY: &str = "account:7";
/// No test waits for so long, so a lease with this ttl does not expire.
pub(super) const LONG: Duration = Duration::from_secs(600);

/// The holder is killed while another process waits.
pub async fn the_lock_of_a_killed_holder_passes_on<S: Server>() {
    let scene = Scene::<S>::shared().await;
    let (mut holder, mut next) = (scene.worker("2s").await, scene.worker("10min").await);
    let token = holder.take(KEY).await;
    next.order(&format!("take {KEY}")).await;
    holder.kill().await;
    assert!(next.taken().await > token);
    next.finish().await;
    assert!(scene.locker().await.inspect(KEY).await.unwrap().is_free());
}

/// Two processes add to a database. One is paused between its read and its write, until the other has the lock.
pub async fn the_late_write_of_a_paused_holder_is_rejected<S: Server>() {
    let (scene, database) = (Scene::<S>::shared().await, Store::open());
    let adding = async || {
        let mut worker = scene.worker("2s").await;
        assert_eq!(worker.ask(&format!("add {} {KEY} 2", database.address())).await, "adding");
        database.next_read(&[worker.pid()], 0);
        worker
    };
    let (paused, other) = (adding().await, adding().await);
    let token = database.stop_after_read(paused.pid());
    database.next_read(&[other.pid()], token);
    database.until_written(database.totals().fenced_writes + 5);
    paused.resume();
    database.until_refused(paused.pid(), token);
    database.next_read(&[paused.pid()], token);
    paused.finish().await;
    other.finish().await;

    let totals = database.totals();
    assert_eq!(totals.fenced, totals.fenced_writes, "an update was lost: {totals:?}");
    assert!(totals.open < totals.open_writes, "the counter without a fence lost no update: {totals:?}");
    let mut tokens = database.tokens();
    tokens.sort_unstable();
    assert!(tokens.is_sorted_by(|a, b| a < b), "two grants have one token: {tokens:?}");
}

/// The first of three waiters is killed. The other waiters get the lock in order, and do not wait for its ttl.
pub async fn the_queue_moves_past_a_killed_first_waiter<S: Server>() {
    let scene = Scene::<S>::shared().await;
    let lock = scene.locker().await;
    let guard = lock.key(KEY).ttl(LONG).acquire().await.unwrap();
    let waiter = async |position| -> Worker {
        let mut worker = scene.worker("10min").await;
        worker.order(&format!("take {KEY}")).await;
        until_waiting(&lock, KEY, position).await;
        worker
    };
    let (first, mut second, mut third) = (waiter(1).await, waiter(2).await, waiter(3).await);
    first.kill().await;
    let token = guard.fencing_token().get();
    guard.release().await.unwrap();
    let next = second.taken().await;
    second.finish().await;
    assert!(token < next && next < third.taken().await);
    third.finish().await;
    assert!(lock.inspect(KEY).await.unwrap().is_free());
}

/// Waits until the store's queue has this length.
pub(super) async fn until_waiting(lock: &Locker, key: &str, count: u64) {
    let waiting = async {
        while lock.inspect(key).await.unwrap().waiters != Some(count) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    soon(&format!("{count} processes wait"), waiting).await;
}
