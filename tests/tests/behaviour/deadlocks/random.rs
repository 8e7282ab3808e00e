//! Random programs, cancellations, faults and deaths. The bodies keep the true graph, and the reports must match it.
//!
//! In a large world, bodies also hold many keys and wait for many keys, and many other bodies wait outside any cycle.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::join_all;
use tasklock::{
    LockError, Locker, MemoryLock, Observed, Observer, OnDeadlock,
    backend::BoxFuture,
    inspect::Blocked,
    testing::{Fault, Faults, Faulty, Op, seeds},
};
use tasklock_tests::Random;
use tokio::{
    runtime::Builder,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use super::sizes::{body, keys};

const MS: fn(u64) -> Duration = Duration::from_millis;
/// More keys or waits than a locker writes without the board, and than fit into one value.
const MANY: usize = 90;
/// A cycle that lasts for this time must be found.
const FOUND_WITHIN: Duration = Duration::from_secs(45);
/// A report may come this long after the end of its cycle, because values arrive late.
const NEWS_FOR: Duration = Duration::from_secs(12);

/// The holder, its lock, and the wanted lock of each body.
type Shape = BTreeSet<(String, String, String)>;

#[derive(Clone, Copy, PartialEq)]
enum Size {
    Small,
    Large,
}

/// The bodies around some code.
#[derive(Clone, Default)]
struct Around {
    held: Vec<String>,
    /// Their first maximum hold.
    cancelled: Option<Instant>,
}

#[derive(Debug)]
struct Cycle {
    waits: BTreeSet<u64>,
    shape: Shape,
    began: Instant,
    ended: Option<Instant>,
    reporters: Vec<String>,
    failures: usize,
}

#[derive(Default)]
struct Graph {
    /// For each lock that a waiting body keeps: the ID of the wait, the process, and the wanted lock.
    edges: BTreeMap<String, (u64, String, String)>,
    /// The first limit of each wait that has one.
    limits: BTreeMap<u64, Instant>,
    cycles: Vec<Cycle>,
    violations: Vec<String>,
    waits: u64,
}

#[derive(Clone)]
struct Process {
    name: String,
    size: Size,
    graph: Arc<Mutex<Graph>>,
}

/// The edges of a wait exist until this is dropped.
struct Waits<'a>(&'a Process, u64);

impl Graph {
    fn note_cycle(&mut self, new: u64, start: &str) {
        let (mut key, mut waits, mut shape) = (start, BTreeSet::new(), Shape::new());
        while let Some((_, holder, wants)) = self.edges.get(key).filter(|(wait, ..)| waits.insert(*wait)) {
            shape.insert((holder.clone(), key.to_owned(), wants.clone()));
            if wants == start && waits.contains(&new) {
                let (began, reporters) = (Instant::now(), Vec::new());
                return self.cycles.push(Cycle { waits, shape, began, ended: None, reporters, failures: 0 });
            }
            key = wants;
        }
    }

    /// Returns the true cycle that a report is about.
    fn cycle_of(&mut self, report: &[Blocked]) -> Option<&mut Cycle> {
        let shape: Shape =
            report.iter().map(|it| (it.holder.clone(), it.holds.to_string(), it.wants.to_string())).collect();
        let is_recent = |cycle: &Cycle| cycle.ended.is_none_or(|ended| ended.elapsed() <= NEWS_FOR);
        let is_old_enough = |cycle: &Cycle| cycle.began.elapsed() >= MS(2_000);
        let found =
            self.cycles.iter().rposition(|cycle| cycle.shape == shape && is_recent(cycle) && is_old_enough(cycle));
        if found.is_none() {
            self.violations.push(format!("false report: {shape:?}"));
        }
        self.cycles.get_mut(found?)
    }

    /// A wait has ended early. It must be in a cycle, and have the first limit of that cycle.
    fn note_failure(&mut self, wait: u64) {
        let Some(cycle) = self.cycles.iter_mut().rfind(|cycle| cycle.waits.contains(&wait)) else {
            return self.violations.push(format!("wait {wait} has failed outside a cycle"));
        };
        cycle.failures += 1;
        let first = cycle.waits.iter().filter_map(|wait| self.limits.get(wait)).min();
        let is_first = first.is_none_or(|first| self.limits.get(&wait).is_some_and(|own| *own <= *first + MS(5)));
        if !is_first {
            self.violations.push(format!("wait {wait} has failed, although another limit comes first: {cycle:?}"));
        }
    }
}

impl Process {
    fn waits(&self, kept: &[String], wants: &str, limit: Option<Instant>) -> Waits<'_> {
        let mut graph = self.graph.lock().unwrap();
        graph.waits += 1;
        let wait = graph.waits;
        graph.edges.extend(kept.iter().map(|key| (key.clone(), (wait, self.name.clone(), wants.to_owned()))));
        graph.limits.extend(limit.map(|limit| (wait, limit)));
        graph.note_cycle(wait, wants);
        Waits(self, wait)
    }

    /// Returns [`MANY`] in one of `odds` cases of a large world, and otherwise zero.
    fn many(&self, random: &mut Random, odds: u64) -> usize {
        if self.size == Size::Large && random.next(odds) == 0 { MANY } else { 0 }
    }

    /// Runs nested bodies for these keys.
    fn nest<'a>(
        &'a self,
        lock: &'a Locker,
        path: &'a [String],
        around: Around,
        random: &'a mut Random,
    ) -> BoxFuture<'a, Result<(), LockError>> {
        Box::pin(async move {
            let Some((key, later)) = path.split_first() else { return Ok(()) };
            let limit = MS(1_000 + random.next(90_000));
            let (wait_limit, max_hold) = match random.next(8) {
                0 => (Some(limit), None),
                1 => (None, Some(limit)),
                _ => (None, None),
            };
            let times_out = wait_limit.map(|limit| Instant::now() + limit);
            let cancelled = around.cancelled;
            let waits = self.waits(&around.held, key, earlier(times_out, cancelled));
            let wait = waits.1;

            // No other body wants the further keys. They are acquired before `key`, and their maximum hold would end the wait.
            let mut held = keys(&format!("further{wait}-"), if max_hold.is_none() { self.many(random, 4) } else { 0 });
            held.push(key.clone());
            let mut target = lock.all(held);
            if let Some(limit) = wait_limit {
                target = target.wait(limit);
            }
            if let Some(limit) = max_hold {
                target = target.max_hold(limit);
            }
            let hopeless = keys("busy", if around.held.is_empty() { 0 } else { self.many(random, 4) });
            let hopeless = async {
                join_all(hopeless.iter().map(|key| lock.acquire(key))).await;
                pending().await
            };
            let body = async move {
                drop(waits);
                let cancelled = earlier(cancelled, max_hold.map(|limit| Instant::now() + limit));
                let inside = Around { held: [around.held, vec![key.clone()]].concat(), cancelled };
                sleep(MS(random.next(4_000))).await;
                self.nest(lock, later, inside, random).await
            };
            let outcome = tokio::select! {
                biased;
                outcome = target.synchronized(body) => outcome,
                never = hopeless => never,
            };
            outcome.inspect_err(|error| self.check_failure(wait, error, times_out, cancelled))?
        })
    }

    fn check_failure(&self, wait: u64, error: &LockError, times_out: Option<Instant>, cancelled: Option<Instant>) {
        let mut graph = self.graph.lock().unwrap();
        match error {
            LockError::Deadlock { cycle, .. } => _ = graph.cycle_of(cycle),
            LockError::Timeout { .. } if times_out.is_some_and(|limit| Instant::now() < limit) => {}
            _ => return,
        }
        graph.note_failure(wait);
        let expects_timeout = times_out.is_some() && earlier(times_out, cancelled) == times_out;
        if expects_timeout != matches!(error, LockError::Timeout { .. }) {
            graph.violations.push(format!("wait {wait} has the wrong error: {error}"));
        }
    }

    async fn work(self, lock: Locker, mut random: Random) {
        loop {
            let mut keys: Vec<_> = (0..5).map(|key| format!("k{key}")).collect();
            let keys: Vec<_> =
                (0..2 + random.next(2)).map(|_| keys.remove(random.next(keys.len() as u64) as usize)).collect();
            let longest = [8_000, 20_000, 150_000][random.next(3) as usize];
            let limit = MS(1_000 + random.next(longest));
            _ = timeout(limit, self.nest(&lock, &keys, Around::default(), &mut random)).await;
            sleep(MS(random.next(8_000))).await;
        }
    }
}

impl Observer for Process {
    fn observe(&self, event: &Observed<'_>) {
        if let Observed::Deadlock { cycle, .. } = event
            && let Some(cycle) = self.graph.lock().unwrap().cycle_of(cycle)
        {
            cycle.reporters.push(self.name.clone());
        }
    }
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        let Graph { edges, cycles, .. } = &mut *self.0.graph.lock().unwrap();
        edges.retain(|_, (wait, ..)| *wait != self.1);
        for cycle in cycles.iter_mut().filter(|cycle| cycle.waits.contains(&self.1)) {
            cycle.ended.get_or_insert_with(Instant::now);
        }
    }
}

fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    one.into_iter().chain(other).min()
}

fn plan_faults(faults: &Faults, size: Size, random: &mut Random) {
    // A search in a large world makes many more calls.
    let longest_gap = if size == Size::Large { 600 } else { 20 };
    for op in [Op::Value, Op::Change] {
        for _ in 0..20 {
            faults.skip(op, 4 + random.next(longest_gap) as usize);
            let late = MS(random.next(3_000));
            let all = [
                Fault::Refuse,
                Fault::LoseReply,
                Fault::Duplicate,
                Fault::DelayRequest(late),
                Fault::DelayReply(late),
                Fault::Straggle(late),
            ];
            faults.next(op, all[random.next(6) as usize]);
        }
    }
}

/// Returns the cycles of five minutes.
async fn world(seed: u64, size: Size, on_deadlock: OnDeadlock) -> Vec<Cycle> {
    let mut random = Random::new(seed);
    let store = MemoryLock::new();
    let graph = Arc::<Mutex<Graph>>::default();
    // The busy keys never become free. Their holder waits, too, so a search cannot leave them out.
    let _never_free = Locker::new(store.clone()).unwrap().acquire("never free").await.unwrap();
    if size == Size::Large {
        body(&Locker::new(store.clone()).unwrap(), &keys("busy", MANY), &["never free".to_owned()]);
        sleep(MS(1)).await;
    }
    let start = |number: u64, random: &mut Random| {
        let process = Process { name: format!("p{number}"), size, graph: graph.clone() };
        let (backend, faults) = Faulty::new(store.clone());
        plan_faults(&faults, size, random);
        let builder = Locker::builder(backend).owner_name(&process.name).on_deadlock(on_deadlock);
        let lock = builder.add_observer(process.clone()).build().unwrap();
        let mut tasks = JoinSet::new();
        for _ in 0..1 + random.next(2) {
            tasks.spawn(process.clone().work(lock.clone(), Random::new(random.next(u64::MAX))));
        }
        for held in keys(&format!("innocent{number}-"), process.many(random, 2)) {
            let innocent = lock.key(held).synchronized(lock.key("never free").synchronized(async {}));
            let graph = graph.clone();
            tasks.spawn(async move {
                // The calls of a process may fail, but an innocent waiter ends no deadlock.
                if let Ok(Err(error @ LockError::Deadlock { .. })) = innocent.await {
                    graph.lock().unwrap().violations.push(format!("an innocent waiter has failed: {error}"));
                }
            });
        }
        (tasks, faults)
    };
    let mut processes: Vec<_> = (0..3).map(|number| start(number, &mut random)).collect();
    for number in 3..6 {
        sleep(MS(50_000 + random.next(100_000))).await;
        // A dead process leaves its leases and its values at the store.
        let (mut tasks, faults) = processes.swap_remove(random.next(3) as usize);
        faults.clear();
        for op in [Op::TryAcquire, Op::Wait, Op::Renew, Op::Release, Op::Value, Op::Change] {
            faults.always(op, Fault::Hang);
        }
        tasks.shutdown().await;
        processes.push(start(number, &mut random));
    }
    for (mut tasks, _) in processes {
        tasks.shutdown().await;
    }
    let Graph { cycles, violations, .. } = std::mem::take(&mut *graph.lock().unwrap());
    assert_eq!(violations, [""; 0], "seed {seed}");
    cycles
}

/// Returns the cycles of many worlds, each with its seed.
fn cycles(worlds: u64, size: Size, on_deadlock: OnDeadlock) -> Vec<(u64, Cycle)> {
    let of_seed = |seed| {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(world(seed, size, on_deadlock)).into_iter().map(move |cycle| (seed, cycle))
    };
    seeds(worlds).flat_map(of_seed).collect()
}

fn is_long(cycle: &Cycle) -> bool {
    cycle.ended.unwrap() - cycle.began > FOUND_WITHIN
}

/// Returns the number of long cycles.
fn check_reports(worlds: u64, size: Size) -> usize {
    let mut long = 0;
    for (seed, mut cycle) in cycles(worlds, size, OnDeadlock::Log) {
        let members: BTreeSet<_> = cycle.shape.iter().map(|(holder, ..)| holder.clone()).collect();
        cycle.reporters.sort();
        assert!(cycle.reporters.is_sorted_by(|a, b| a < b) && cycle.failures == 0, "seed {seed}: {cycle:?}");
        assert!(cycle.reporters.iter().all(|reporter| members.contains(reporter)), "seed {seed}: {cycle:?}");
        if is_long(&cycle) {
            assert_eq!(cycle.reporters.len(), members.len(), "seed {seed}: {cycle:?}");
            long += 1;
        }
    }
    long
}

/// Returns the number of waits that have ended a cycle.
fn check_failures(worlds: u64, size: Size) -> usize {
    let mut failures = 0;
    for (seed, cycle) in cycles(worlds, size, OnDeadlock::Fail) {
        assert!(cycle.failures <= 1 && !is_long(&cycle), "seed {seed}: {cycle:?}");
        failures += cycle.failures;
    }
    failures
}

#[test]
fn each_process_of_a_lasting_cycle_reports_it_once() {
    let long = check_reports(24, Size::Small);
    assert!(long >= 5, "only {long} cycles have lasted");
}

#[test]
fn one_failure_ends_each_cycle() {
    let failures = check_failures(24, Size::Small);
    assert!(failures >= 30, "only {failures} waits have failed");
}

#[cfg(feature = "stress")]
mod long {
    use super::*;

    #[test]
    fn each_process_of_a_lasting_cycle_in_a_large_world_reports_it_once() {
        let long = check_reports(6, Size::Large);
        assert!(long >= 1, "only {long} cycles have lasted");
    }

    #[test]
    fn one_failure_ends_each_cycle_in_a_large_world() {
        let failures = check_failures(6, Size::Large);
        assert!(failures >= 5, "only {failures} waits have failed");
    }
}
