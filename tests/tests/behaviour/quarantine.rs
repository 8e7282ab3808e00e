//! A store that grants no new lock for a while, because it may have lost some.

use std::{
    future::{Future, pending},
    sync::Arc,
    time::Duration,
};

use tasklock::{
    LockError, Renew, Ticket, Ttl,
    locks::Once,
    testing::{Fault, Faults, Op},
};
use tasklock_tests::{faulty, faulty_with, logged};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

const S: fn(u64) -> Duration = Duration::from_secs;
const LENGTH: Duration = Duration::from_secs(30);

fn begin(faults: &Faults) {
    for op in [Op::TryAcquire, Op::TryAcquireAll] {
        faults.always(op, Fault::Quarantine(LENGTH));
    }
}

/// Runs `call` from the start of a quarantine, and checks that it ends within 2 s after it.
async fn outlasts<T>(faults: &Faults, call: impl Future<Output = Result<T, LockError>>) -> T {
    begin(faults);
    let start = Instant::now();
    let quarantine = async {
        sleep(LENGTH).await;
        faults.clear();
    };
    let ((outcome, took), ()) = tokio::join!(async { (call.await, start.elapsed()) }, quarantine);
    let output = outcome.unwrap();
    assert!((LENGTH..LENGTH + S(2)).contains(&took), "{took:?}");
    output
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_wait_outlasts_it_whatever_its_patience() {
    for patience in [Duration::ZERO, S(10)] {
        let (lock, faults, _) = faulty_with(|builder| builder.patience(patience));
        lock.pool("pool").assign(["member"]).await.unwrap();
        outlasts(&faults, lock.synchronized("job", async {})).await;
        outlasts(&faults, lock.key("job").wait(S(40)).synchronized(async {})).await;
        outlasts(&faults, lock.rw("job").reader().synchronized(async {})).await;
        outlasts(&faults, lock.semaphore("job", 2).synchronized(async {})).await;
        outlasts(&faults, lock.pool("pool").synchronized(async {})).await;
        outlasts(&faults, lock.all(["a", "b"]).synchronized(async {})).await;
        outlasts(&faults, lock.any(["a", "b"]).synchronized(async {})).await;
        outlasts(&faults, lock.reentrant("job", "owner").synchronized(async {})).await;
        assert_eq!(outlasts(&faults, lock.once("job", S(86_400)).run(async {})).await, Once::Ran(()));
    }
}

#[tokio::test(start_paused = true)]
async fn so_do_calls_that_wait_for_admission() {
    let (lock, faults, _) = faulty_with(|builder| builder.max_in_flight(2).patience(S(1)));
    let calls = (0..200).map(|number| lock.synchronized(format!("job={number}"), async {}));
    outlasts(&faults, futures_util::future::try_join_all(calls)).await;
}

#[tokio::test(start_paused = true)]
async fn a_try_and_a_timed_wait_report_it_and_never_a_holder() {
    let ((lock, faults, _), (log, _gathering)) = (faulty(), logged());
    begin(&faults);
    for wait in [Duration::ZERO, S(3), S(10) + Duration::from_millis(100), S(15)] {
        let check = |outcome: Result<(), LockError>, start: Instant| {
            let error = outcome.unwrap_err();
            assert!(error.is_quarantined() && error.is_retryable() && !error.is_contended(), "{wait:?}: {error:?}");
            assert_eq!(error.retry_after(), Some(LENGTH));
            assert!((wait..wait + S(1)).contains(&start.elapsed()), "{wait:?}: {:?}", start.elapsed());
        };
        let start = Instant::now();
        check(lock.key("job").wait(wait).acquire().await.map(drop), start);
        let start = Instant::now();
        check(lock.all(["a", "b"]).wait(wait).acquire().await.map(drop), start);
        let start = Instant::now();
        check(lock.any(["a", "b"]).wait(wait).acquire().await.map(drop), start);
    }
    assert!(lock.try_synchronized("job", async {}).await.unwrap_err().is_quarantined());
    assert!(log.count("a restart, so it grants no new lock for another 30 s (quarantine); wait") > 0);
}

#[tokio::test(start_paused = true)]
async fn holders_values_and_tickets_go_on() {
    let (lock, faults, _) = faulty();
    let guard = lock.acquire("held").await.unwrap();
    let ticket = Ticket::new(S(3_600)).unwrap();
    lock.acquire("parked").await.unwrap().park(&ticket, "").await.unwrap();
    begin(&faults);
    let waiters = (0..2_000).map(|number| lock.acquire(format!("new={number}")));
    let meanwhile = async {
        sleep(LENGTH * 2).await;
        lock.value("held").set("value", Ttl::Never).await.unwrap();
        lock.ticket("parked", &ticket).resume().await.unwrap().release().await.unwrap();
        assert!(guard.is_held());
        faults.clear();
    };
    let (waited, ()) = tokio::join!(futures_util::future::try_join_all(waiters), meanwhile);
    waited.unwrap();
}

#[tokio::test(start_paused = true)]
async fn leaders_and_shards_start_after_it() {
    let (lock, faults, _) = faulty_with(|builder| builder.lock_delay(Duration::ZERO));
    let started = Arc::new(Notify::new());
    let work = || {
        started.notify_one();
        pending()
    };
    outlasts(&faults, lock.leader("leader").until(started.notified()).run(|_| work())).await;

    // Shards acquire in rounds of up to 5 s.
    begin(&faults);
    let shards = lock.shards("shards", 1);
    let (ran, ()) = tokio::join!(shards.until(started.notified()).run(|_| work()), async {
        sleep(LENGTH).await;
        faults.clear();
    });
    ran.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_holder_renews_as_soon_as_its_client_has_reconnected() {
    for (renew, renewals) in [(Renew::Auto, 1), (Renew::Off, 0)] {
        let (lock, faults, _) = faulty_with(|builder| builder.renew(renew));
        let _guard = lock.acquire("job").await.unwrap();
        faults.recheck();
        sleep(S(1)).await;
        assert_eq!(faults.count(Op::Renew), renewals);
    }
}
