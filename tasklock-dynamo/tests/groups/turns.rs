//! A waiter that an owner's loop starves claims the next turn, with a mark. Other waiters write none.

use std::{
    assert_matches,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use tasklock_core::{
    LockError, Locker,
    backend::{AcquireReply, AsyncLock as _, Intent, Mode},
};
use tasklock_dynamo::DynamoLock;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    clocks::Clocks,
    table::{Fault, KEY, Table, request, seconds},
};

/// Longer than any pause between two polls.
const POLL: Duration = Duration::from_millis(1_500);

fn locker(table: &Table, name: &str) -> Locker {
    Locker::builder(table.process(Clocks::RIGHT)).prefix("").owner_name(name).build().unwrap()
}

/// Tasks that lock the key again and again, until this value is dropped.
struct Loop {
    turns: Arc<AtomicU32>,
    _tasks: JoinSet<()>,
}

impl Loop {
    fn start(lock: &Locker, tasks: usize, hold: Duration) -> Self {
        let turns = Arc::new(AtomicU32::new(0));
        let task = |_| {
            let lock = lock.clone();
            let turns = turns.clone();
            async move {
                loop {
                    lock.synchronized(KEY, async { sleep(hold).await }).await.unwrap();
                    turns.fetch_add(1, Relaxed);
                }
            }
        };
        let tasks = (0..tasks).map(task).collect();
        Loop { turns, _tasks: tasks }
    }

    /// One task that holds the lock for 1 s at a time, and already has it.
    async fn of_one(table: &Table) -> Self {
        let running = Loop::start(&locker(table, "looper"), 1, seconds(1));
        sleep(Duration::from_millis(333)).await;
        running
    }
}

/// Polls twice a second until the item has a mark, and then dies.
async fn mark_and_die(table: &Table, client: DynamoLock) {
    let mut waiter = request(Mode::Exclusive, seconds(30));
    waiter.intent = Intent::Poll { attempt: 1 };
    while table.network().marks == 0 {
        sleep(Duration::from_millis(500)).await;
        assert_matches!(client.try_acquire(&waiter).await.unwrap(), AcquireReply::Busy(_));
    }
}

/// Returns the longest time without a new turn, within the next 20 s.
async fn longest_gap(running: &Loop) -> Duration {
    let mut last = (running.turns.load(Relaxed), Instant::now());
    let mut longest = Duration::ZERO;
    for _ in 0..200 {
        sleep(Duration::from_millis(100)).await;
        longest = longest.max(last.1.elapsed());
        if running.turns.load(Relaxed) != last.0 {
            last = (running.turns.load(Relaxed), Instant::now());
        }
    }
    longest
}

#[tokio::test(start_paused = true)]
async fn a_waiter_gets_the_lock_beside_a_loop_even_if_its_marks_get_no_reply() {
    for fault in [None, Some(Fault::LoseReply)] {
        let table = Table::new();
        table.network().fault_of_marks = fault;
        let _running = Loop::of_one(&table).await;
        locker(&table, "waiter").key(KEY).wait(seconds(12)).acquire().await.unwrap().release().await.unwrap();
        assert!(table.item().get("ww").is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_whose_marks_never_arrive_ends_with_a_timeout() {
    let table = Table::new();
    table.network().fault_of_marks = Some(Fault::Delay);
    let _running = Loop::of_one(&table).await;
    let waited = locker(&table, "waiter").key(KEY).wait(seconds(20)).acquire().await;
    assert!(matches!(waited, Err(LockError::Timeout { .. })) && table.network().marks > 0, "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn tries_and_short_waits_write_no_mark_however_often_they_are_repeated() {
    let table = Table::new();
    let _running = Loop::of_one(&table).await;
    let lock = locker(&table, "waiter");
    for wait in [0, 4_900, 4_900, 0, 4_900] {
        drop(lock.key(KEY).wait(Duration::from_millis(wait)).acquire().await);
    }
    assert_eq!(table.network().marks, 0);
}

#[tokio::test(start_paused = true)]
async fn marks_need_two_new_grants_and_end_a_minute_after_the_last() {
    for new_grants in [0, 1, 2] {
        let table = Table::new();
        let holder = locker(&table, "holder");
        let mut guard = holder.acquire(KEY).await.unwrap();
        let lock = locker(&table, "standby");
        let _standby = JoinSet::from_iter([async move { lock.acquire(KEY).await.map(drop) }]);
        for _ in 0..new_grants {
            sleep(POLL).await;
            guard.release().await.unwrap();
            guard = holder.acquire(KEY).await.unwrap();
        }
        sleep(seconds(61)).await;
        let marks = table.network().marks;
        assert_eq!(marks > 0, new_grants == 2);
        sleep(seconds(20)).await;
        assert_eq!(table.network().marks, marks);
    }
}

#[tokio::test(start_paused = true)]
async fn the_renewals_of_a_ticket_earn_no_mark() {
    let table = Table::new();
    let holder = locker(&table, "holder");
    let ticket = tasklock_core::Ticket::new(seconds(60)).unwrap();
    holder.acquire(KEY).await.unwrap().park(&ticket, "").await.unwrap();
    let lock = locker(&table, "waiter");
    let _waiter = JoinSet::from_iter([async move { lock.acquire(KEY).await.map(drop) }]);
    for _ in 0..10 {
        sleep(seconds(2)).await;
        holder.ticket(KEY, &ticket).renew().await.unwrap();
    }
    assert_eq!(table.network().marks, 0);
}

#[tokio::test(start_paused = true)]
async fn a_mark_keeps_only_waiting_writers_from_a_free_lock() {
    let table = Table::new();
    let running = Loop::of_one(&table).await;
    mark_and_die(&table, table.process(Clocks::RIGHT)).await;
    drop(running);
    sleep(Duration::from_millis(10)).await;
    let lock = locker(&table, "other");
    assert!(lock.key(KEY).wait(seconds(1)).acquire().await.unwrap_err().is_contended());
    assert!(lock.acquire_if_free(KEY).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_mark_behind_a_reader_blocks_no_writer() {
    let table = Table::new();
    let reader = locker(&table, "reader").rw(KEY).read().await.unwrap();
    mark_and_die(&table, table.process(Clocks::RIGHT)).await;
    reader.release().await.unwrap();
    let _writer = locker(&table, "writer").key(KEY).wait(Duration::from_millis(200)).acquire().await.unwrap();
}

/// A gap includes the hold of 1 s that ends it.
#[tokio::test(start_paused = true)]
async fn a_dead_waiter_delays_a_loop_by_the_time_of_its_mark() {
    for (clock, mark) in [(0, 4), (3, 7), (3_600, 0), (-3_600, 0)] {
        let table = Table::new();
        let running = Loop::of_one(&table).await;
        mark_and_die(&table, table.process(Clocks { client: clock, ..Clocks::RIGHT })).await;
        let gap = longest_gap(&running).await;
        assert!((seconds(mark)..=seconds(mark + 1) + POLL).contains(&gap), "{gap:?} with a clock of {clock} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_waiter_removes_its_mark() {
    let table = Table::new();
    let _running = Loop::start(&locker(&table, "looper"), 1, seconds(4));
    sleep(Duration::from_millis(333)).await;
    let lock = locker(&table, "waiter");
    timeout(seconds(11), lock.acquire(KEY)).await.unwrap_err();
    sleep(Duration::from_millis(10)).await;
    assert!(table.network().marks > 0 && table.item().get("ww").is_none());
}

#[cfg(feature = "stress")]
mod long {
    use super::*;

    /// Returns the turns of each locker.
    async fn turns(lockers: usize, tasks: usize, hold: Duration, time: Duration) -> Vec<u32> {
        let table = Table::new();
        let start = |number: usize| Loop::start(&locker(&table, &number.to_string()), tasks, hold);
        let loops: Vec<_> = (0..lockers).map(start).collect();
        sleep(time).await;
        let turns: Vec<_> = loops.iter().map(|running| running.turns.load(Relaxed)).collect();
        println!("turns: {turns:?}, {} in all; {} marks", turns.iter().sum::<u32>(), table.network().marks);
        turns
    }

    /// The shares are random, and usually above a tenth. Without marks, one loop gets all turns.
    #[tokio::test(start_paused = true)]
    async fn four_loops_each_get_turns() {
        let turns = turns(4, 1, seconds(1), seconds(600)).await;
        assert!(turns.iter().all(|own| own * 30 >= turns.iter().sum()), "{turns:?}");
    }

    /// Without marks, these lockers get 1,183 turns.
    #[tokio::test(start_paused = true)]
    async fn ordinary_contention_keeps_its_turns() {
        let turns = turns(12, 4, Duration::from_millis(100), seconds(120)).await;
        assert!(turns.iter().sum::<u32>() >= 1_183 * 95 / 100, "{turns:?}");
    }
}
