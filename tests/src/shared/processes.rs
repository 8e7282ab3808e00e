//! Processes that are killed or paused by signals.

use std::{
    collections::HashSet,
    time::{Duration, Instant},
};

use tasklock::{Guard, Locker};

use super::{LONG, LONG_TTL, SHORT_TTL};
use crate::{
    Scene, eventually,
    processes::{Journal, Store, Worker},
    servers::{Server, built, with_parameters},
    soon, until_waiting,
};

const KEY: &str = "account:7";
/// The ttl of a worker that must keep its lease until the test kills or pauses it.
const HOLDING_TTL: &str = "6s";
/// A waiter that the store notifies also polls, but only after 30 s. It must not need that poll.
const SOON: Duration = Duration::from_secs(25);

/// The holder is killed while another process waits.
pub async fn the_next_waiter_gets_the_lock_of_a_killed_holder(server: &dyn Server) {
    let scene = Scene::on(server);
    let (mut holder, mut next) = (scene.worker(SHORT_TTL).await, scene.worker(LONG_TTL).await);
    let token = holder.take(KEY).await;
    next.order(&format!("take {KEY}")).await;
    holder.kill().await;
    assert!(taken_soon(&mut next).await > token);
    next.finish().await;
    the_lock_becomes_free(&scene).await;
}

/// One holder is killed, and one is frozen. Like a function, the next process has observed neither, and does not wait.
pub async fn a_new_process_gets_an_expired_lock_with_one_try(server: &dyn Server) {
    /// `HOLDING_TTL`, the 8 s that the manual allows a store, and the slow round trips of a busy machine.
    const EXPIRED: Duration = Duration::from_secs(6 + 8 + 4);
    let scene = Scene::on(server);
    let (mut killed, mut frozen) = (scene.worker(HOLDING_TTL).await, scene.worker(HOLDING_TTL).await);
    let tokens = [("killed", killed.take("killed").await), ("frozen", frozen.take("frozen").await)];
    killed.kill().await;
    frozen.stop();
    // No event may end this wait, because a client that polls could help the store to end the leases.
    tokio::time::sleep(EXPIRED).await;
    for (key, token) in tokens {
        let mut next = scene.worker(LONG_TTL).await;
        assert!(next.number(&format!("try {key}"), "taken").await > token);
        next.finish().await;
    }
    frozen.kill().await;
}

/// Two copies of one process have the same memory, and must still be two clients.
pub async fn copies_of_a_process_exclude_each_other(server: &dyn Server) {
    let scene = Scene::on(server);
    let mut command = scene.program(built("worker"));
    command.args(["copies", KEY]).env("TASKLOCK_URL", with_parameters(&scene.url, &format!("ttl={LONG_TTL}")));
    let mut copies = Worker::spawn(command);
    assert_eq!(copies.answer().await, "parent true");
    assert_eq!(copies.answer().await, "child false");
    copies.finish().await;
}

/// Only one process holds the lock at a time, even if one of them is killed.
pub async fn processes_take_turns(server: &dyn Server) {
    let scene = Scene::on(server);
    let journal = Journal::at(scene.folder.file("journal"));
    let work = async |ttl, times: u32| {
        let mut worker = scene.worker(ttl).await;
        worker.order(&format!("work {KEY} {} {times}", journal.path().display())).await;
        worker
    };
    let doomed = work(HOLDING_TTL, 1_000_000).await;
    eventually("the first process has the lock", async || journal.has_entered(doomed.pid())).await;
    let mut others = [work(LONG_TTL, 20).await, work(LONG_TTL, 20).await, work(LONG_TTL, 20).await];
    eventually("a second process has the lock", async || journal.has_entered(others[0].pid())).await;
    let killed = HashSet::from([doomed.pid()]);
    doomed.kill().await;
    for other in &mut others {
        assert_eq!(other.answer().await, "worked");
    }
    for other in others {
        other.finish().await;
    }
    assert!(journal.check(&killed) > 60);
    the_lock_becomes_free(&scene).await;
}

/// See [`add_to_a_fenced_database`].
pub async fn a_fenced_database_loses_no_update(server: &dyn Server) {
    add_to_a_fenced_database(Scene::on(server)).await;
}

/// Four processes with 16 tasks each add to two counters under one lock. One process is paused past its ttl and
/// resumed, three times. The others are killed: one while it holds the lock, one while it is paused, and one at any
/// moment. The fenced counter loses no update, but the other counter does.
pub async fn add_to_a_fenced_database(scene: Scene<'_>) {
    let store = Store::open();
    let start = async || scene.worker(SHORT_TTL).await.adding(&store, KEY, 16).await;
    let (paused, killed, stopped, last) = (start().await, start().await, start().await, start().await);
    let all = [&paused, &killed, &stopped, &last].map(Worker::pid);
    for pid in all {
        store.next_read(&[pid], 0);
    }

    for _ in 0..3 {
        let token = store.stop_after_read(paused.pid());
        // The lease of the paused process has expired when another process holds the lock.
        let others: Vec<u32> = all.into_iter().filter(|pid| *pid != paused.pid()).collect();
        store.next_read(&others, token);
        store.until_written(store.totals().fenced_writes + 20);
        paused.resume();
        store.until_refused(paused.pid(), token);
        store.next_read(&[paused.pid()], token);
    }
    let open = store.totals();
    assert!(open.open < open.open_writes, "the unfenced counter lost no update: {open:?}");

    let token = store.kill_after_read(killed.pid());
    store.next_read(&[paused.pid(), stopped.pid(), last.pid()], token);
    let token = store.stop_after_read(stopped.pid());
    stopped.kill().await;
    store.next_read(&[paused.pid(), last.pid()], token);
    last.kill().await;
    let newcomer = start().await;
    store.next_read(&[newcomer.pid()], token);
    store.until_written(store.totals().fenced_writes + 50);

    paused.finish().await;
    newcomer.finish().await;
    let totals = store.totals();
    assert_eq!(totals.fenced, totals.fenced_writes, "an update was lost: {totals:?}");
    assert!(totals.refused >= 3, "{totals:?}");
    let mut tokens = store.tokens();
    tokens.sort_unstable();
    assert!(tokens.is_sorted_by(|a, b| a < b), "fencing tokens did not rise: {tokens:?}");
    the_lock_becomes_free(&scene).await;
}

/// The first waiter is killed. The waiters behind it get the lock in order, and do not wait for its ttl.
pub async fn a_killed_first_waiter_causes_no_long_delay(server: &dyn Server) {
    let scene = Scene::on(server);
    let (guard, [first, second, third]) = queue(&scene).await;
    first.kill().await;
    the_next_waiters_get_the_lock(guard, second, third).await;
    the_lock_becomes_free(&scene).await;
}

/// The first waiter is paused. The store still grants it the lock, but only provisionally, so the waiters behind it are
/// soon served. When the first waiter resumes, it ignores the expired grant and waits for a new one.
pub async fn a_stopped_first_waiter_causes_no_long_delay(server: &dyn Server) {
    let scene = Scene::on(server);
    let (guard, [mut first, second, third]) = queue(&scene).await;
    first.stop();
    let token = the_next_waiters_get_the_lock(guard, second, third).await;
    first.resume();
    assert!(first.taken().await > token, "a process used an expired grant");
    first.finish().await;
    the_lock_becomes_free(&scene).await;
}

/// The holder and the first waiter are killed. The second waiter gets the lock soon after the ttl.
pub async fn a_killed_holder_and_first_waiter_cause_no_long_delay(server: &dyn Server) {
    let scene = Scene::on(server);
    let (lock, mut holder) = (scene.locker().await, scene.worker(HOLDING_TTL).await);
    let token = holder.take(KEY).await;
    let (first, mut second) = (waiter(&scene, &lock, 1).await, waiter(&scene, &lock, 2).await);
    holder.kill().await;
    first.kill().await;
    assert!(taken_soon(&mut second).await > token);
    second.finish().await;
    the_lock_becomes_free(&scene).await;
}

/// One reader is killed and another is paused while they hold the lock. A waiting writer gets the lock when their
/// leases have expired. A later reader gets it after the writer.
pub async fn dead_readers_do_not_block_a_writer(server: &dyn Server) {
    let scene = Scene::on(server);
    let start = || scene.worker(HOLDING_TTL);
    let (mut killed, mut stopped, mut late) = (start().await, start().await, scene.worker(LONG_TTL).await);
    // Two lockers, because a locker counts its own waiters even before their requests reach the store.
    let (here, lock) = (scene.locker().await, scene.locker().await);
    let read = format!("read {KEY}");
    let tokens = [killed.number(&read, "taken").await, stopped.number(&read, "taken").await];
    assert_eq!(lock.inspect(KEY).await.unwrap().holders().count(), 2);
    let writer = tokio::spawn({
        let key = here.rw(KEY);
        async move { key.write().await }
    });
    until_waiting(&lock, KEY, 1).await;
    late.order(&read).await;
    until_waiting(&lock, KEY, 2).await;
    killed.kill().await;
    stopped.stop();
    let since = Instant::now();
    let writer = soon("the writer gets the lock", writer).await.unwrap().unwrap();
    assert!(since.elapsed() < SOON, "{:?} after the readers' end", since.elapsed());
    let token = writer.fencing_token().get();
    assert!(tokens[0] < tokens[1] && tokens[1] < token, "{tokens:?} {token}");
    stopped.resume();
    let writes = stopped.ask(&format!("write {KEY}")).await;
    assert_eq!(writes, format!("write {} false", tokens[1]), "the resumed reader still relies on its lease");
    assert_eq!(lock.inspect(KEY).await.unwrap().holders().count(), 1, "a reader and a writer held the lock at once");
    writer.release().await.unwrap();
    assert!(late.taken().await > token);
    late.finish().await;
    stopped.finish().await;
    the_lock_becomes_free(&scene).await;
}

/// Starts a process that waits for the lock at this position.
async fn waiter(scene: &Scene<'_>, lock: &Locker, position: u64) -> Worker {
    let mut worker = scene.worker(LONG_TTL).await;
    worker.order(&format!("take {KEY}")).await;
    until_waiting(lock, KEY, position).await;
    worker
}

/// Acquires the lock, and starts three processes that wait for it in order.
async fn queue(scene: &Scene<'_>) -> (Guard, [Worker; 3]) {
    let lock = scene.locker().await;
    let guard = lock.key(KEY).ttl(LONG).acquire().await.unwrap();
    (guard, [waiter(scene, &lock, 1).await, waiter(scene, &lock, 2).await, waiter(scene, &lock, 3).await])
}

/// Releases the lock, and checks that both waiters get it soon and in order. Returns the last fencing token.
async fn the_next_waiters_get_the_lock(guard: Guard, second: Worker, third: Worker) -> u64 {
    let mut last = guard.fencing_token().get();
    guard.release().await.unwrap();
    for mut waiter in [second, third] {
        let token = taken_soon(&mut waiter).await;
        assert!(token > last, "{token} after {last}");
        last = token;
        assert_eq!(waiter.ask(&format!("drop {KEY}")).await, "Released");
        waiter.finish().await;
    }
    last
}

async fn taken_soon(waiter: &mut Worker) -> u64 {
    tokio::time::timeout(SOON, waiter.taken()).await.expect("the waiter gets the lock without a poll")
}

/// Checks that the lock becomes free, at the latest when the leases of killed processes expire.
async fn the_lock_becomes_free(scene: &Scene<'_>) {
    let lock = scene.locker().await;
    soon("the lock is free", lock.acquire(KEY)).await.unwrap().release().await.unwrap();
    assert!(lock.inspect(KEY).await.unwrap().is_free());
}
