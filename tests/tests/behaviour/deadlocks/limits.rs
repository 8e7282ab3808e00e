//! Deadlocks that a limit of a wait, or a maximum hold, would end later.

use std::assert_matches;

use futures_util::future::join_all;
use tasklock::{LockError, Locker, LockerBuilder, OnLost, RetryPolicy};
use tasklock_tests::{Seen, logged};
use tokio::time::{Instant, sleep, timeout};

use super::{Counted, S, Task, fails, inside, nest, only_failure, only_logs};

/// Two lockers on one store, or one locker twice.
fn pair(processes: usize, set: fn(LockerBuilder) -> LockerBuilder) -> [(Locker, Seen); 2] {
    let store = Counted::default();
    let one = store.process("one", set);
    let two = if processes == 1 { one.clone() } else { store.process("two", set) };
    [one, two]
}

/// Returns the error of each task. All tasks must end long before their limits.
async fn errors(tasks: [Task; 2]) -> Vec<Option<LockError>> {
    let outcomes = timeout(S(20), join_all(tasks)).await.expect("the end of the deadlock");
    outcomes.into_iter().map(|outcome| outcome.unwrap().err()).collect()
}

/// Bodies that hold `a` and wait for `b` with a limit of 100 s, or with a limited number of attempts.
const LIMITED_WAITS: [fn(&Locker) -> Task; 4] = [
    |lock| inside(lock.key("a"), lock.key("b").wait(S(100)).synchronized(async {})),
    |lock| inside(lock.key("a").max_hold(S(150)), lock.key("b").wait(S(100)).synchronized(async {})),
    |lock| inside(lock.key("a"), lock.key("b").retry(RetryPolicy::default().max_attempts(500)).synchronized(async {})),
    |lock| {
        let both = lock.all(["0", "b"]).wait(S(100));
        inside(lock.key("a"), async move { both.synchronized(async {}).await })
    },
];

/// Bodies that hold `a` and wait for `b`, until a maximum hold of 100 s ends that.
const LIMITED_HOLDS: [fn(&Locker) -> Task; 6] = [
    |lock| inside(lock.key("a").max_hold(S(100)), lock.key("b").synchronized(async {})),
    |lock| inside(lock.key("a").max_hold(S(100)), lock.key("b").wait(S(150)).synchronized(async {})),
    |lock| inside(lock.key("a").max_hold(S(100)).on_lost(OnLost::Finish), lock.key("b").synchronized(async {})),
    |lock| {
        let middle = lock.key("middle").max_hold(S(100));
        let wait = lock.key("b").synchronized(async {});
        inside(lock.key("a"), async move { middle.synchronized(wait).await? })
    },
    |lock| {
        let outer = lock.key("outer").max_hold(S(100));
        let wait = lock.key("b").synchronized(async {});
        let a = lock.key("a");
        inside(outer, async move { a.synchronized(wait).await? })
    },
    |lock| {
        let both = lock.all(["0", "b"]).max_hold(S(100));
        inside(lock.key("a"), async move { both.synchronized(async {}).await })
    },
];

/// Bodies that hold `b` and wait for `a`, without a limit or with one of 200 s.
const LATER: [fn(&Locker) -> Task; 3] = [
    |lock| nest(lock, "b", "a"),
    |lock| inside(lock.key("b"), lock.key("a").wait(S(200)).synchronized(async {})),
    |lock| inside(lock.key("b").max_hold(S(200)), lock.key("a").synchronized(async {})),
];

#[tokio::test(start_paused = true)]
async fn a_maximum_hold_on_the_locker_hides_no_deadlock() {
    for processes in [1, 2] {
        let (log, _gathering) = logged();
        let [(one, _), (two, _)] = pair(processes, |builder| fails(builder).max_hold(S(30)));
        let start = Instant::now();
        only_failure([nest(&one, "a", "b"), nest(&two, "b", "a")]).await;
        assert!(start.elapsed() < S(10), "{:?}", start.elapsed());
        assert!(log.count("deadlock: ") >= 1 && log.count("lock lost") == 0, "{:?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn processes_that_only_log_keep_waiting_until_a_limit() {
    for (number, limited) in LIMITED_WAITS.into_iter().chain(LIMITED_HOLDS).enumerate() {
        for processes in [1, 2] {
            let [(one, seen), (two, seen_by_two)] = pair(processes, only_logs);
            let tasks = [limited(&one), nest(&two, "b", "a")];
            sleep(S(90)).await;
            assert_eq!([seen.count("Deadlock {"), seen_by_two.count("Deadlock {")], [1, 1], "case {number}");
            assert!(!tasks.iter().any(Task::is_finished), "case {number}");
            tasks.iter().for_each(Task::abort);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_with_the_first_limit_ends_with_a_timeout() {
    for (number, first) in LIMITED_WAITS.into_iter().enumerate() {
        for (later, processes) in LATER.into_iter().flat_map(|later| [(later, 1), (later, 2)]) {
            let [(one, seen), (two, _)] = pair(processes, fails);
            let errors = errors([first(&one), later(&two)]).await;
            let [Some(LockError::Timeout { key, waited, holder, .. }), None] = &errors[..] else {
                panic!("case {number}: {errors:?}");
            };
            assert!(key.name() == "b" && (S(2)..S(10)).contains(waited), "case {number}: {errors:?}");
            assert!(holder.is_some(), "case {number}: {errors:?}");
            assert_eq!(seen.count("Deadlock {"), 1, "case {number}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_holder_with_the_first_maximum_hold_gets_the_deadlock() {
    for (number, first) in LIMITED_HOLDS.into_iter().enumerate() {
        for (later, processes) in LATER.into_iter().flat_map(|later| [(later, 1), (later, 2)]) {
            let [(one, _), (two, _)] = pair(processes, fails);
            let errors = errors([first(&one), later(&two)]).await;
            assert_matches!(errors[..], [Some(LockError::Deadlock { .. }), None], "case {number}: {errors:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_longer_limit_comes_first_if_it_has_begun_earlier() {
    let [(one, _), (two, _)] = pair(2, fails);
    let early = inside(one.key("a"), one.key("b").wait(S(100)).synchronized(async {}));
    let wants_a = two.key("a").wait(S(80));
    let late = inside(two.key("b"), async move {
        sleep(S(40)).await;
        wants_a.synchronized(async {}).await
    });
    sleep(S(41)).await;
    let errors = errors([early, late]).await;
    assert_matches!(errors[..], [Some(LockError::Timeout { .. }), None]);
}

/// The other program relies on that limit, and does not expect an error.
#[tokio::test(start_paused = true)]
async fn no_wait_ends_early_if_the_first_limit_is_in_a_process_that_only_logs() {
    let store = Counted::default();
    let (logs, _) = store.process("logs", only_logs);
    let (failing, seen) = store.process("fails", fails);
    let tasks = [LIMITED_WAITS[0](&logs), nest(&failing, "b", "a")];
    sleep(S(95)).await;
    assert_eq!(seen.count("Deadlock {"), 1);
    assert!(!tasks.iter().any(Task::is_finished));
    let errors = errors(tasks).await;
    assert_matches!(errors[..], [Some(LockError::Timeout { .. }), None]);
}

/// tasklock cannot tell `select!` from `join!`. The manual says so, and advises `any`.
#[tokio::test(start_paused = true)]
async fn select_counts_as_a_deadlock_and_any_does_not() {
    for processes in [1, 2] {
        let [(one, _), (two, _)] = pair(processes, fails);
        tokio::spawn(two.key("spare").synchronized(sleep(S(15))));
        let lock = one.clone();
        let selects = inside(one.key("a"), async move {
            tokio::select! { guard = lock.acquire("b") => guard, guard = lock.acquire("spare") => guard }.map(drop)
        });
        only_failure([selects, nest(&two, "b", "a")]).await;

        let [(one, seen), (two, seen_by_two)] = pair(processes, fails);
        tokio::spawn(two.key("spare").synchronized(sleep(S(15))));
        let either = one.any(["b", "spare"]);
        let takes_any = inside(one.key("a"), async move { either.acquire().await.map(drop) });
        let errors = errors([takes_any, nest(&two, "b", "a")]).await;
        assert_matches!(errors[..], [None, None]);
        assert_eq!(seen.count("Deadlock") + seen_by_two.count("Deadlock"), 0);
    }
}
