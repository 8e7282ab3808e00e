//! Deadlocks among many held keys, many waits of one body, and many waiters that are in no cycle.

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use futures_util::future::try_join_all;
use tasklock::{Locker, locks::Guards};
use tasklock_tests::logged;
use tokio::time::{Instant, sleep};

use super::{Counted, S, Task, fails, nest, only_failure};

pub(super) fn keys(name: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{name}{number:05}")).collect()
}

/// Runs a body under all of `held`. A second later, the body waits for all of `wanted` concurrently.
pub(super) fn body(lock: &Locker, held: &[String], wanted: &[String]) -> Task {
    let held = lock.all(held);
    let waits: Vec<_> = wanted.iter().map(|key| lock.key(key).synchronized(async {})).collect();
    let body = async {
        sleep(S(1)).await;
        try_join_all(waits).await.map(drop)
    };
    tokio::spawn(async move { held.synchronized(body).await? })
}

/// A process that holds these keys, and waits for nothing.
async fn third_process(store: &Counted, keys: &[String]) -> Guards {
    store.process("third", fails).0.all(keys).acquire().await.unwrap()
}

/// Each process of a ring holds `count` keys, and wants the last key of the next process.
async fn ring_with_many_keys(processes: usize, count: usize) {
    let store = Counted::default();
    let held: Vec<_> = (0..processes).map(|process| keys(&format!("p{process}-"), count)).collect();
    let start = Instant::now();
    let member = |process: usize| {
        let wanted = &held[(process + 1) % processes][count - 1..];
        body(&store.process("web", fails).0, &held[process], wanted)
    };
    only_failure((0..processes).map(member)).await;
    assert!(start.elapsed() <= S(11), "{processes} processes, {count} keys: {:?}", start.elapsed());
    let writes = store.writes.load(SeqCst);
    assert!(count <= 64 || writes <= 40 * processes, "{processes} processes, {count} keys: {writes} writes");
}

/// One plain cycle. Each of its processes has `count` more bodies, which wait for `wanted` keys of a third process.
async fn cycle_among_innocent_waiters(count: usize, wanted: usize) {
    let store = Counted { latency: Duration::from_millis(5), ..Counted::default() };
    let busy = keys("busy", wanted);
    let _third = third_process(&store, &busy).await;
    let [(one, seen), (two, seen_by_two)] = ["one", "two"].map(|name| store.process(name, fails));
    let mut innocent = Vec::new();
    for (lock, name) in [(&one, "one"), (&two, "two")] {
        let pairs = keys(name, count).into_iter().zip(busy.iter().cycle());
        innocent.extend(pairs.map(|(held, wanted)| nest(lock, &held, wanted)));
    }
    let start = Instant::now();
    only_failure([nest(&one, "a", "b"), nest(&two, "b", "a")]).await;
    assert!(start.elapsed() <= S(20), "{:?}", start.elapsed());
    assert!(!innocent.iter().any(Task::is_finished));
    assert!(seen.count("Deadlock {") <= 1 && seen_by_two.count("Deadlock {") <= 1);
    assert!(!store.has_edge("one00000").await, "no body waits for this key");
}

/// Two bodies wait for `count` keys of a third process, and for each other.
async fn cycle_among_many_waits(count: usize, third_waits: bool) {
    let store = Counted::default();
    let busy = keys("busy", count);
    let _last = third_process(&store, &keys("last", 1)).await;
    let _third = match third_waits {
        true => Ok(body(&store.process("third", fails).0, &busy, &keys("last", 1))),
        false => Err(third_process(&store, &busy).await),
    };
    let start = Instant::now();
    let [one, two] = [("a", "b"), ("b", "a")].map(|(held, wanted)| {
        let (lock, seen) = store.process(held, |builder| builder);
        (body(&lock, &keys(held, 1), &[busy.clone(), keys(wanted, 1)].concat()), seen)
    });
    for pause in [S(12), S(5)] {
        sleep(pause).await;
        assert_eq!([one.1.count("Deadlock {"), two.1.count("Deadlock {")], [1, 1], "after {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_cycle_through_the_last_of_many_keys_is_found() {
    for (processes, count) in [(2, 64), (2, 65), (5, 100), (2, 2_000)] {
        ring_with_many_keys(processes, count).await;
    }
}

#[tokio::test(start_paused = true)]
async fn innocent_waiters_do_not_delay_the_search() {
    cycle_among_innocent_waiters(500, 1).await;
    cycle_among_innocent_waiters(200, 200).await;
}

#[tokio::test(start_paused = true)]
async fn a_cycle_through_one_of_many_waits_is_found() {
    cycle_among_many_waits(130, false).await;
    // Now each wait leads to a body that waits, so the edges need several values.
    cycle_among_many_waits(130, true).await;
}

#[tokio::test(start_paused = true)]
async fn many_cycles_between_two_bodies_are_one_report() {
    for processes in [1, 2] {
        let store = Counted::default();
        let (one, seen) = store.process("one", |builder| builder);
        let two = if processes == 1 { one.clone() } else { store.process("two", |builder| builder).0 };
        let _tasks = [body(&one, &keys("a", 1), &keys("b", 100)), body(&two, &keys("b", 100), &keys("a", 1))];
        sleep(S(30)).await;
        assert_eq!(seen.count("Deadlock {"), 1, "{processes} processes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_ring_is_found() {
    for processes in [1, 2] {
        let store = Counted::default();
        let lockers: Vec<_> = (0..processes).map(|_| store.process("web", fails).0).collect();
        let keys = keys("k", 200);
        only_failure((0..200).map(|n| nest(&lockers[n % processes], &keys[n], &keys[(n + 1) % 200]))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_process_finds_a_cycle_whose_first_wait_is_much_older() {
    for later in [100, 104, 108, 112] {
        let store = Counted::default();
        let [one, two] = ["one", "two"].map(|name| store.process(name, fails).0);
        let first = body(&one, &keys("a", 100), &["b00099".to_owned()]);
        let held = two.all(keys("b", 100));
        let second = tokio::spawn(async move {
            let body = async {
                sleep(S(later)).await;
                two.synchronized("a00099", async {}).await
            };
            held.synchronized(body).await?
        });
        sleep(S(later)).await;
        let start = Instant::now();
        only_failure([first, second]).await;
        assert!(start.elapsed() <= S(30), "{later} s later: {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn the_cost_does_not_grow_with_held_keys_or_with_waiters_for_one_key() {
    for (bodies, held) in [(1, 1_000), (1_000, 1)] {
        let (log, _gathering) = logged();
        let store = Counted::default();
        let busy = keys("busy", 1);
        let _third = third_process(&store, &busy).await;
        let (lock, _) = store.process("web", |builder| builder.warn_after(S(3600)));
        let mut tasks = Vec::new();
        for held in keys("held", bodies * held).chunks(held) {
            tasks.push(body(&lock, held, &busy));
            sleep(Duration::from_millis(10)).await;
        }
        sleep(S(60)).await;
        let calls = store.calls.load(SeqCst);
        let writes = store.writes.load(SeqCst);
        sleep(S(30)).await;
        // Each of two searches reads the wanted key and the 32 parts of the board, and writes one part.
        assert_eq!(store.calls.load(SeqCst) - calls, 2 * 34, "{bodies} bodies");
        assert_eq!(store.writes.load(SeqCst) - writes, 2, "{bodies} bodies");
        assert_eq!(log.count("deadlock"), 0, "{:?}", log.lines());
        tasks.iter().for_each(Task::abort);
    }
}

#[cfg(feature = "stress")]
mod long {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cycle_through_the_last_of_twenty_thousand_keys_is_found() {
        ring_with_many_keys(2, 20_000).await;
    }

    #[tokio::test(start_paused = true)]
    async fn five_thousand_innocent_waiters_do_not_delay_the_search() {
        cycle_among_innocent_waiters(5_000, 1).await;
        cycle_among_innocent_waiters(5_000, 5_000).await;
    }

    #[tokio::test(start_paused = true)]
    async fn waiters_for_different_keys_cost_one_read_each() {
        let store = Counted::default();
        let busy = keys("busy", 5_000);
        let _third = third_process(&store, &busy).await;
        let (lock, _) = store.process("web", fails);
        let _tasks: Vec<_> = busy.iter().map(|wanted| nest(&lock, &format!("for {wanted}"), wanted)).collect();
        sleep(S(60)).await;
        let calls = store.calls.load(SeqCst);
        let writes = store.writes.load(SeqCst);
        sleep(S(15)).await;
        // Three searches share the waits, and each of them reads and writes the 32 parts of the board.
        assert_eq!(store.writes.load(SeqCst) - writes, 96);
        assert_eq!(store.calls.load(SeqCst) - calls, 5_096 + 96);
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_says_that_a_search_has_left_edges_out() {
        let (log, _gathering) = logged();
        let (lock, _) = Counted::default().process("web", fails);
        let busy = keys("busy", 320);
        let held = keys("held", 320);
        let _busy = lock.all(&busy).acquire().await.unwrap();
        // Each pair of a held and a busy key is an edge, and the one wait of the third body leads to all of them.
        let _tasks = [body(&lock, &held, &busy), body(&lock, &["a".to_owned()], &held), nest(&lock, "b", "a")];
        sleep(S(5)).await;
        assert_eq!(log.count("the search for deadlocks is incomplete: it follows at most 100000 pairs"), 1);
        assert_eq!(log.count("deadlock: "), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_cycle_through_one_of_a_thousand_waits_is_found() {
        cycle_among_many_waits(1_000, false).await;
        cycle_among_many_waits(1_000, true).await;
    }
}
