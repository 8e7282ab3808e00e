//! A schedule in random worlds, with stops, crashes, deploys, outages and pauses. Each world checks these rules:
//!
//! 1. No tick succeeds twice, unless a fault has come before its record.
//! 2. Each tick that does not run was paused, is reported, or belongs to `at_most_once`.
//! 3. No run begins in a pause, except the one that `pause` names. No tick of a pause runs afterwards.
//! 4. The job never counts as healthy while its latest unpaused tick is late, and neither done nor running.

use std::{
    collections::BTreeSet,
    ops::RangeInclusive,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, SystemTime},
};

use tasklock::{
    LockError, Locker, MemoryLock,
    locks::ScheduleEvent,
    testing::{Fault, Faults, Faulty, Op, seeds},
};
use tasklock_tests::{Random, other};
use tokio::{runtime, task::JoinHandle, time::sleep};

use super::pauses::Clock;

/// Times are in seconds since the start of the world.
const PERIOD: u64 = 600;
/// The limit of the check, as in `tasklock jobs --max-delay`.
const MAX_DELAY: u64 = 300;
/// The clock of an instance is wrong by up to this time.
const SKEW: u64 = 20;
/// A pause also covers this time before its start.
const MARGIN: u64 = 60;
const EVENTS: usize = 25;
const LATENCY: Fault = Fault::DelayRequest(Duration::from_millis(40));
const OPS: [Op; 5] = [Op::TryAcquire, Op::Renew, Op::Release, Op::Value, Op::Change];

const S: fn(u64) -> Duration = Duration::from_secs;

#[test]
fn no_world_breaks_a_rule() {
    for seed in seeds(4) {
        let runtime = runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async { World::new(seed).await.run().await });
    }
}

fn second(time: SystemTime) -> u64 {
    time.duration_since(Clock::at(Duration::ZERO)).unwrap_or_default().as_secs()
}

#[derive(Debug)]
struct Run {
    tick: u64,
    instance: String,
    began: SystemTime,
    succeeded: Option<u64>,
}

#[derive(Debug)]
struct Pause {
    /// The ticks from this time on may count as paused.
    covers_from: u64,
    /// When the call that paused the job returned, and the instance that it named.
    began: SystemTime,
    named: Option<String>,
    /// The tick of the run that was stopped.
    stopped: Option<u64>,
    /// When the call of `unpause` began.
    ended: Option<SystemTime>,
}

/// What has happened in a world.
#[derive(Default, Debug)]
struct Story {
    runs: Vec<Run>,
    pauses: Vec<Pause>,
    faults: Vec<RangeInclusive<u64>>,
    /// The ticks that an event or the job's history has named.
    reported: BTreeSet<u64>,
}

struct Instance {
    lock: Locker,
    faults: Faults,
    schedule: JoinHandle<Result<(), LockError>>,
}

struct World {
    clock: Arc<Clock>,
    random: Random,
    store: MemoryLock,
    operator: Locker,
    at_most_once: bool,
    instances: Vec<Instance>,
    starts: usize,
    story: Arc<Mutex<Story>>,
}

impl World {
    async fn new(seed: u64) -> Self {
        let clock = Arc::new(Clock::start(seed).await);
        let mut random = Random::new(seed);
        let store = MemoryLock::new();
        let operator = other(&store);
        let at_most_once = random.next(5) == 0;
        World { clock, random, store, operator, at_most_once, instances: Vec::new(), starts: 0, story: Arc::default() }
    }

    async fn run(mut self) {
        sleep(S(PERIOD / 2)).await;
        self.start_instance();
        sleep(S(5)).await;
        for _ in 0..EVENTS {
            self.let_time_pass().await;
            self.happen().await;
        }
        self.unpause().await;
        self.start_instance();
        let end = self.now();
        sleep(S(3 * 3600)).await;
        self.check_health().await;
        let story = self.story();
        story.check_repeats(self.at_most_once);
        story.check_pauses();
        if !self.at_most_once {
            story.check_skipped_ticks(end);
        }
    }

    /// Most events come near a tick.
    async fn let_time_pass(&mut self) {
        let until_tick = PERIOD - self.now() % PERIOD;
        let time = match self.random.next(4) {
            0 => self.random.next(3 * PERIOD),
            1 => self.random.next(30),
            _ => (until_tick + self.random.next(2 * SKEW + 10)).saturating_sub(SKEW + 5),
        };
        sleep(S(time) + Duration::from_millis(self.random.next(1_000))).await;
        self.check_health().await;
    }

    async fn happen(&mut self) {
        let began = self.now();
        match self.random.next(9) {
            0 | 1 if self.instances.len() < 3 => return self.start_instance(),
            0..=2 => self.stop_instance().await,
            3 => self.crash_instance(),
            4 => {
                while !self.instances.is_empty() {
                    self.stop_instance().await;
                }
                self.story().faults.push(began..=self.now());
                self.let_time_pass().await;
                return self.start_instance();
            }
            5 => self.outage().await,
            _ if self.is_paused() => return self.unpause().await,
            6 | 7 => return self.pause(false).await,
            _ => self.pause(true).await,
        }
        self.story().faults.push(began..=self.now());
    }

    fn start_instance(&mut self) {
        self.starts += 1;
        let name = format!("instance-{}", self.starts);
        let (backend, faults) = Faulty::new(self.store.clone());
        OPS.into_iter().for_each(|op| faults.always(op, LATENCY));
        let lock = Locker::builder(backend).owner_name(&name).build().unwrap();
        let shown = self.clock.now() - S(SKEW) + S(self.random.next(2 * SKEW));
        let story = self.story.clone();
        let schedule = lock.schedule("job", "*/10 * * * *", "UTC").unwrap().starting_at(shown);
        let schedule = schedule.on_event(move |event| story.lock().unwrap().note(event));
        let schedule = match self.random.next(6) {
            _ if self.at_most_once => schedule.at_most_once(),
            0 => schedule.catch_up(),
            1 => schedule.max_delay(S(60)),
            _ => schedule,
        };
        let (story, clock) = (self.story.clone(), self.clock.clone());
        let mut random = Random::new(self.random.next(1 << 30));
        let schedule = tokio::spawn(schedule.run_result(move |tick| {
            let run = Run { tick: second(tick), instance: name.clone(), began: clock.now(), succeeded: None };
            let takes = random.one_of(&[0, 1, 1, 5, 5, 30, 30, 90, 90, 1_500]);
            job(story.clone(), clock.clone(), run, takes, random.next(8) == 0)
        }));
        self.instances.push(Instance { lock, faults, schedule });
    }

    fn remove_instance(&mut self) -> Option<Instance> {
        let count = self.instances.len() as u64;
        (count > 0).then(|| self.instances.swap_remove(self.random.next(count) as usize))
    }

    async fn stop_instance(&mut self) {
        let Some(Instance { lock, schedule, .. }) = self.remove_instance() else { return };
        lock.shutdown().await;
        schedule.await.unwrap().unwrap();
    }

    fn crash_instance(&mut self) {
        let Some(Instance { faults, schedule, .. }) = self.remove_instance() else { return };
        OPS.into_iter().for_each(|op| faults.always(op, Fault::Fatal));
        schedule.abort();
    }

    /// Sometimes an instance starts in the outage.
    async fn outage(&mut self) {
        if self.random.next(3) == 0 {
            self.start_instance();
        }
        let set = |world: &World, fault| {
            world.instances.iter().for_each(|it| OPS.into_iter().for_each(|op| it.faults.always(op, fault)));
        };
        set(self, Fault::Refuse);
        self.let_time_pass().await;
        set(self, LATENCY);
    }

    async fn pause(&mut self, stops: bool) {
        let job = self.operator.job("job");
        let called = self.now();
        let outcome = if stops { job.stop("").await } else { job.pause("").await }.unwrap();
        let status = job.status().await.unwrap().unwrap();
        let named = outcome.running.map(|holder| holder.owner.name().to_owned());
        let failure = status.last_failure.filter(|failure| status.is_failing && failure.ended.is_none());
        let unfinished = status.running.or(failure.map(|failure| failure.start)).filter(|_| stops);
        let stopped = unfinished.map(|start| second(start.tick));
        let covers_from = stopped.unwrap_or(called).min(called).saturating_sub(MARGIN + SKEW);
        self.story().pauses.push(Pause { covers_from, began: self.clock.now(), named, stopped, ended: None });
    }

    async fn unpause(&mut self) {
        if let Some(pause) = self.story().pauses.last_mut() {
            pause.ended.get_or_insert(self.clock.now());
        }
        self.operator.job("job").unpause().await.unwrap();
    }

    /// Rule 4. Healthy means what it means to `tasklock jobs --check`.
    async fn check_health(&self) {
        let status = self.operator.job("job").status().await.unwrap();
        let now = self.now();
        let mut story = self.story();
        story.reported.extend(status.iter().flat_map(|status| &status.runs).map(|run| second(run.tick)));
        let mut ticks = (1..=now / PERIOD).rev().map(|number| number * PERIOD);
        let Some(latest) = ticks.find(|tick| !story.may_be_paused(*tick)) else { return };
        let running = status.as_ref().and_then(|status| status.running.as_ref()).map(|start| second(start.tick));
        let is_done = story.runs.iter().any(|run| run.tick >= latest && run.succeeded.is_some());
        if now <= latest + MAX_DELAY || is_done || running >= Some(latest) {
            return;
        }
        let next_due = status.as_ref().and_then(|status| status.schedule.as_ref()?.next_due);
        let has_missed = next_due.is_some_and(|due| second(due) + MAX_DELAY < now);
        let is_failing = status.as_ref().is_some_and(|status| status.is_failing);
        assert!(is_failing || has_missed, "healthy at {now} without the tick {latest}: {status:?}\n{story:?}");
    }

    fn is_paused(&self) -> bool {
        self.story().pauses.last().is_some_and(|pause| pause.ended.is_none())
    }

    fn now(&self) -> u64 {
        second(self.clock.now())
    }

    fn story(&self) -> MutexGuard<'_, Story> {
        self.story.lock().unwrap()
    }
}

async fn job(
    story: Arc<Mutex<Story>>,
    clock: Arc<Clock>,
    run: Run,
    takes: u64,
    fails: bool,
) -> Result<(), &'static str> {
    let index = {
        let runs = &mut story.lock().unwrap().runs;
        runs.push(run);
        runs.len() - 1
    };
    sleep(S(takes)).await;
    if fails {
        return Err("no database");
    }
    story.lock().unwrap().runs[index].succeeded = Some(second(clock.now()));
    Ok(())
}

impl Story {
    fn note(&mut self, event: &ScheduleEvent) {
        match *event {
            ScheduleEvent::LeftOut { first, last, .. } => {
                self.reported.extend((second(first)..=second(last)).step_by(PERIOD as usize));
            }
            ScheduleEvent::Paused(tick) | ScheduleEvent::Failed { tick, .. } => _ = self.reported.insert(second(tick)),
            _ => {}
        }
    }

    fn may_be_paused(&self, tick: u64) -> bool {
        self.pauses.iter().any(|pause| pause.covers_from <= tick && pause.ended.is_none_or(|end| tick <= second(end)))
    }

    /// Rule 1.
    fn check_repeats(&self, at_most_once: bool) {
        for (index, run) in self.runs.iter().enumerate() {
            let is_repeated = self.runs[index + 1..].iter().any(|later| later.tick == run.tick);
            let has_fault =
                |end: u64| self.faults.iter().any(|fault| *fault.start() <= end + 1 && end <= *fault.end() + 1);
            let may_be_repeated = !at_most_once && run.succeeded.is_none_or(has_fault);
            assert!(!is_repeated || may_be_repeated, "{run:?} is repeated: {self:?}");
        }
    }

    /// Rule 2.
    fn check_skipped_ticks(&self, end: u64) {
        for tick in (PERIOD..=end).step_by(PERIOD as usize) {
            let has_run = self.runs.iter().any(|run| run.tick == tick);
            assert!(has_run || self.may_be_paused(tick) || self.reported.contains(&tick), "{tick} is lost: {self:?}");
        }
    }

    /// Rule 3.
    fn check_pauses(&self) {
        for pause in &self.pauses {
            let ended = pause.ended.expect("the world ends its pause");
            // An instance whose clock is behind may find a tick on time after the pause.
            let is_sure = |tick: u64| tick + SKEW + 2 < second(ended);
            let later_runs = self.runs.iter().filter(|run| run.began > pause.began);
            for (number, run) in later_runs.enumerate() {
                let is_named = number == 0 && pause.named.as_ref() == Some(&run.instance);
                let is_of_pause =
                    (second(pause.began) < run.tick || pause.stopped == Some(run.tick)) && is_sure(run.tick);
                assert!(is_named || run.began >= ended && !is_of_pause, "{run:?} ignores {pause:?}: {self:?}");
            }
        }
    }
}
