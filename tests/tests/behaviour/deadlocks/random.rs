//! Random programs, cancellations, faults and deaths. The bodies keep the true graph, and the reports must match it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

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

const MS: fn(u64) -> Duration = Duration::from_millis;
const SEEDS: u64 = 24;
/// A cycle that lasts for this time must be found.
const FOUND_WITHIN: Duration = Duration::from_secs(45);
/// A report may come this long after the end of its cycle, because values arrive late.
const NEWS_FOR: Duration = Duration::from_secs(12);

/// The holder, its lock, and the wanted lock of each body.
type Shape = BTreeSet<(String, String, String)>;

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
    cycles: Vec<Cycle>,
    violations: Vec<String>,
    waits: u64,
}

#[derive(Clone)]
struct Process {
    name: String,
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
}

impl Process {
    fn waits(&self, kept: &[String], wants: &str) -> Waits<'_> {
        let mut graph = self.graph.lock().unwrap();
        graph.waits += 1;
        let wait = graph.waits;
        graph.edges.extend(kept.iter().map(|key| (key.clone(), (wait, self.name.clone(), wants.to_owned()))));
        graph.note_cycle(wait, wants);
        Waits(self, wait)
    }

    /// Runs nested bodies for these keys. `kept` is `None` inside a body with a maximum hold.
    fn nest<'a>(
        &'a self,
        lock: &'a Locker,
        (keys, kept): (&'a [String], Option<Vec<String>>),
        random: &'a mut Random,
    ) -> BoxFuture<'a, Result<(), LockError>> {
        Box::pin(async move {
            let Some((key, later)) = keys.split_first() else { return Ok(()) };
            let (target, limit) = (lock.key(key), MS(1_000 + random.next(30_000)));
            let (target, edges, inside) = match random.next(12) {
                0 => (target.wait(limit), None, kept),
                1 => (target.max_hold(limit), kept, None),
                _ => (target, kept.clone(), kept),
            };
            let waits = self.waits(&edges.unwrap_or_default(), key);
            let body = async move {
                drop(waits);
                sleep(MS(random.next(4_000))).await;
                self.nest(lock, (later, inside.map(|kept| [kept, vec![key.clone()]].concat())), random).await
            };
            target.synchronized(body).await?
        })
    }

    async fn work(self, lock: Locker, mut random: Random) {
        loop {
            let mut keys: Vec<_> = (0..5).map(|key| format!("k{key}")).collect();
            let keys: Vec<_> =
                (0..2 + random.next(2)).map(|_| keys.remove(random.next(keys.len() as u64) as usize)).collect();
            let longest = [8_000, 20_000, 150_000][random.next(3) as usize];
            let limit = MS(1_000 + random.next(longest));
            let outcome = timeout(limit, self.nest(&lock, (&keys, Some(Vec::new())), &mut random)).await;
            if let Ok(Err(LockError::Deadlock { cycle, .. })) = outcome
                && let Some(cycle) = self.graph.lock().unwrap().cycle_of(&cycle)
            {
                cycle.failures += 1;
            }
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

fn plan_faults(faults: &Faults, random: &mut Random) {
    for op in [Op::Value, Op::Change] {
        for _ in 0..20 {
            faults.skip(op, 4 + random.next(20) as usize);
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
async fn world(seed: u64, on_deadlock: OnDeadlock) -> Vec<Cycle> {
    let (mut random, store, graph) = (Random(seed), MemoryLock::new(), Arc::<Mutex<Graph>>::default());
    let start = |number: u64, random: &mut Random| {
        let (process, (backend, faults)) =
            (Process { name: format!("p{number}"), graph: graph.clone() }, Faulty::new(store.clone()));
        plan_faults(&faults, random);
        let builder = Locker::builder(backend).owner_name(&process.name).on_deadlock(on_deadlock);
        let (lock, mut tasks) = (builder.observer(process.clone()).build().unwrap(), JoinSet::new());
        for _ in 0..1 + random.next(2) {
            tasks.spawn(process.clone().work(lock.clone(), Random(random.next(u64::MAX))));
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
fn cycles(on_deadlock: OnDeadlock) -> Vec<(u64, Cycle)> {
    let of_seed = |seed| {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(world(seed, on_deadlock)).into_iter().map(move |cycle| (seed, cycle))
    };
    seeds(SEEDS).flat_map(of_seed).collect()
}

fn is_long(cycle: &Cycle) -> bool {
    cycle.ended.unwrap() - cycle.began > FOUND_WITHIN
}

#[test]
fn each_process_of_a_lasting_cycle_reports_it_once() {
    let mut long = 0;
    for (seed, mut cycle) in cycles(OnDeadlock::Log) {
        let members: BTreeSet<_> = cycle.shape.iter().map(|(holder, ..)| holder.clone()).collect();
        cycle.reporters.sort();
        assert!(cycle.reporters.is_sorted_by(|a, b| a < b) && cycle.failures == 0, "seed {seed}: {cycle:?}");
        assert!(cycle.reporters.iter().all(|reporter| members.contains(reporter)), "seed {seed}: {cycle:?}");
        if is_long(&cycle) {
            assert_eq!(cycle.reporters.len(), members.len(), "seed {seed}: {cycle:?}");
            long += 1;
        }
    }
    assert!(long >= 5, "only {long} cycles have lasted");
}

#[test]
fn one_failure_ends_each_cycle() {
    let mut failures = 0;
    for (seed, cycle) in cycles(OnDeadlock::Fail) {
        assert!(cycle.failures <= 1 && !is_long(&cycle), "seed {seed}: {cycle:?}");
        failures += cycle.failures;
    }
    assert!(failures >= 30, "only {failures} waits have failed");
}
