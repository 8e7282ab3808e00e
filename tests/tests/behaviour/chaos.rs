//! Random faults, lost leases, blocked threads, shutdowns and runtimes that end, in real time. Every call must return,
//! and no lock may be left over.

use std::time::{Duration, Instant};

use tasklock::{
    Fairness, LockError, Locker, MemoryLock,
    inspect::Stats,
    testing::{Fault, Faults, Faulty, Op, seeds, until_quiet},
};
use tasklock_tests::{Random, other};
use tokio::{
    runtime::Builder,
    task::yield_now,
    time::{sleep, timeout},
};

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;
const KEYS: [&str; 4] = ["a", "b", "c", "d"];
/// How long the tasks use locks. Each task must end within a minute after that.
const CHAOS: Duration = Duration::from_secs(2);
const END: Duration = Duration::from_secs(60);

/// Uses locks at random, while calls fail or hang and leases expire.
async fn chaos(lock: Locker, faults: Faults, seed: u64, until: Instant) {
    const OPS: [Op; 4] = [Op::TryAcquire, Op::Wait, Op::Renew, Op::Release];
    let mut random = Random(seed.wrapping_mul(104_729));
    while Instant::now() < until {
        let key = KEYS[random.next(4) as usize];
        let patience = MS(random.next(60) + 1);
        if random.next(6) == 0 {
            let fault = match random.next(7) {
                0 => Fault::Refuse,
                1 => Fault::LoseReply,
                2 => Fault::DelayRequest(MS(random.next(60))),
                3 => Fault::DelayReply(MS(random.next(60))),
                4 => Fault::Duplicate,
                5 => Fault::Straggle(MS(random.next(60))),
                _ => Fault::Hang,
            };
            faults.next(OPS[random.next(4) as usize], fault);
        }
        if random.next(20) == 0 {
            std::thread::sleep(MS(random.next(70)));
        }
        let pause = MS(random.next(12));
        let job = lock.key(key).wait(S(2)).patience(S(1));
        match random.next(10) {
            0..3 => {
                if let Ok(guard) = job.acquire().await {
                    sleep(pause).await;
                    drop(guard);
                }
            }
            3 => {
                if let Ok(Ok(guard)) = timeout(patience, job.acquire()).await {
                    let _ = timeout(patience, guard.extend(MS(50 + random.next(100)))).await;
                    let _ = timeout(patience, guard.set_value("x", S(1))).await;
                    let _ = timeout(patience, guard.release()).await;
                }
            }
            4 => _ = timeout(patience, job.synchronized(sleep(pause))).await,
            5 => _ = job.try_acquire().await,
            6 => _ = timeout(patience, lock.rw(key).wait(S(2)).read()).await.map(|guard| guard.map(drop)),
            7 => _ = timeout(patience, lock.all(["d", "a"]).wait(S(2)).acquire()).await,
            8 => _ = timeout(patience, lock.any(["b", "c"]).wait(S(2)).acquire()).await,
            _ => {
                let job = job.max_hold(MS(50 + random.next(50))).min_hold(MS(random.next(50)));
                if let Ok(guard) = job.acquire().await {
                    sleep(patience).await;
                    drop(guard);
                }
            }
        }
    }
}

fn run_chaos(fairness: Fairness, seed: u64) {
    let until = Instant::now() + CHAOS;
    let store = MemoryLock::new();
    let runtimes =
        [2, 2].map(|threads| Builder::new_multi_thread().worker_threads(threads).enable_all().build().unwrap());
    let (backend, faults) = Faulty::new(store.clone());
    let lock = runtimes[0].block_on(async { Locker::builder(backend).ttl(MS(50)).fairness(fairness).build().unwrap() });
    let tasks: Vec<_> = (0..24_u64)
        .map(|n| runtimes[n as usize % 2].spawn(chaos(lock.clone(), faults.clone(), seed * 100 + n, until)))
        .collect();
    runtimes[0].block_on(async {
        for (n, task) in tasks.into_iter().enumerate() {
            match timeout(END, task).await {
                Ok(done) => done.unwrap(),
                Err(_) => panic!("task {n} hangs: {:?}", lock.stats()),
            }
        }
        faults.clear();
        if timeout(END, until_quiet(&lock)).await.is_err() {
            panic!("never quiet: {:?}", lock.stats());
        }
        assert_eq!(lock.stats(), Stats::default());
        for key in KEYS {
            let guard = timeout(S(20), other(&store).acquire(key)).await;
            assert!(matches!(guard, Ok(Ok(_))), "{key}: {guard:?}");
        }
        for key in KEYS {
            let guard = timeout(S(20), lock.acquire(key)).await;
            assert!(matches!(guard, Ok(Ok(_))), "{key}: {guard:?}");
        }
    });
}

#[test]
fn with_bounded_hand_off() {
    seeds(1).for_each(|seed| run_chaos(Fairness::Bounded, seed));
}

#[test]
fn with_strict_order() {
    seeds(1).for_each(|seed| run_chaos(Fairness::Strict, seed));
}

/// The locker shuts down, or its runtime ends, while tasks use it.
#[test]
fn while_a_locker_or_its_runtime_ends() {
    let end = Instant::now() + CHAOS;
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
            let (lock, mut random) = (lock.clone(), Random(round * 31 + n));
            async move {
                loop {
                    let (at, op) = (random.next(4), random.next(6));
                    let key = KEYS[at as usize];
                    let outcome = match op {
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
                    match outcome {
                        Ok(()) => {}
                        Err(error) => return error,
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
