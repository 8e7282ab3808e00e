//! Random programs on real lockers, with random options, on paused time.
//!
//! The simulator checks the engine of one key. These programs check what surrounds it: admission, time limits, jobs and shutdowns.
//!
//! | rule | in which worlds |
//! |---|---|
//! | A key never has two holders, and its tokens rise. With `at_most_once`, no tick begins twice. | all |
//! | Every call ends, and nothing remains in a locker or at the store. | all |
//! | No holder loses its lock, no error blames the store, and a free key never looks held. | calm |
//! | A detached body that a shutdown spares can use values, and ends. | calm |
//! | A shutdown leaves no lock at the store. | calm |
//!
//! In a *calm* world, the store answers each call within 100 ms. A *stormy* world has outages and slow periods, too.
//! A seed fixes every step.

pub(crate) mod rules;
mod tasks;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tasklock::{
    __private::seed_this_thread,
    Fairness, Locker, MemoryLock,
    inspect::Stats,
    testing::{Fault, Faults, Faulty, Op, seeds, until_quiet},
};
use tasklock_tests::{Random, other};
use tokio::{
    runtime,
    time::{sleep, timeout},
};

use self::{
    rules::{Rules, Weather},
    tasks::Task,
};

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;
const CALLS: [Op; 8] =
    [Op::TryAcquire, Op::TryAcquireAll, Op::Renew, Op::Release, Op::Inspect, Op::Ping, Op::Value, Op::Change];
/// Longer than any lease, any minimum hold and any late request.
const SETTLED: Duration = Duration::from_secs(120);

/// A locker, and the faults of its calls.
struct Process {
    lock: Locker,
    faults: Faults,
    latency: Duration,
}

/// Returns a time that is seldom a whole number of milliseconds.
fn up_to(random: &mut Random, longest: Duration) -> Duration {
    longest * random.next(999) as u32 / 999
}

impl Process {
    fn start(store: &MemoryLock, random: &mut Random) -> Self {
        let (backend, faults) = Faulty::new(store.clone());
        let builder = Locker::builder(backend).max_in_flight(random.one_of(&[1, 1, 2, 64])).fairness(random.one_of(&[
            Fairness::Bounded,
            Fairness::Bounded,
            Fairness::Strict,
        ]));
        let latency = random.one_of(&[MS(0), MS(1), MS(20), MS(100) / 3, MS(100)]);
        let process = Process { lock: builder.build().unwrap(), faults, latency };
        process.answer_in_time();
        process
    }

    fn answer_in_time(&self) {
        for call in CALLS {
            self.faults.always(call, Fault::DelayReply(self.latency));
        }
    }

    /// Lets all calls, or those of one kind, fail for some periods.
    async fn storm(&self, mut random: Random) {
        for _ in 0..3 {
            sleep(up_to(&mut random, S(15))).await;
            let delay = up_to(&mut random, S(8));
            let faults = [Fault::Refuse, Fault::Hang, Fault::LoseReply, Fault::Duplicate];
            let delays = [Fault::Straggle(delay), Fault::DelayRequest(delay), Fault::DelayReply(delay)];
            let fault = random.one_of(&[&faults[..], &delays[..]].concat());
            let only = (random.next(2) == 0).then(|| random.one_of(&CALLS));
            for call in CALLS.into_iter().filter(|call| only.is_none_or(|only| only == *call)) {
                self.faults.always(call, fault);
            }
            sleep(up_to(&mut random, S(20))).await;
            self.answer_in_time();
        }
    }

    async fn run(self, number: usize, rules: &Arc<Rules>, mut random: Random) {
        let start_task = |_| {
            let task = Task::new(self.lock.clone(), number, rules.clone(), Random::new(random.next(u64::MAX)));
            tokio::spawn(task.run())
        };
        let tasks: Vec<_> = (0..6).map(start_task).collect();
        let storm = self.storm(Random::new(random.next(u64::MAX)));
        let storm = async {
            if rules.weather == Weather::Stormy {
                storm.await;
            }
        };
        let shutdown = (random.next(2) == 0).then(|| up_to(&mut random, S(20)));
        let shutdown = async {
            let Some(after) = shutdown else { return };
            sleep(after).await;
            // These bodies are certain to meet the shutdown.
            let detached = tasks::start_detached_bodies(&self.lock, number, rules).await;
            rules.note_shutdown(number);
            let drained = self.lock.shutdown().await;
            rules.require_if_calm(drained.unconfirmed == 0, || format!("the shutdown ends with {drained:?}"));
            rules.require_if_calm(self.lock.stats().background == 0, || "the shutdown leaves a release".to_owned());
            detached.join_all().await;
        };
        let (ended, (), ()) = tokio::join!(join_all(tasks), storm, shutdown);
        ended.into_iter().for_each(Result::unwrap);

        sleep(SETTLED).await;
        until_quiet(&self.lock).await;
        let stats = self.lock.stats();
        rules.require(stats == Stats::default(), || format!("process {number} ends with {stats:?}"));
    }
}

async fn run_world(seed: u64, rules: &Arc<Rules>) {
    let mut random = Random::new(seed);
    let store = MemoryLock::new();
    let start = |number| Process::start(&store, &mut random).run(number, rules, Random::new(random.next(u64::MAX)));
    let processes: Vec<_> = (0..3).map(start).collect();
    if timeout(S(3600), join_all(processes)).await.is_err() {
        return rules.require(false, || "a call never ends".to_owned());
    }
    let left = other(&store).list("").next().await.unwrap().unwrap_or_default();
    rules.require(left.is_empty(), || format!("the store still has {left:?}"));
}

/// Returns what has happened, and fails if that breaks a rule.
fn check(seed: u64, weather: Weather) -> Vec<String> {
    let runtime = runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        seed_this_thread(seed);
        let rules = Arc::new(Rules::new(weather));
        run_world(seed, &rules).await;
        rules.verdict()
    })
}

#[test]
fn programs_keep_the_rules_while_the_store_answers() {
    for seed in seeds(20) {
        check(seed, Weather::Calm);
    }
}

#[test]
fn programs_keep_the_rules_during_outages() {
    for seed in seeds(20) {
        check(seed, Weather::Stormy);
    }
}

#[test]
fn a_seed_fixes_every_step() {
    // In the last world, the order in which detached bodies wake up decides later steps.
    for seed in seeds(3).chain([4_770_285_368_010]) {
        let (first, second) = (check(seed, Weather::Stormy), check(seed, Weather::Stormy));
        assert_eq!(first.iter().zip(&second).find(|(first, second)| first != second), None);
    }
}

/// On a busy machine, real time passes between two steps. It must not shorten the pause after a failed run.
#[tokio::test(start_paused = true)]
async fn a_seeded_job_ignores_real_time() {
    seed_this_thread(1);
    let job = Locker::new(MemoryLock::new()).unwrap().once("job", std::time::UNIX_EPOCH);
    job.clone().run_result(async { Err::<(), Box<dyn std::error::Error>>("fails".into()) }).await.unwrap_err();
    std::thread::sleep(S(1));
    let start = tokio::time::Instant::now();
    _ = job.run(async {}).await.unwrap();
    assert!(start.elapsed() >= S(1), "{:?}", start.elapsed());
}
