//! Everything that begins ends in exactly one event, and every observer receives it.

use std::{
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use tasklock::{
    LockError, Locker, LossReason, MemoryLock, Observed, Observer, connector_from_env,
    testing::{Fault, Faults, Faulty, Op, lose},
};
use tasklock_tests::{
    Random, Seen, child::in_own_process, eventually, faulty_with, local::files, logged, other, servers::Folder,
};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

const SECOND: Duration = Duration::from_secs(1);

/// The events of calls, jobs and leaders, in short.
#[derive(Clone, Default)]
struct Calls(Arc<Mutex<Vec<String>>>);

impl Calls {
    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().unwrap())
    }

    #[track_caller]
    fn had_one(&self, keys: usize, outcome: &str) {
        assert_eq!(self.take(), [format!("start {keys}"), format!("end {keys} {outcome}")]);
    }

    fn take_of(&self, subject: &str) -> Vec<String> {
        self.take().iter().filter_map(|line| line.strip_prefix(subject)).map(|rest| rest.trim().to_owned()).collect()
    }
}

impl Observer for Calls {
    fn observe(&self, event: &Observed<'_>) {
        self.0.lock().unwrap().push(match event {
            Observed::AcquireStarted { keys, .. } => format!("start {}", keys.len()),
            Observed::AcquireEnded { keys, outcome, .. } => format!("end {} {outcome:?}", keys.len()),
            Observed::JobStarted { .. } => "job start".to_owned(),
            Observed::JobEnded { outcome, .. } => format!("job {outcome:?}"),
            Observed::CampaignStarted { .. } => "leader campaign".to_owned(),
            Observed::TermStarted { .. } => "leader term".to_owned(),
            Observed::TermEnded { led, .. } => format!("leader led {led:?}"),
            _ => return,
        });
    }
}

fn watched() -> (Locker, Calls, Faults, MemoryLock) {
    let calls = Calls::default();
    let (lock, faults, store) = faulty_with(|builder| builder.add_observer(calls.clone()));
    (lock, calls, faults, store)
}

/// Makes one call of this kind on the key `a`, and drops its guard.
async fn call(lock: &Locker, kind: &str, wait: Duration) -> Result<(), LockError> {
    match kind {
        "key" => lock.key("a").wait(wait).acquire().await.map(drop),
        "semaphore" => lock.semaphore("a", 1).wait(wait).acquire().await.map(drop),
        "reader" => lock.rw("a").wait(wait).read().await.map(drop),
        "reentrant" => lock.reentrant("a", "me").wait(wait).acquire().await.map(drop),
        "pool" => lock.pool("p").wait(wait).acquire().await.map(drop),
        "all" => lock.all(["a", "b"]).wait(wait).acquire().await.map(drop),
        "any" => lock.any(["a", "b"]).wait(wait).acquire().await.map(drop),
        _ => unreachable!(),
    }
}

const KINDS: [(&str, usize); 7] =
    [("key", 1), ("semaphore", 1), ("reader", 1), ("reentrant", 1), ("pool", 1), ("all", 2), ("any", 2)];

#[tokio::test(start_paused = true)]
async fn each_kind_of_call_has_one_start_and_one_end() {
    for (kind, keys) in KINDS {
        let (lock, calls, faults, store) = watched();
        let there = other(&store);
        there.pool("p").extend(["m"]).await.unwrap();
        call(&lock, kind, SECOND).await.unwrap();
        calls.had_one(keys, "Acquired");

        let held = (there.all(["a", "b"]).acquire().await.unwrap(), there.pool("p").acquire().await.unwrap());
        call(&lock, kind, Duration::ZERO).await.unwrap_err();
        calls.had_one(keys, "Held");
        call(&lock, kind, SECOND).await.unwrap_err();
        calls.had_one(keys, "Timeout");
        timeout(SECOND, call(&lock, kind, 9 * SECOND)).await.unwrap_err();
        calls.had_one(keys, "Cancelled");
        drop(held);
        sleep(SECOND).await;

        faults.always(Op::TryAcquire, Fault::Fatal);
        call(&lock, kind, SECOND).await.unwrap_err();
        calls.had_one(keys, "Backend");
        lock.shutdown().await;
        call(&lock, kind, SECOND).await.unwrap_err();
        calls.had_one(keys, "ShutDown");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadlock_is_an_end_and_an_invalid_call_has_no_events() {
    let (lock, calls, ..) = watched();
    lock.synchronized("a", async { lock.acquire("a").await.unwrap_err() }).await.unwrap();
    assert_eq!(calls.take(), ["start 1", "end 1 Acquired", "start 1", "end 1 Other"]);
    lock.acquire("").await.unwrap_err();
    lock.key("a").ttl(Duration::ZERO).acquire().await.unwrap_err();
    assert_eq!(calls.take(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn starts_and_ends_balance_under_cancellations_and_faults() {
    let seen = Seen::default();
    let (lock, faults, _) = faulty_with(|builder| builder.add_observer(seen.clone()));
    lock.pool("p").extend(["m", "n"]).await.unwrap();
    let (mut random, mut tasks) = (Random::new(39), JoinSet::new());
    for _ in 0..600 {
        let delay = Duration::from_millis(random.next(9));
        let fault = [Fault::DelayReply(delay), Fault::DelayRequest(delay), Fault::LoseReply, Fault::Fatal];
        faults.next([Op::TryAcquire, Op::Release][random.next(2) as usize], fault[random.next(4) as usize]);
        let (lock, kind) = (lock.clone(), KINDS[random.next(7) as usize].0);
        let [wait, patience] = [(); 2].map(|()| Duration::from_millis(random.next(200)));
        tasks.spawn(async move { drop(timeout(patience, call(&lock, kind, wait)).await) });
        sleep(Duration::from_millis(random.next(100))).await;
    }
    tasks.join_all().await;
    sleep(600 * SECOND).await;
    assert_eq!((seen.count("AcquireStarted"), seen.count("AcquireEnded")), (600, 600));
    assert!(seen.count("Cancelled") > 0 && seen.count("NotReleased") > 0);
    let starting = |word| seen.lines().iter().filter(|line| line.starts_with(word)).count();
    assert_eq!(starting("acquired"), starting("released") + starting("NotReleased") + starting("lost"));
}

#[tokio::test(start_paused = true)]
async fn each_failed_call_to_the_store_names_its_operation() {
    // Unlike memory, files grant several keys in one step.
    let (seen, folder) = (Seen::default(), Folder::new());
    let (backend, faults) = Faulty::new(files(folder.path()));
    let lock = Locker::builder(backend).add_observer(seen.clone()).build().unwrap();
    [Op::TryAcquireAll, Op::Renew, Op::Ping].into_iter().for_each(|op| faults.next(op, Fault::Refuse));
    drop(lock.all(["a", "b"]).acquire().await.unwrap());
    faults.next(Op::TryAcquire, Fault::Refuse);
    let guard = lock.acquire("job").await.unwrap();
    sleep(15 * SECOND).await;
    lock.ping().await.unwrap_err();
    faults.next(Op::Release, Fault::Fatal);
    guard.release().await.unwrap_err();
    let failed = ["acquisition", "renewal", "release", "other"].map(|name| seen.count(&format!("operation: {name:?}")));
    assert_eq!((failed, seen.count("NotReleased")), ([2, 1, 1, 1], 1), "{:?}", seen.lines());
}

#[tokio::test(start_paused = true)]
async fn each_call_of_a_job_has_one_outcome() {
    let (lock, calls, ..) = watched();
    let job = lock.once("report", std::time::UNIX_EPOCH);
    job.run_result(async { Err::<(), _>(LockError::NoLocker) }).await.unwrap_err();
    let panics = job.clone();
    tokio::spawn(async move { panics.run(async { panic!("a bug in the job") }).await.map(drop) }).await.unwrap_err();
    timeout(SECOND, job.run(pending::<()>())).await.unwrap_err();
    let held = lock.acquire("report").await.unwrap();
    _ = job.clone().no_wait().run(async {}).await.unwrap();
    drop(held);
    for _ in 0..2 {
        _ = job.run(async {}).await.unwrap();
    }
    let outcomes = ["Failed", "Failed", "Cancelled", "Running", "Ran", "Done"];
    assert_eq!(calls.take_of("job"), outcomes.map(|outcome| ["start", outcome]).concat());
}

#[tokio::test(start_paused = true)]
async fn a_term_ends_with_a_loss_and_with_a_dropped_campaign() {
    let (lock, calls, ..) = watched();
    let leader = lock.leader("billing");
    let campaign = leader.until(pending::<()>()).run(|_| pending());
    let disturb = async {
        sleep(SECOND).await;
        lose(&lock, "billing", LossReason::Revoked);
        sleep(5 * SECOND).await;
    };
    tokio::select! { _ = campaign => unreachable!(), () = disturb => {} }
    assert_eq!(calls.take_of("leader"), ["campaign", "term", "led 1s", "term", "led 3s"]);
}

#[tokio::test]
async fn each_observer_gets_the_events_although_another_one_panics() {
    struct Panics;
    impl Observer for Panics {
        fn observe(&self, _: &Observed<'_>) {
            panic!("a bug in the observer");
        }
    }
    let seen = [(); 2].map(|()| Seen::default());
    let builder = tasklock::connector("memory:").await.unwrap().add_observer(seen[0].clone());
    let builder = builder.add_observer(Panics).add_observer(seen[1].clone());
    drop(builder.build().unwrap().acquire("job").await.unwrap());
    assert_eq!(seen.map(|seen| seen.count("acquired job")), [1, 1]);
}

#[test]
fn an_observer_leaves_is_debug_on_and_its_keys_are_redacted() {
    let body = async || {
        let ((log, _gathering), seen) = (logged(), Seen::default());
        let lock = connector_from_env().await.unwrap().add_observer(seen.clone()).redact_keys().build().unwrap();
        let guard = lock.acquire("patient:ada").await.unwrap();
        assert!(guard.remaining() <= 7 * SECOND);
        assert!(lock.all(["patient:ada", "patient:bob"]).acquire_if_free().await.unwrap().is_none());
        drop(guard);
        eventually("the release", async || log.count("Released {") == 1).await;
        assert_eq!((log.count("Acquired {"), log.count("outcome: Held"), seen.count("acquired")), (1, 1, 1));
        assert_eq!(log.count("patient"), 0, "{:?}", log.lines());
    };
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let variables = [("TASKLOCK_URL", "memory:"), ("IS_DEBUG", "true"), ("DEFAULT_LOCK_DURATION_SEC", "7")];
    in_own_process(|child| _ = child.envs(variables), || runtime().block_on(body()));
}
