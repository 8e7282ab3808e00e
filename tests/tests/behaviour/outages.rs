//! Outages of the store: how long calls retry, how the log reports them, and what must not count as one.

use std::{assert_matches, pin::pin, time::Duration};

use tasklock::{
    LockError, Locker, Ttl, Wait,
    testing::{Fault, Faulty, Op, poll_times, until_quiet},
};
use tasklock_tests::{
    Seen, faulty, faulty_with,
    local::{faulty_memory_and_files, files},
    logged, other, poll_once,
    servers::Folder,
};
use tokio::{
    task::{JoinSet, yield_now},
    time::{Instant, sleep, timeout},
};

const S: fn(u64) -> Duration = Duration::from_secs;
const MS: fn(u64) -> Duration = Duration::from_millis;

/// The log lines above debug level.
fn lines(log: &Seen) -> Vec<String> {
    log.lines().into_iter().filter(|line| !line.starts_with("DEBUG") && !line.starts_with("TRACE")).collect()
}

#[tokio::test(start_paused = true)]
async fn hundreds_of_failed_acquisitions_write_few_log_lines() {
    let (log, _gathering) = logged();
    let (lock, faults, _) = faulty();
    for op in [Op::TryAcquire, Op::Release] {
        faults.always(op, Fault::LoseReply);
    }
    let mut tasks = JoinSet::new();
    for n in 0..200 {
        let lock = lock.clone();
        tasks.spawn(async move { lock.acquire(format!("job:{n}")).await.unwrap_err() });
    }
    tasks.join_all().await;
    let during = lines(&log);
    assert!((1..=4).contains(&during.len()), "{} lines: {:?}", during.len(), &during[..during.len().min(6)]);
    assert!(during.iter().all(|line| line.contains("the store fails")), "{during:?}");

    // The log reports the end of the outage without any further call by a user.
    faults.clear();
    tokio::time::sleep(S(60)).await;
    let after = lines(&log).split_off(during.len());
    assert_matches!(&after[..], [line] if line.starts_with("INFO") && line.contains("answers again"));
}

#[tokio::test(start_paused = true)]
async fn failed_releases_write_few_log_lines() {
    let (log, _gathering) = logged();
    let (lock, faults, _) = faulty();
    let mut guards = Vec::new();
    for n in 0..100 {
        guards.push(lock.acquire(format!("job:{n}")).await.unwrap());
    }
    faults.always(Op::Release, Fault::Refuse);
    drop(guards);
    until_quiet(&lock).await;
    assert!((1..=4).contains(&lines(&log).len()), "{} lines: {:?}", lines(&log).len(), lines(&log).last());
}

/// An outage of an hour writes at most 10 lines, not one for each failed call.
#[tokio::test(start_paused = true)]
async fn a_long_outage_is_summarized_at_growing_intervals() {
    let (log, _gathering) = logged();
    let (lock, faults, _) = faulty_with(|b| b.ttl(Ttl::Never));
    let _guard = lock.acquire("job").await.unwrap();
    faults.always(Op::Renew, Fault::Refuse);
    tokio::time::sleep(S(3600)).await;
    let lines = lines(&log);
    assert!((5..=10).contains(&lines.len()), "{lines:?}");
    assert!(faults.count(Op::Renew) > 100);
}

/// One call in ten fails. That counts as one long outage.
#[tokio::test(start_paused = true)]
async fn a_store_that_fails_now_and_then_does_not_fill_the_log() {
    let (log, _gathering) = logged();
    let (lock, faults, _) = faulty();
    for n in 0..1000 {
        if n % 10 == 0 {
            faults.next(Op::TryAcquire, Fault::Refuse);
        }
        drop(lock.acquire("job").await.unwrap());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!((1..=6).contains(&lines(&log).len()), "{:?}", lines(&log));
}

/// The store never fails here. A call for several keys is cancelled, and a waiter for one of them times out.
#[tokio::test(start_paused = true)]
async fn contention_after_a_cancelled_step_is_no_outage() {
    let folder = Folder::new();
    let (backend, faults) = Faulty::new(files(folder.path()));
    let lock = Locker::new(backend).unwrap();
    let _held = lock.acquire("a").await.unwrap();
    let waiting = tokio::spawn({
        let lock = lock.clone();
        async move { lock.key("a").wait(S(5)).acquire().await }
    });
    while lock.stats().queued_keys == 0 {
        yield_now().await;
    }
    faults.next(Op::TryAcquireAll, Fault::DelayReply(MS(10)));
    let all = lock.all(["a", "b"]);
    assert!(poll_times(pin!(all.acquire_if_free()), 1).await.is_none());
    let outcome = waiting.await.unwrap();
    assert_matches!(outcome, Err(LockError::Timeout { .. }));
}

/// A call failed long ago, for a waiter that has left.
#[tokio::test(start_paused = true)]
async fn an_old_failure_of_the_first_waiter_is_no_outage() {
    let (lock, faults, _) = faulty();
    let _held = lock.acquire("job").await.unwrap();
    faults.next(Op::TryAcquire, Fault::Refuse);
    let short = lock.key("job").ttl(S(5));
    let before = faults.count(Op::TryAcquire);
    let mut first = Box::pin(short.acquire());
    assert!(!poll_once(first.as_mut()));
    let waiting = tokio::spawn({
        let lock = lock.clone();
        async move { lock.key("job").wait(S(600)).acquire().await }
    });
    while faults.count(Op::TryAcquire) == before {
        yield_now().await;
    }
    sleep(MS(1)).await;
    drop(first);
    let outcome = waiting.await.unwrap();
    assert_matches!(outcome, Err(LockError::Timeout { .. }), "after 10 minutes with a store that answers: {outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn a_short_lease_after_an_outage() {
    let (lock, faults, _) = faulty_with(|b| b.ttl(MS(50)));
    for _ in 0..12 {
        faults.next(Op::TryAcquire, Fault::Refuse);
    }
    // The first waiter meets the failures, and then cancels.
    let long = lock.key("job").ttl(S(30));
    let mut first = Box::pin(long.acquire());
    assert!(!poll_once(first.as_mut()));
    let next = tokio::spawn({
        let lock = lock.clone();
        async move { lock.acquire("job").await }
    });
    while faults.count(Op::TryAcquire) < 12 {
        sleep(MS(1)).await;
    }
    yield_now().await;
    drop(first);
    let outcome = timeout(S(60), next).await.expect("an end").unwrap();
    assert!(outcome.is_ok(), "the store answers: {:?}, {} attempts", outcome, faults.count(Op::TryAcquire));
}

/// The caller has cancelled, and the store still fails.
#[tokio::test(start_paused = true)]
async fn a_cancelled_step_is_not_repeated() {
    let folder = Folder::new();
    let (backend, faults) = Faulty::new(files(folder.path()));
    let lock = Locker::new(backend).unwrap();
    faults.always(Op::TryAcquireAll, Fault::Refuse);
    assert!(poll_times(pin!(lock.all(["a", "b"]).acquire()), 1).await.is_none());
    sleep(MS(1)).await;
    let before = faults.count(Op::TryAcquireAll);
    sleep(S(5)).await;
    let more = faults.count(Op::TryAcquireAll) - before;
    assert!(more <= 2, "{} more attempts after the call was cancelled", more / 2);
}

/// `any` and a reader inside a reader begin with a try, even if they may wait.
#[tokio::test(start_paused = true)]
async fn a_call_that_may_wait_retries_for_its_patience() {
    for kind in ["key", "any", "inner reader"] {
        for (wait, expected) in [(Wait::Forever, S(10)..S(12)), (Wait::For(S(4)), S(4)..S(5)), (Wait::Try, S(0)..S(1))]
        {
            let (lock, faults, _) = faulty_with(|builder| builder.wait(wait));
            let reader = lock.rw("a").reader();
            let call = async {
                faults.always(Op::TryAcquire, Fault::Refuse);
                match kind {
                    "key" => lock.acquire("b").await,
                    "any" => lock.any(["b", "c"]).acquire().await,
                    _ => reader.acquire().await,
                }
            };
            let start = Instant::now();
            let outcome = reader.clone().synchronized(call).await.unwrap();
            assert_matches!(outcome, Err(LockError::Backend(_)), "{kind}, {wait:?}: {outcome:?}");
            assert!(expected.contains(&start.elapsed()), "{kind}, {wait:?}: {:?}", start.elapsed());
        }
    }
}

/// The tries of 200 held keys take 20 s, so the outages begin before, at and after the age of `patience`.
#[tokio::test(start_paused = true)]
async fn the_patience_of_any_begins_with_the_outage() {
    let keys: Vec<String> = (0..200).map(|n| format!("job:{n}")).collect();
    for begins in [S(0), S(8), S(15)] {
        let (lock, faults, store) = faulty();
        let held = other(&store).all(&keys).acquire().await.unwrap();
        faults.always(Op::TryAcquire, Fault::DelayReply(MS(100)));
        let outage = async {
            sleep(begins).await;
            faults.always(Op::TryAcquire, Fault::Refuse);
            sleep(S(8)).await;
            faults.clear();
            drop(held);
        };
        let any = lock.any(&keys);
        let (outcome, ()) = tokio::join!(any.acquire(), outage);
        assert!(outcome.is_ok(), "{begins:?}: {outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_try_that_is_retried_gets_its_whole_ttl() {
    let (lock, faults, _) = faulty();
    let jobs = lock.any(["a", "b"]).ttl(S(10));
    let mut acquiring = pin!(jobs.acquire());
    faults.always(Op::TryAcquire, Fault::Refuse);
    timeout(S(2), &mut acquiring).await.unwrap_err();

    faults.clear();
    let guard = acquiring.await.unwrap();

    assert!(guard.remaining() > S(9), "{:?}", guard.remaining());
}

#[tokio::test(start_paused = true)]
async fn any_makes_three_attempts_without_patience() {
    let (lock, faults, _) = faulty_with(|builder| builder.patience(Duration::ZERO));
    faults.always(Op::TryAcquire, Fault::Refuse);
    assert_matches!(lock.any(["a", "b"]).acquire().await, Err(LockError::Backend(_)));
    assert_eq!(faults.count(Op::TryAcquire), 3);
}

/// Acquires one key or several, and waits for a second.
async fn error_after_a_second(lock: &Locker, keys: &[&str]) -> LockError {
    lock.all(keys.iter().copied()).wait(S(1)).acquire().await.unwrap_err()
}

#[tokio::test(start_paused = true)]
async fn without_a_queue_only_a_long_lag_is_overload() {
    for keys in [&["a"][..], &["a", "b"]] {
        for (lag, is_overload) in [(MS(30), false), (MS(200), true), (S(2), true)] {
            for (lock, faults) in faulty_memory_and_files(&Folder::new(), |builder| builder) {
                // These renewals keep a timer running, and show that the store answers.
                let _renewed = lock.key("other").renew(tasklock::Renew::Every(MS(10))).acquire().await.unwrap();
                faults.always(Op::TryAcquire, Fault::Hang);
                faults.always(Op::TryAcquireAll, Fault::Hang);
                let stall = async {
                    sleep(MS(695)).await;
                    tokio::time::advance(lag).await;
                };
                let (error, ()) = tokio::join!(error_after_a_second(&lock, keys), stall);
                assert_eq!(error.is_overloaded(), is_overload, "{keys:?}, {lag:?}: {error}");
                assert!(!error.is_contended() && !error.to_string().contains("0 are waiting"), "{error}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_wait_names_the_last_error_of_the_store() {
    for (lock, faults) in faulty_memory_and_files(&Folder::new(), |builder| builder) {
        faults.always(Op::TryAcquire, Fault::Refuse);
        let LockError::Backend(cause) = lock.acquire_if_free("other").await.unwrap_err() else { panic!("no outage") };
        faults.always(Op::TryAcquire, Fault::Hang);
        faults.always(Op::TryAcquireAll, Fault::Hang);
        for keys in [&["a", "b"][..], &["c", "d"], &["e"]] {
            let message = error_after_a_second(&lock, keys).await.to_string();
            assert_eq!(message.matches(&cause.to_string()).count(), 1, "{message}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failures_of_another_key_leave_a_timeout_as_it_is() {
    let (lock, faults, store) = faulty();
    let _held = other(&store).acquire("a").await.unwrap();
    let failure = async {
        sleep(MS(10)).await;
        faults.always(Op::TryAcquire, Fault::Refuse);
        lock.acquire_if_free("b").await.unwrap_err();
    };
    let (error, ()) = tokio::join!(error_after_a_second(&lock, &["a"]), failure);
    assert!(error.is_contended(), "{error}");
}
