//! Bodies that wait for each other. Each locker on a common store stands for a process.

mod limits;
mod random;
mod sizes;

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use tasklock::{
    LockError, Locker, LockerBuilder, MemoryLock, OnDeadlock, Renew, Ttl,
    backend::{AsyncLock, BoxFuture, Claim, Extensions, RenewReply, StepResult, ValueChange, ValueStore},
    connect,
    keys::Key,
    locks::KeyLock,
    testing::{Fault, Faulty, Op},
};
use tasklock_tests::{Seen, logged};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

const S: fn(u64) -> Duration = Duration::from_secs;

/// A store that counts the calls for values.
#[derive(Clone, Debug, Default)]
struct Counted {
    store: MemoryLock,
    calls: Arc<AtomicUsize>,
    /// The calls that change a value.
    writes: Arc<AtomicUsize>,
    /// The duration of each call for a value.
    latency: Duration,
    keeps_objects: bool,
}

impl Counted {
    fn process(&self, name: &str, set: impl FnOnce(LockerBuilder) -> LockerBuilder) -> (Locker, Seen) {
        let seen = Seen::default();
        (set(Locker::builder(self.clone()).owner_name(name).add_observer(seen.clone())).build().unwrap(), seen)
    }

    fn values(&self) -> &dyn ValueStore {
        self.calls.fetch_add(1, SeqCst);
        &self.store
    }

    async fn delayed<T>(&self, call: impl Future<Output = T>) -> T {
        if !self.latency.is_zero() {
            sleep(self.latency).await;
        }
        call.await
    }

    async fn edges(&self, held: &str) -> Option<String> {
        self.store.value(&edges_key(held)).await.unwrap()
    }

    async fn has_edge(&self, held: &str) -> bool {
        self.edges(held).await.is_some()
    }
}

fn edges_key(held: &str) -> Key {
    tasklock::__private::stored_key(&format!("tasklock:{held}\nwaits"))
}

impl AsyncLock for Counted {
    tasklock_tests::forward!(store: capabilities, try_acquire, wait, renew, release, inspect, ping);

    fn extensions(&self) -> Extensions<'_> {
        Extensions::default().with_values(self)
    }
}

impl ValueStore for Counted {
    fn value<'a>(&'a self, key: &'a Key) -> BoxFuture<'a, StepResult<Option<String>>> {
        Box::pin(self.delayed(async { self.values().value(key).await }))
    }

    fn change<'a>(&'a self, key: &'a Key, change: &'a ValueChange) -> BoxFuture<'a, StepResult<bool>> {
        self.writes.fetch_add(1, SeqCst);
        Box::pin(self.delayed(async { self.values().change(key, change).await }))
    }

    fn update<'a>(&'a self, claim: &'a Claim, value: &'a str, keep: Ttl) -> BoxFuture<'a, StepResult<RenewReply>> {
        self.values().update(claim, value, keep)
    }

    fn frees_space(&self) -> bool {
        !self.keeps_objects
    }
}

type Task = JoinHandle<Result<(), LockError>>;

fn only_logs(builder: LockerBuilder) -> LockerBuilder {
    builder.on_deadlock(OnDeadlock::Log)
}

fn fails(builder: LockerBuilder) -> LockerBuilder {
    builder.on_deadlock(OnDeadlock::Fail)
}

/// Runs `inner` under `outer`, a second after the start of the body.
fn inside(outer: KeyLock, inner: impl Future<Output = Result<(), LockError>> + Send + 'static) -> Task {
    let body = async {
        sleep(S(1)).await;
        inner.await
    };
    tokio::spawn(async move { outer.synchronized(body).await? })
}

fn nest(lock: &Locker, holds: &str, wants: &str) -> Task {
    inside(lock.key(holds), lock.key(wants).synchronized(async {}))
}

/// Waits for the tasks, and returns the message of the only one that has failed.
async fn only_failure(tasks: impl IntoIterator<Item = Task>) -> String {
    let outcomes = timeout(S(40), futures_util::future::join_all(tasks)).await.expect("the end of the deadlock");
    let errors: Vec<_> = outcomes.into_iter().filter_map(|outcome| outcome.unwrap().err()).collect();
    let [error @ LockError::Deadlock { key, cycle, .. }] = &errors[..] else { panic!("{errors:?}") };
    assert!(cycle[0].wants == *key && error.is_retryable() && !error.is_contended());
    assert!(cycle.iter().zip(cycle.iter().cycle().skip(1)).all(|(body, next)| body.wants == next.holds), "{error}");
    error.to_string()
}

#[tokio::test(start_paused = true)]
async fn one_process_reports_once_without_the_store() {
    let (store, (log, _gathering)) = (Counted::default(), logged());
    let (lock, seen) = store.process("web", only_logs);
    let tasks = [nest(&lock, "a", "b"), nest(&lock, "b", "a")];
    sleep(Duration::from_millis(2_900)).await;
    assert_eq!(seen.count("Deadlock {"), 0);
    for pause in [Duration::from_millis(200), S(3600)] {
        sleep(pause).await;
        assert_eq!((seen.count("Deadlock {"), log.count("ERROR"), store.calls.load(SeqCst)), (1, 1, 0));
    }
    for part in [r#"web holds "a" and waits for "b""#, r#"web holds "b" and waits for "a""#] {
        assert_eq!(log.count(part), 1, "{:?}", log.lines());
    }
    assert!(!tasks.iter().any(Task::is_finished));
}

#[tokio::test(start_paused = true)]
async fn both_processes_name_the_cycle_and_leave_no_value() {
    // The second wait begins with the first one, or much later.
    for (later, within) in [(0, 5), (1, 6), (4, 8), (9, 10), (600, 19)] {
        let (store, (log, _gathering)) = (Counted::default(), logged());
        let [(one, _), (two, _)] = ["one", "two"].map(|name| store.process(name, only_logs));
        let (first, wants_a) = (nest(&one, "a", "b"), two.key("a"));
        let second = inside(two.key("b"), async move {
            sleep(S(later)).await;
            wants_a.synchronized(async {}).await
        });
        sleep(S(1 + later + within)).await;
        let (ab, ba) = (r#"one holds "a" and waits for "b""#, r#"two holds "b" and waits for "a""#);
        let counts = || [format!("{ab}; {ba}."), format!("{ba}; {ab}.")].map(|line| log.count(&line));
        assert_eq!(counts(), [1, 1], "{later} s later: {:?}", log.lines());
        sleep(S(600)).await;
        assert_eq!(counts(), [1, 1]);
        assert!(store.has_edge("a").await && store.has_edge("b").await);
        first.abort();
        second.await.unwrap().unwrap();
        sleep(Duration::from_millis(1)).await;
        assert!(!store.has_edge("a").await && !store.has_edge("b").await);
    }
}

#[tokio::test(start_paused = true)]
async fn exactly_one_wait_of_a_ring_fails() {
    for (bodies, processes) in [(2, 1), (2, 2), (5, 1), (5, 2), (5, 5), (40, 3)] {
        let store = Counted::default();
        let lockers: Vec<_> = (0..processes).map(|_| store.process("web", fails).0).collect();
        let body = |n: usize| nest(&lockers[n % processes], &format!("k{n}"), &format!("k{}", (n + 1) % bodies));
        let mut tasks: Vec<_> = (0..bodies).map(body).collect();
        // This body waits for the ring, but is no part of it.
        tasks.push(nest(&lockers[0], "beside", "k0"));
        let message = only_failure(tasks).await;
        assert!(message.starts_with("deadlock: web holds") && !message.contains("beside"), "{message}");
        assert_eq!(message.contains("; and 24 more."), bodies == 40, "{message}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_process_with_the_option_fails() {
    let (fails, logs) = (connect("memory:mixed?on_deadlock=fail"), connect("memory:mixed?on_deadlock=log"));
    let (fails, logs) = (fails.await.unwrap(), logs.await.unwrap());
    for (one, two, holds) in [(&fails, &logs, "a"), (&logs, &fails, "b")] {
        let message = only_failure([nest(one, "a", "b"), nest(two, "b", "a")]).await;
        assert!(message.split(';').next().unwrap().contains(&format!("holds {holds:?}")), "{message}");
    }
    let error = connect("memory:?on_deadlock=panic").await.unwrap_err().to_string();
    assert!(error.contains("`on_deadlock`: write `log` or `fail`"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn every_way_to_nest_is_found() {
    type Inner = fn(Locker) -> BoxFuture<'static, Result<(), LockError>>;
    let ways: [Inner; 7] = [
        |lock| Box::pin(async move { lock.acquire("b").await.map(drop) }),
        |lock| Box::pin(async move { lock.rw("b").read().await.map(drop) }),
        |lock| Box::pin(async move { lock.reentrant("b", "me").acquire().await.map(drop) }),
        |lock| Box::pin(async move { lock.all(["0", "b", "c"]).acquire().await.map(drop) }),
        |lock| Box::pin(async move { lock.synchronized("middle", lock.key("b").synchronized(async {})).await? }),
        |lock| {
            Box::pin(async move { lock.synchronized_detached("middle", lock.key("b").synchronized(async {})).await? })
        },
        // The body also waits for a lock that never becomes free.
        |lock| {
            Box::pin(async move {
                let _busy = lock.acquire("busy").await?;
                tokio::select! { guard = lock.acquire("busy") => guard, guard = lock.acquire("b") => guard }.map(drop)
            })
        },
    ];
    for (way, processes) in ways.into_iter().flat_map(|way| [(way, 1), (way, 2)]) {
        let store = Counted::default();
        let one = store.process("one", fails).0;
        let two = if processes == 1 { one.clone() } else { store.process("two", fails).0 };
        let (holds_two, wants_a) = (two.all(["b", "z"]), two.key("a"));
        let second = tokio::spawn(async move {
            let body = async {
                sleep(S(1)).await;
                wants_a.synchronized(async {}).await
            };
            holds_two.synchronized(body).await?
        });
        only_failure([inside(one.key("a"), way(one.clone())), second]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_limit_of_a_caller_does_not_end_the_wait_of_a_detached_body() {
    let (lock, seen) = Counted::default().process("web", |builder| builder);
    let b = lock.key("b");
    let detached = lock.key("a").synchronized_detached(async move {
        sleep(S(1)).await;
        b.synchronized(async {}).await
    });
    let _tasks = (tokio::spawn(lock.key("outer").max_hold(S(2)).synchronized(detached)), nest(&lock, "b", "a"));
    sleep(S(10)).await;
    assert_eq!(seen.count("Deadlock {"), 1);
}

#[tokio::test]
async fn a_limit_does_not_end_the_wait_of_blocking_code() {
    let (lock, seen) = Counted::default().process("web", fails);
    let (other, blocking) = (nest(&lock, "b", "a"), lock.blocking());
    let blocked = tokio::task::spawn_blocking(move || {
        let wait = || blocking.synchronized("b", || ());
        let holding = || blocking.synchronized("a", || (std::thread::sleep(S(1)), wait()).1);
        blocking.key("outer").max_hold(S(3600)).synchronized(holding)
    });
    _ = tasklock_tests::soon("the deadlock ends", async { tokio::join!(other, blocked) }).await;
    assert_eq!(seen.count("Deadlock {"), 1);
}

#[tokio::test(start_paused = true)]
async fn parallel_waits_for_one_lock_are_one_deadlock() {
    let (lock, seen) = Counted::default().process("web", |builder| builder);
    let _tasks = [("a", "b"), ("b", "a")].map(|(holds, wants)| {
        let waits = [(); 5].map(|()| lock.key(wants).synchronized(async {}));
        inside(lock.key(holds), async { futures_util::future::try_join_all(waits).await.map(drop) })
    });
    sleep(S(100)).await;
    assert_eq!(seen.count("Deadlock {"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_cycle_through_two_stores_is_found_in_one_process() {
    let [one, two] = [(); 2].map(|()| Counted::default().process("web", fails).0);
    let first = inside(one.key("a"), two.key("b").synchronized(async {}));
    only_failure([first, inside(two.key("b"), one.key("a").synchronized(async {}))]).await;
}

#[tokio::test(start_paused = true)]
async fn a_cycle_that_ends_without_a_failure_is_not_reported() {
    const LONG: Duration = Duration::from_secs(200);
    type Case = fn(&Locker) -> Task;
    let cases: [Case; 8] = [
        // The wait moves to another task, or is no longer polled.
        |lock| {
            let mut b = Box::pin(lock.key("b").synchronized(async {}));
            inside(lock.key("a"), async move {
                timeout(S(1), &mut b).await.unwrap_err();
                tokio::spawn(b);
                sleep(LONG).await;
                Ok(())
            })
        },
        |lock| {
            let mut b = Box::pin(lock.key("b").synchronized(async {}));
            inside(lock.key("a"), async move {
                timeout(S(1), &mut b).await.unwrap_err();
                sleep(LONG).await;
                Ok(())
            })
        },
        // A lease without renewal is meant to expire.
        |lock| inside(lock.key("a").ttl(LONG).renew(Renew::Off), lock.key("b").synchronized(async {})),
        // The end of another lease cancels the wait.
        |lock| {
            let (middle, b) = (lock.key("middle").ttl(LONG).renew(Renew::Off), lock.key("b"));
            inside(lock.key("a"), async move { middle.synchronized(b.synchronized(async {})).await? })
        },
        |lock| {
            let both = lock.all(["0", "b"]).ttl(LONG).renew(Renew::Off);
            inside(lock.key("a"), async move { both.synchronized(async {}).await })
        },
        |lock| {
            let (busy, either) = (lock.key("busy"), lock.any(["b", "busy"]));
            tokio::spawn(busy.synchronized(sleep(LONG)));
            inside(lock.key("a"), async move { either.synchronized(async {}).await })
        },
        // The body does not wait for a task that it has spawned, or for a detached body that it has dropped.
        |lock| {
            let b = lock.key("b");
            inside(lock.key("a"), async move {
                tokio::spawn(b.synchronized(async {}));
                sleep(LONG).await;
                Ok(())
            })
        },
        |lock| {
            let detached = lock.key("middle").synchronized_detached(lock.key("b").synchronized(async {}));
            inside(lock.key("a"), async {
                timeout(S(1), detached).await.unwrap_err();
                sleep(LONG).await;
                Ok(())
            })
        },
    ];
    for (number, case) in cases.into_iter().enumerate() {
        for processes in [1, 2] {
            let store = Counted::default();
            let (one, seen) = store.process("one", fails);
            let (two, seen_by_two) =
                if processes == 1 { (one.clone(), seen.clone()) } else { store.process("two", fails) };
            let tasks = [case(&one), nest(&two, "b", "a")];
            sleep(LONG / 2).await;
            assert!(!tasks.iter().any(Task::is_finished), "case {number}");
            assert_eq!(seen.count("Deadlock") + seen_by_two.count("Deadlock"), 0, "case {number}");
            tasks.iter().for_each(Task::abort);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_long_nested_wait_costs_requests() {
    let store = Counted::default();
    let [(lock, _), (other, _)] = ["one", "two"].map(|name| store.process(name, |builder| builder));
    let (brief, _long) = (other.acquire("brief").await.unwrap(), other.acquire("long").await.unwrap());
    let (waits_briefly, _local) = (nest(&lock, "a", "brief"), lock.acquire("local").await.unwrap());
    let _tasks = [tokio::spawn(lock.key("long").synchronized(async {})), nest(&lock, "b", "local")];
    sleep(Duration::from_millis(2_900)).await;
    drop(brief);
    waits_briefly.await.unwrap().unwrap();
    sleep(S(600)).await;
    assert_eq!(store.calls.load(SeqCst), 0);

    let _waits = nest(&lock, "a", "long");
    sleep(S(600)).await;
    assert_eq!(store.calls.load(SeqCst), 2 * 45, "one write and one read, at last every 15 s");
    assert_eq!(lock.value("a").get().await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn without_values_or_rights_only_one_process_is_searched() {
    let (log, _gathering) = logged();
    for keeps_objects in [true, false] {
        let (store, seen) = (Counted { keeps_objects, ..Counted::default() }, Seen::default());
        let [one, two] = [(); 2].map(|()| {
            let (backend, faults) = Faulty::new(store.clone());
            if !keeps_objects {
                faults.next(Op::Change, Fault::Fatal);
            }
            fails(Locker::builder(backend)).add_observer(seen.clone()).build().unwrap()
        });
        let tasks = [nest(&one, "a", "b"), nest(&two, "b", "a")];
        sleep(S(20)).await;
        assert!(!tasks.iter().any(Task::is_finished));
        assert_eq!((store.calls.load(SeqCst), seen.count("StoreFailed"), log.count("WARN")), (0, 0, 0));
        only_failure([nest(&one, "c", "d"), nest(&one, "d", "c")]).await;
        tasks.iter().for_each(Task::abort);
    }
}

#[tokio::test(start_paused = true)]
async fn searches_that_keep_failing_cause_one_warning() {
    let (log, _gathering) = logged();
    let store = MemoryLock::new();
    let (backend, faults) = Faulty::new(store.clone());
    faults.always(Op::Value, Fault::Refuse);
    let _busy = Locker::new(store).unwrap().acquire("busy").await.unwrap();
    let lock = Locker::new(backend).unwrap();
    let _waits = nest(&lock, "a", "busy");
    sleep(S(300)).await;
    assert_eq!(log.count("the search for deadlocks is incomplete: "), 1, "{:?}", log.lines());
}

#[tokio::test(start_paused = true)]
async fn a_search_that_hangs_at_the_store_does_not_delay_a_cycle_within_the_process() {
    let store = MemoryLock::new();
    let (backend, faults) = Faulty::new(store.clone());
    faults.always(Op::Change, Fault::Hang);
    let _busy = Locker::new(store).unwrap().acquire("busy").await.unwrap();
    let lock = fails(Locker::builder(backend)).build().unwrap();
    let _waits = nest(&lock, "x", "busy");
    sleep(S(1)).await;
    let start = Instant::now();
    only_failure([nest(&lock, "a", "b"), nest(&lock, "b", "a")]).await;
    assert_eq!(start.elapsed().as_secs(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_late_write_of_an_ended_wait_proves_nothing() {
    for late in (1..24).map(|quarters| Duration::from_millis(250 * quarters)) {
        let (store, seen) = (MemoryLock::new(), Seen::default());
        let (backend, faults) = Faulty::new(store.clone());
        let (one, two) =
            (Locker::new(backend).unwrap(), Locker::builder(store).add_observer(seen.clone()).build().unwrap());
        // The first write arrives, the second one is late, and the deletion is lost.
        faults.skip(Op::Change, 1);
        faults.next(Op::Change, Fault::Straggle(late));
        faults.always(Op::Change, Fault::Refuse);
        let (b, a) = (one.key("b"), two.key("a"));
        let gives_up = inside(one.key("a"), async move {
            timeout(Duration::from_millis(3_100), b.synchronized(async {})).await.unwrap_err();
            pending().await
        });
        let begins_later = inside(two.key("b"), async move {
            sleep(Duration::from_millis(3_200)).await;
            a.synchronized(async {}).await
        });
        sleep(S(60)).await;
        assert_eq!(seen.count("Deadlock"), 0, "{late:?}");
        [gives_up, begins_later].iter().for_each(Task::abort);
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_ends_during_a_search_reports_nothing_more() {
    for end in 1..20 {
        let (store, seen) = (MemoryLock::new(), Seen::default());
        let (backend, faults) = Faulty::new(store.clone());
        let one = Locker::builder(backend).add_observer(seen.clone()).build().unwrap();
        let tasks = [nest(&one, "a", "b"), nest(&Locker::new(store).unwrap(), "b", "a")];
        sleep(S(20)).await;
        faults.always(Op::Value, Fault::DelayReply(S(2)));
        sleep(S(end)).await;
        // A search goes on without the lock `a`, and finds the value of its own wait at the store.
        tasks[0].abort();
        sleep(S(20)).await;
        assert_eq!(seen.count("Deadlock"), 1, "{end}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_keeps_waiting_reports_its_deadlock_with_the_next_holder() {
    for processes in [1, 2] {
        let store = Counted::default();
        let (here, seen) = store.process("web", only_logs);
        let there = if processes == 1 { here.clone() } else { store.process("cron", only_logs).0 };
        let first = nest(&there, "b", "a");
        let _next = nest(&there, "b", "a");
        let _stays = nest(&here, "a", "b");
        sleep(S(60)).await;
        assert_eq!(seen.count("Deadlock {"), 1);
        first.abort();
        sleep(S(60)).await;
        assert_eq!(seen.count("Deadlock {"), 2, "{processes} processes");
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_obeys_redact_keys() {
    let (log, _gathering) = logged();
    let (lock, seen) = Counted::default().process("web\n", |builder| fails(builder).redact_keys());
    let start = Instant::now();
    only_failure([nest(&lock, "patient:1", "patient:2"), nest(&lock, "patient:2", "patient:1")]).await;
    assert_eq!((log.count(r##"deadlock: web\n holds "#"##), log.count("patient")), (1, 0), "{:?}", log.lines());
    assert_eq!((seen.count("outcome: Deadlock"), start.elapsed().as_secs()), (1, 3));
}
