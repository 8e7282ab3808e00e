//! A locker that starts while its store is down.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use tasklock::{
    __private::{Expected, start_offline, warn},
    Locker, LockerBuilder, LossReason, MemoryLock,
    backend::{AsyncLock as _, BackendError, Extensions, register_scheme},
    connect,
    testing::{Fault, Faults, Faulty, Op},
};
use tasklock_tests::{Polled, logged, other};
use tokio::time::{Instant, sleep, timeout};

const S: fn(u64) -> Duration = Duration::from_secs;

/// Gives the error of the next attempts to connect, or the backend.
struct Store {
    outcome: Mutex<Result<Option<LockerBuilder>, BackendError>>,
    attempts: AtomicU32,
}

impl Store {
    async fn down() -> (Arc<Self>, LockerBuilder) {
        let outcome = Mutex::new(Err(BackendError::unknown("no route")));
        let store = Arc::new(Store { outcome, attempts: AtomicU32::new(0) });
        let capabilities = MemoryLock::new().capabilities().clone();
        let expected = Expected { capabilities, extensions: |store| Extensions::default().with_values(store) };
        let own = store.clone();
        let builder = start_offline(
            expected,
            Box::new(move || {
                own.attempts.fetch_add(1, Relaxed);
                let mut outcome = own.outcome.lock().unwrap();
                let outcome = outcome.as_mut().map(Option::take).map_err(|error| error.clone().into());
                Box::pin(async {
                    warn("the address is insecure");
                    match outcome.transpose() {
                        Some(outcome) => outcome,
                        // The locker has rejected the only backend.
                        None => std::future::pending().await,
                    }
                })
            }),
        );
        (store, builder.await.unwrap())
    }

    fn fail(&self, error: BackendError) {
        *self.outcome.lock().unwrap() = Err(error);
    }

    fn come_up(&self, backend: impl tasklock::backend::AsyncLock) -> Faults {
        let (backend, faults) = Faulty::new(backend);
        *self.outcome.lock().unwrap() = Ok(Some(Locker::builder(backend)));
        faults
    }
}

#[tokio::test(start_paused = true)]
async fn calls_fail_with_the_last_cause_until_the_store_works() {
    let (log, _gathering) = logged();
    let (store, builder) = Store::down().await;
    let lock = builder.build().unwrap();
    let start = Instant::now();
    let error = lock.synchronized("job", async { panic!("runs without a lock") }).await.unwrap_err();
    assert!(error.is_retryable() && error.to_string().contains("no route"), "{error}");
    assert!((S(9)..S(12)).contains(&start.elapsed()), "the patience is 10 s");

    store.fail(BackendError::fatal("wrong password"));
    sleep(S(60)).await;
    for error in [lock.ping().await.unwrap_err(), lock.acquire("job").await.unwrap_err()] {
        assert!(!error.is_retryable() && error.to_string().contains("wrong password"), "{error}");
    }
    let faults = store.come_up(MemoryLock::new());
    sleep(S(11)).await;
    let guard = lock.acquire("job").await.unwrap();
    for line in ["starting offline, so", "the store fails", "still offline", "connected after"] {
        assert!((1..=2).contains(&log.count(line)), "{line}: {:?}", log.lines());
    }
    assert_eq!(log.count("the address is insecure"), 1);
    faults.lose(faults.calls()[0].lease_id, LossReason::Revoked);
    timeout(S(1), guard.lost()).await.expect("the locker listens to its new backend");
}

#[tokio::test(start_paused = true)]
async fn leaders_shards_and_schedules_wait_for_the_store() {
    let (store, builder) = Store::down().await;
    let lock = builder.build().unwrap();
    let started = Mutex::new(Vec::new());
    let work = |name| {
        started.lock().unwrap().push(name);
        sleep(S(3600))
    };
    let recovery = async {
        sleep(S(600)).await;
        assert!(started.lock().unwrap().is_empty());
        Ok(store.come_up(MemoryLock::new()))
    };
    let schedule = async {
        #[cfg(feature = "cron")]
        {
            let schedule = lock.schedule("job", "* * * * *", "UTC")?.starting_at(std::time::SystemTime::now());
            schedule.until(sleep(S(900))).run(|_| work("job")).await?;
        }
        Ok(())
    };
    let leader = lock.leader("leader").until(sleep(S(900))).run(|_| work("leader"));
    let shards = lock.shards("shards", 1).until(sleep(S(900))).run(|_| work("shard"));
    tokio::try_join!(leader, shards, schedule, recovery).unwrap();
    assert_eq!(started.lock().unwrap().len(), 2 + usize::from(cfg!(feature = "cron")), "{started:?}");
}

#[tokio::test(start_paused = true)]
async fn a_waiter_from_before_polls_if_the_real_backend_does_not_notify() {
    let (store, builder) = Store::down().await;
    let (lock, memory) = (builder.build().unwrap(), MemoryLock::new());
    let guard = other(&memory).acquire("job").await.unwrap();
    let release = async {
        let faults = store.come_up(Polled::new(memory));
        sleep(S(3)).await;
        drop(guard);
        faults
    };
    let (acquired, faults) = tokio::join!(timeout(S(6), lock.acquire("job")), release);
    acquired.unwrap().unwrap().check().unwrap();
    assert_eq!(faults.count(Op::Wait), 0);
}

#[tokio::test(start_paused = true)]
async fn the_limit_of_the_real_backend_applies_unless_the_user_has_set_one() {
    for own in [None, Some(3)] {
        let (store, builder) = Store::down().await;
        let lock = own.into_iter().fold(builder, LockerBuilder::max_in_flight).build().unwrap();
        let faults = store.come_up(Polled::new(MemoryLock::new()));
        faults.always(Op::TryAcquire, Fault::Hang);
        timeout(S(2), join_all((0..200).map(|key| lock.acquire(format!("job:{key}"))))).await.unwrap_err();
        assert_eq!(faults.count(Op::TryAcquire), own.unwrap_or(64));
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_or_a_drop_ends_the_attempts() {
    for shuts_down in [true, false] {
        let (store, builder) = Store::down().await;
        let lock = builder.build().unwrap();
        lock.acquire_if_free("job").await.unwrap_err();
        sleep(S(60)).await;
        let attempts = store.attempts.load(Relaxed);
        assert!((30..70).contains(&attempts), "{attempts}");
        if shuts_down {
            assert_eq!(lock.shutdown().await.unconfirmed, 0);
        } else {
            drop(lock);
        }
        sleep(S(60)).await;
        assert!(store.attempts.load(Relaxed) <= attempts + 1 && Arc::strong_count(&store) == 1);
    }
}

#[tokio::test]
async fn a_local_store_ignores_the_parameter_and_a_registered_scheme_keeps_its_own() {
    connect("memory:?start_offline=true").await.unwrap().ping().await.unwrap();
    let error = connect("memory:?start_offline=yes").await.unwrap_err();
    assert!(error.to_string().contains("write `true` or `false`"), "{error}");
    let registered = register_scheme("lazy", |address| {
        assert_eq!(address.take("start_offline").as_deref(), Some("maybe"));
        async { Ok(Locker::builder(MemoryLock::new())) }
    });
    registered.unwrap();
    connect("lazy://host?start_offline=maybe").await.unwrap();
}

/// Runs a leader, shards and a schedule for ten minutes. Returns for each whether it has worked, or when it has failed.
async fn run_services(lock: &Locker) -> Vec<Result<bool, Duration>> {
    let start = Instant::now();
    let run = async |service| {
        let runs = AtomicU32::new(0);
        let work = || {
            runs.fetch_add(1, Relaxed);
            sleep(S(600))
        };
        let stop = sleep(S(600));
        let ended = match service {
            0 => lock.leader("leader").until(stop).run(|_| work()).await,
            #[cfg(feature = "cron")]
            2 => lock.schedule("job", "@daily", "UTC").unwrap().catch_up().until(stop).run(|_| work()).await,
            _ => lock.shards("shards", 1).until(stop).run(|_| work()).await,
        };
        ended.map(|()| runs.into_inner() > 0).map_err(|_| start.elapsed())
    };
    join_all((0..2 + usize::from(cfg!(feature = "cron"))).map(run)).await
}

#[tokio::test(start_paused = true)]
async fn services_outlast_a_store_that_comes_up_before_its_schema() {
    let (store, builder) = Store::down().await;
    let lock = builder.build().unwrap();
    store.fail(BackendError::fatal("no schema"));
    let migration = async {
        sleep(S(60)).await;
        let once = lock.once("once", S(1));
        timeout(S(1), once.run(async {})).await.expect("`once` does not retry").unwrap_err();
        store.come_up(MemoryLock::new());
    };
    let (ended, ()) = tokio::join!(run_services(&lock), migration);
    assert!(ended.iter().all(|ended| *ended == Ok(true)), "{ended:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lasting_refusal_ends_the_services() {
    let (store, builder) = Store::down().await;
    store.fail(BackendError::fatal("wrong password"));
    let ended = run_services(&builder.build().unwrap()).await;
    assert!(ended.iter().all(|ended| ended.is_err_and(|after| (S(120)..S(150)).contains(&after))), "{ended:?}");
}

#[tokio::test(start_paused = true)]
async fn an_unmet_demand_ends_the_services_at_once() {
    let (store, builder) = Store::down().await;
    let lock = builder.demand(tasklock::Demand::default().fair()).build().unwrap();
    store.come_up(Polled::new(MemoryLock::new()));
    let ended = run_services(&lock).await;
    assert!(ended.iter().all(|ended| ended.is_err_and(|after| after < S(20))), "{ended:?}");
}
