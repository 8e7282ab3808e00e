//! Single calls. A reported success has happened, and what has happened is never reported as refused.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tasklock::{LockError, Locker, Ttl, When, backend::Applied};
use tokio::{join, time::sleep};

use super::{FAULTS, Fault, Kind, Process, Store, Verdict, rule, sweep, sweep_with};

const KEY: &str = "job";
/// After this time, each late request has arrived.
const SETTLED: Duration = Duration::from_secs(100);

/// `AsyncLock` gives a change no ID, so a backend must itself recognize the reply to a repeated request.
fn sweep_a_backend(scenario: impl AsyncFn(&Store, Process) -> Verdict) {
    let faults: Vec<_> = FAULTS.into_iter().filter(|fault| *fault != Fault::Repeated).collect();
    sweep_with(&faults, scenario);
}

/// `reported` is `None` if the process has died.
fn is_truthful(reported: &Option<Result<bool, LockError>>, has_happened: bool) -> Verdict {
    let holds = match reported {
        Some(Ok(says)) => *says == has_happened,
        Some(Err(LockError::Backend(error))) => error.applied() == Applied::Unknown || !has_happened,
        Some(Err(_)) => !has_happened,
        None => true,
    };
    rule(holds, &format!("the call reports {reported:?}, and it is {has_happened} that the change has happened"))
}

/// Makes the call while another process writes to the same record.
async fn beside_a_rival<T>(store: &Store, faulty: &Process, call: impl Future<Output = T>) -> Option<T> {
    let rival = store.healthy().lock;
    let writes = async {
        for _ in 0..3 {
            sleep(Duration::from_millis(60)).await;
            drop(rival.acquire_if_free(KEY).await.unwrap());
        }
    };
    let (reported, ()) = join!(faulty.network.live(call), writes);
    sleep(SETTLED).await;
    reported
}

async fn value(store: &Store) -> Option<String> {
    store.healthy().lock.value(KEY).get().await.unwrap()
}

#[test]
fn a_value_is_set() {
    sweep_a_backend(async |store, faulty| {
        let call = async { faulty.lock.value(KEY).set_if(When::Absent, "new", Ttl::Never).await };
        is_truthful(&beside_a_rival(store, &faulty, call).await, value(store).await.is_some())
    });
}

#[test]
fn a_value_is_deleted() {
    sweep_a_backend(async |store, faulty| {
        store.healthy().lock.value(KEY).set("old", Ttl::Never).await.unwrap();
        let call = async { faulty.lock.value(KEY).delete_if(When::Always).await };
        is_truthful(&beside_a_rival(store, &faulty, call).await, value(store).await.is_none())
    });
}

#[test]
fn a_holder_sets_a_value() {
    sweep_a_backend(async |store, faulty| {
        let call = async { faulty.lock.acquire(KEY).await?.set_value("new", Ttl::Never).await.map(|()| true) };
        is_truthful(&beside_a_rival(store, &faulty, call).await, value(store).await.is_some())
    });
}

#[test]
fn a_finished_body_has_not_lost_its_lock() {
    sweep_a_backend(async |store, faulty| {
        let ended = beside_a_rival(store, &faulty, faulty.lock.synchronized(KEY, async {})).await;
        rule(!matches!(ended, Some(Err(LockError::Lost { .. }))), &format!("it ends with {ended:?}"))
    });
}

#[test]
fn a_lock_is_broken() {
    sweep_a_backend(async |store, faulty| {
        let (first, second) = (store.healthy().lock, store.healthy().lock);
        let holder = first.acquire(KEY).await.unwrap();
        let waiter = tokio::spawn(async move { second.acquire(KEY).await.unwrap() });
        sleep(Duration::from_secs(1)).await;
        let reported = faulty.network.live(faulty.lock.break_lock(KEY)).await;
        sleep(SETTLED).await;
        is_truthful(&reported, !holder.is_held())?;
        drop(holder);
        // In memory, the second copy of the request is a second break.
        rule(waiter.await.unwrap().is_held() || store.kind == Kind::Memory, "the next holder loses its lock, too")
    });
}

fn tick() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_735_689_600)
}

fn sweep_forgetting(forget: impl AsyncFn(&Locker) -> Result<bool, LockError>) {
    sweep(async |store, faulty| {
        let healthy = store.healthy().lock;
        _ = healthy.once(KEY, tick()).run(async {}).await.unwrap();
        let reported = faulty.network.live(forget(&faulty.lock)).await;
        sleep(SETTLED).await;
        is_truthful(&reported, healthy.job(KEY).last_run().await.unwrap().is_none())
    });
}

#[test]
fn a_tick_is_forgotten() {
    sweep_forgetting(async |lock| lock.job(KEY).forget(tick()).await);
}

#[test]
fn a_job_is_forgotten() {
    sweep_forgetting(async |lock| lock.job(KEY).forget_all().await);
}
