//! Many tasks on several runtimes use all kinds of locks, in real time. Locks must exclude other tasks, every call must return, and
//! no lock may be left over. In stormy weather, calls also fail or hang, threads block, and leases expire.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, Instant},
};

use tasklock::{
    Fairness, Guard, LockError, Locker, LockerBuilder, MemoryLock, Observed, Observer, blocking,
    inspect::Stats,
    locks::ReleaseOutcome,
    testing::{Fault, Faults, Faulty, Op, seeds, until_quiet},
};
use tasklock_tests::{Random, ends_within, other};
use tokio::{
    runtime::Builder,
    task::yield_now,
    time::{sleep, timeout},
};

use crate::programs::rules::{
    Access::{self, Exclusive, Shared},
    Rules, Weather,
};

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;
const KEYS: [&str; 4] = ["a", "b", "c", "d"];
/// How long the tasks use locks. Each task must end within a minute after that.
const TRAFFIC: Duration = Duration::from_secs(2);
const END: Duration = Duration::from_secs(60);

fn disturb(faults: &Faults, random: &mut Random) {
    if random.next(6) == 0 {
        let delay = MS(random.next(60));
        let failures = [Fault::Refuse, Fault::LoseReply, Fault::Duplicate, Fault::Hang];
        let delays = [Fault::DelayRequest(delay), Fault::DelayReply(delay), Fault::Straggle(delay)];
        let op = random.one_of(&[Op::TryAcquire, Op::Wait, Op::Renew, Op::Release]);
        faults.next(op, random.one_of(&[&failures[..], &delays[..]].concat()));
    }
    if random.next(20) == 0 {
        std::thread::sleep(MS(random.next(70)));
    }
}

/// Makes one call. The result is `None` if the caller has cancelled it.
async fn use_a_lock(lock: &Locker, rules: &Arc<Rules>, random: &mut Random) -> Option<Result<(), LockError>> {
    let is_calm = rules.weather == Weather::Calm;
    let key = random.one_of(&KEYS);
    let owner = random.one_of(&["x", "y"]);
    let ttl = if is_calm { S(20 + random.next(20)) } else { MS(50 + random.next(100)) };
    let time = if is_calm { MS(random.next(8)) } else { MS(random.next(60)) };
    let patience = random.one_of(&[time, time + MS(20), Duration::MAX]);
    let work = random.one_of(&[Duration::ZERO, Duration::ZERO, time / 8, time]);
    let pause = async || if work.is_zero() { yield_now().await } else { sleep(work).await };
    let hold = async |guard: &Guard, access: Access| {
        let _inside = rules.enter(guard, access);
        pause().await;
    };
    let (kind, max_hold, min_hold) = (random.next(13), MS(50 + random.next(50)), MS(random.next(5)) + time / 2);
    let call = async {
        match kind {
            0 => drop(rules.enter(lock.acquire(key).await?.lease(), Exclusive)),
            1 | 2 => hold(&lock.acquire(key).await?, Exclusive).await,
            3 => {
                let guard = lock.acquire(key).await?;
                hold(&guard, Exclusive).await;
                assert!(guard.release().await? == ReleaseOutcome::Released || !is_calm);
            }
            4 => {
                let body = async |lease| {
                    let _inside = rules.enter(&lease, Exclusive);
                    pause().await;
                };
                lock.synchronized_with(key, body).await?;
            }
            5 => {
                let Some(guard) = lock.acquire_if_free(key).await? else { return Ok(()) };
                let _inside = rules.enter(&guard, Exclusive);
                guard.extend(ttl).await?;
                pause().await;
            }
            6 | 7 => hold(&lock.rw(key).read().await?, Shared).await,
            8 => {
                let guards = lock.all(["d", "a", "c"]).acquire().await?;
                let _inside: Vec<_> = guards.iter().map(|guard| rules.enter(guard, Exclusive)).collect();
                pause().await;
            }
            9 => hold(&lock.any(["b", "c"]).acquire().await?, Exclusive).await,
            10 => {
                let guard = lock.reentrant(key, owner).acquire().await?;
                pause().await;
                let inner = lock.reentrant(key, owner).acquire().await?;
                assert!(inner.fencing_token() == guard.fencing_token() || !is_calm);
                drop(guard);
                pause().await;
                inner.release().await?;
            }
            11 => hold(&lock.key(key).max_hold(max_hold).min_hold(min_hold).acquire().await?, Exclusive).await,
            _ => {
                // Within a few milliseconds, a slow answer counts as an outage.
                let guard = match lock.key(key).wait(time + MS(1)).acquire().await {
                    Err(LockError::Timeout { .. } | LockError::Backend(_)) => return Ok(()),
                    acquired => acquired?,
                };
                hold(&guard, Exclusive).await;
                guard.set_value("x", S(1)).await?;
            }
        }
        Ok(())
    };
    timeout(patience, call).await.ok()
}

/// Runs 24 tasks of two lockers on one store. The tasks of each locker are in all runtimes.
fn run(weather: Weather, seed: u64, options: impl Fn(LockerBuilder) -> LockerBuilder) {
    let until = Instant::now() + TRAFFIC;
    let store = MemoryLock::new();
    let rules = Arc::new(Rules::new(weather));
    let runtimes =
        [2, 1, 1].map(|threads| Builder::new_multi_thread().worker_threads(threads).enable_all().build().unwrap());
    let lockers = [0, 1].map(|n: usize| {
        let _inside = runtimes[n].enter();
        let (backend, faults) = Faulty::new(store.clone());
        let builder = options(Locker::builder(backend));
        let builder = if weather == Weather::Calm { builder } else { builder.ttl(MS(50)).wait(S(2)).patience(S(1)) };
        (builder.build().unwrap(), faults)
    });
    let start = |n: usize| {
        let (lock, faults) = lockers[n % 2].clone();
        let rules = rules.clone();
        let mut random = Random::new(seed.wrapping_mul(104_729).wrapping_add(n as u64));
        runtimes[n % 3].spawn(async move {
            while Instant::now() < until {
                if weather == Weather::Stormy {
                    disturb(&faults, &mut random);
                }
                let outcome = use_a_lock(&lock, &rules, &mut random).await;
                assert!(weather == Weather::Stormy || !matches!(outcome, Some(Err(_))), "{outcome:?}");
            }
        })
    };
    let tasks: Vec<_> = (0..24).map(start).collect();
    runtimes[0].block_on(async {
        let stats = || lockers.each_ref().map(|(lock, _)| lock.stats());
        for task in tasks {
            timeout(END, task).await.unwrap_or_else(|_| panic!("a task hangs: {:?}", stats())).unwrap();
        }
        for (lock, faults) in &lockers {
            faults.clear();
            timeout(END, until_quiet(lock)).await.unwrap_or_else(|_| panic!("never quiet: {:?}", stats()));
            assert_eq!(lock.stats(), Stats::default());
        }
        assert!(store.is_empty() || weather == Weather::Stormy, "{store:?}");
        for lock in [&other(&store), &lockers[0].0, &lockers[1].0] {
            // With the ttl of the storm, a busy machine would lose one key before it has the next.
            drop(lock.all(KEYS).ttl(S(30)).wait(S(20)).acquire().await.unwrap());
            until_quiet(lock).await;
        }
    });
    rules.verdict();
}

/// Counts the events that an observer receives.
#[derive(Clone, Default)]
struct Counts(Arc<[AtomicI64; 3]>);

impl Observer for Counts {
    fn observe(&self, event: &Observed<'_>) {
        let at = match event {
            Observed::Acquired { .. } => 0,
            Observed::Released { .. } => 1,
            Observed::Lost { .. } => 2,
            _ => return,
        };
        self.0[at].fetch_add(1, Ordering::SeqCst);
    }
}

/// Every acquisition that is reported ends with one release or one loss.
#[test]
fn with_bounded_hand_off() {
    let counts = Counts::default();
    run(Weather::Calm, 1, |builder| builder.add_observer(counts.clone()));
    let [acquired, released, lost] = [0, 1, 2].map(|at| counts.0[at].load(Ordering::SeqCst));
    println!("{acquired} acquired, {released} released, {lost} lost");
    assert_eq!(acquired, released + lost);
}

#[test]
fn with_strict_order() {
    run(Weather::Calm, 1, |builder| builder.fairness(Fairness::Strict));
}

#[test]
fn during_faults_with_bounded_hand_off() {
    seeds(1).for_each(|seed| run(Weather::Stormy, seed, |builder| builder));
}

#[test]
fn during_faults_with_strict_order() {
    seeds(1).for_each(|seed| run(Weather::Stormy, seed, |builder| builder.fairness(Fairness::Strict)));
}

/// Threads with the blocking API.
#[test]
fn threads_with_the_blocking_api() {
    let end = Instant::now() + TRAFFIC;
    let store = MemoryLock::new();
    let inner = store.clone();
    let lock = blocking::Locker::start(async move { Locker::new(Faulty::new(inner).0) }).unwrap();
    let rules = Arc::new(Rules::new(Weather::Calm));
    let threads: Vec<_> = (0..8_u64)
        .map(|n| {
            let (lock, rules, mut random) = (lock.clone(), rules.clone(), Random::new(n + 5));
            std::thread::spawn(move || {
                while Instant::now() < end {
                    let key = random.one_of(&KEYS);
                    match random.next(4) {
                        0 => drop(rules.enter(&lock.acquire(key).unwrap(), Exclusive)),
                        1 => lock.key(key).synchronized_with(|lease| drop(rules.enter(&lease, Exclusive))).unwrap(),
                        2 => {
                            let guards = lock.all(["b", "c"]).acquire().unwrap();
                            guards.iter().for_each(|guard| drop(rules.enter(guard, Exclusive)));
                            guards.release().unwrap();
                        }
                        _ => {
                            let guard = lock.reentrant(key, "x").acquire().unwrap();
                            lock.reentrant(key, "x").acquire().unwrap().release().unwrap();
                            guard.release().unwrap();
                        }
                    }
                }
            })
        })
        .collect();
    for thread in threads {
        let done = ends_within(END, move || thread.join().is_ok());
        assert_eq!(done, Some(true), "None: hangs");
    }
    rules.verdict();
    drop(lock);
    let free = ends_within(END, move || {
        while !store.is_empty() {
            std::thread::sleep(MS(1));
        }
    });
    assert!(free.is_some());
}

/// Pool members and semaphore permits, with waits that are cancelled.
#[test]
fn pools_and_permits() {
    for strict in [false, true] {
        let until = Instant::now() + TRAFFIC;
        let store = MemoryLock::new();
        let runtime = Builder::new_multi_thread().worker_threads(3).enable_all().build().unwrap();
        runtime.block_on(async {
            let fairness = if strict { Fairness::Strict } else { Fairness::Bounded };
            let make = |quick| match quick {
                true => Locker::builder(store.clone()).fairness(fairness).build().unwrap(),
                false => Locker::builder(Faulty::new(store.clone()).0).fairness(fairness).build().unwrap(),
            };
            let lockers = [make(true), make(false)];
            lockers[0].pool("p").assign(["0", "1", "2"]).await.unwrap();
            let rules = Arc::new(Rules::new(Weather::Calm));
            let in_use = Arc::new(AtomicI64::new(0));
            let tasks: Vec<_> = (0..16_u64)
                .map(|n| {
                    let (lock, rules, in_use) = (lockers[n as usize % 2].clone(), rules.clone(), in_use.clone());
                    let mut random = Random::new(n + 77);
                    tokio::spawn(async move {
                        let (pool, permits) = (lock.pool("p"), lock.semaphore("s", 3));
                        while Instant::now() < until {
                            let patience = MS(random.next(30));
                            let member = random.next(3).to_string();
                            let guard = match random.next(6) {
                                0 => timeout(patience, pool.acquire()).await.ok(),
                                1 => Some(pool.acquire().await),
                                2 => timeout(patience, pool.member(&member).acquire()).await.ok(),
                                3 => pool.member(&member).acquire_if_free().await.transpose(),
                                4 => timeout(patience, pool.clone().affinity("x").acquire()).await.ok(),
                                _ => {
                                    if let Ok(guard) = timeout(patience, permits.acquire()).await {
                                        let guard = guard.unwrap();
                                        let now = in_use.fetch_add(1, Ordering::SeqCst);
                                        assert!(now < 3, "{now} of 3 permits were already in use");
                                        sleep(Duration::from_micros(random.next(900))).await;
                                        in_use.fetch_sub(1, Ordering::SeqCst);
                                        drop(guard);
                                    }
                                    None
                                }
                            };
                            if let Some(guard) = guard {
                                let guard = guard.unwrap();
                                let _inside = rules.enter(&guard, Exclusive);
                                sleep(Duration::from_micros(random.next(900))).await;
                            }
                        }
                    })
                })
                .collect();
            for task in tasks {
                timeout(END, task).await.expect("a task never got the lock").unwrap();
            }
            for lock in &lockers {
                timeout(END, until_quiet(lock)).await.expect("quiet");
                assert_eq!(lock.stats(), Stats::default());
            }
            rules.verdict();
            let health = lockers[0].pool("p").health().await.unwrap();
            assert_eq!((health.locked, health.free, health.waiters), (0, 3, 0));
            assert!(lockers[0].inspect("s").await.unwrap().is_free());
        });
    }
}

/// The locker shuts down, or its runtime ends, while tasks use it.
#[test]
fn while_a_locker_or_its_runtime_ends() {
    let end = Instant::now() + TRAFFIC;
    let mut round = 0;
    while Instant::now() < end {
        round += 1;
        let store = MemoryLock::new();
        let build = || Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let (home, away) = (build(), build());
        let quick = round % 2 == 0;
        let lock = home
            .block_on(async { if quick { other(&store) } else { Locker::new(Faulty::new(store.clone()).0).unwrap() } });
        let work = |n: u64| {
            let (lock, mut random) = (lock.clone(), Random::new(round * 31 + n));
            async move {
                loop {
                    let key = random.one_of(&KEYS);
                    let outcome = match random.next(6) {
                        0 => lock.acquire(key).await.map(drop),
                        1 => lock.synchronized(key, yield_now()).await,
                        2 => lock.all(["a", "b", "d"]).acquire().await.map(drop),
                        3 => lock.any(["a", "b"]).acquire().await.map(drop),
                        4 => lock.reentrant(key, "x").acquire().await.map(drop),
                        _ => match lock.acquire(key).await {
                            Ok(guard) => guard.release().await.map(drop),
                            Err(error) => Err(error),
                        },
                    };
                    if let Err(error) = outcome {
                        return error;
                    }
                }
            }
        };
        let tasks: Vec<_> = (0..8).map(|n| away.spawn(work(n))).collect();
        std::thread::sleep(MS(round % 7 + 1));
        let drained = if round % 3 == 0 {
            drop(home);
            None
        } else {
            let drained = home.block_on(async { timeout(END, lock.shutdown()).await.expect("an end") });
            Some((drained, home))
        };
        let errors = away.block_on(async {
            let mut errors = Vec::new();
            for (n, task) in tasks.into_iter().enumerate() {
                let Ok(error) = timeout(S(20), task).await else {
                    let kind = if round % 3 == 0 { "the runtime ended" } else { "a shutdown" };
                    panic!("round {round} ({kind}, quick {quick}): task {n} hangs, {:?}, {store:?}", lock.stats());
                };
                errors.push(error.unwrap());
            }
            errors
        });
        for error in errors {
            let expected = match &error {
                LockError::ShutDown => true,
                // The reason may be wrong: see `a_shutdown_is_no_revocation` and `a_loss_always_has_its_reason`.
                LockError::Lost { .. } => true,
                LockError::Backend(_) => drained.is_none(),
                _ => false,
            };
            assert!(expected, "round {round}, {drained:?}: {error:?}");
        }
        if let Some((drained, _)) = &drained {
            assert!(store.is_empty(), "round {round}: {drained:?}, {store:?}");
        } else if quick {
            assert!(store.is_empty(), "round {round}: {store:?}");
        }
    }
    println!("{round} rounds");
}
