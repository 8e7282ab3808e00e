//! Readers, writers and semaphores in the public API. The conformance suite tests them for each backend.

use std::{assert_matches, pin::pin, time::Duration};

use tasklock::{
    Demand, FencingToken, LockError, Locker, LossReason, MemoryLock, Renew, Wait,
    backend::{AcquireReply, AsyncLock as _, Busy},
    blocking,
    keys::Key,
    locks::ReleaseOutcome,
    testing::{Fault, Op, poll_times, until_quiet},
};
use tasklock_tests::{Polled, Script, faulty, is_lost, other};
use tokio::time::timeout;

const S: fn(u64) -> Duration = Duration::from_secs;

fn lock() -> Locker {
    Locker::new(MemoryLock::new()).unwrap()
}

fn without_modes() -> Locker {
    Locker::new(Script::new(|_| AcquireReply::Busy(Busy::default()))).unwrap()
}

fn unsupported<T>(outcome: Result<T, LockError>, what: &str) -> bool {
    matches!(outcome, Err(LockError::Unsupported { backend: "script", what: lacks, .. }) if lacks == what)
}

#[tokio::test]
async fn the_first_call_reports_an_unsupported_lock() {
    let lock = without_modes();
    assert!(unsupported(lock.rw("doc").read().await, "shared locks"));
    assert!(unsupported(lock.rw("doc").write().await, "shared locks"));
    assert!(unsupported(lock.semaphore("doc", 2).acquire_if_free().await, "permits"));
    for (demand, what) in [(Demand::new().shared(), "shared locks"), (Demand::new().permits(), "permits")] {
        let script = Script::new(|_| AcquireReply::Busy(Busy::default()));
        assert!(unsupported(Locker::builder(script).demand(demand.clone()).build(), what));
        assert!(Locker::builder(MemoryLock::new()).demand(demand).build().is_ok());
    }
}

#[tokio::test]
async fn the_first_call_reports_bad_input() {
    let lock = lock();
    let none = lock.semaphore("doc", 0).acquire().await.unwrap_err();
    assert_eq!(none.to_string(), "permits = 0: must be at least 1");
    assert_matches!(lock.rw("").read().await, Err(LockError::InvalidKey(_)));
    assert_matches!(lock.semaphore("", 1).acquire_if_free().await, Err(LockError::InvalidKey(_)));
    let short = lock.rw("doc").ttl(Duration::from_millis(1));
    assert_matches!(short.read().await, Err(LockError::InvalidOption(_)));
    assert_matches!(short.write().await, Err(LockError::InvalidOption(_)));
}

#[tokio::test(start_paused = true)]
async fn options_apply_to_readers_and_writers() {
    let (lock, _, store) = faulty();
    let doc = lock.rw("doc").wait(S(2));
    let writer = other(&store).acquire("doc").await.unwrap();
    assert_matches!(doc.read().await, Err(LockError::Timeout { waited, .. }) if waited >= S(2));
    assert_matches!(doc.write().await, Err(LockError::Timeout { waited, .. }) if waited >= S(2));
    drop(writer);
    until_quiet(&lock).await;
    let slots = lock.semaphore("doc", 1).wait(Wait::Try);
    let _one = slots.acquire().await.unwrap();
    assert_matches!(slots.acquire().await, Err(LockError::Held { .. }));
}

/// New readers, in this process and in others, do not starve a waiting writer.
#[tokio::test(start_paused = true)]
async fn a_writer_is_not_starved() {
    let store = MemoryLock::new();
    let (here, there) = (other(&store).rw("doc"), other(&store).rw("doc"));
    let mut last = here.read().await.unwrap();
    let mut writing = pin!(there.write());
    assert!(poll_times(writing.as_mut(), 1).await.is_none());
    assert!(here.read_if_free().await.unwrap().is_none(), "a reader overtook a waiting writer");
    let mut reading = pin!(here.read());
    assert!(poll_times(reading.as_mut(), 2).await.is_none());
    last = {
        drop(last);
        let writer = writing.await.unwrap();
        assert!(poll_times(reading.as_mut(), 2).await.is_none(), "a reader got the lock beside a writer");
        drop(writer);
        reading.await.unwrap()
    };
    assert!(last.is_held());
    drop(last);
    assert!(store.is_empty());
}

/// After a downgrade, waiting readers of all processes get the lock. A writer waits for all readers.
#[tokio::test(start_paused = true)]
async fn a_writer_becomes_a_reader() {
    let (queues, polls) = (MemoryLock::new(), MemoryLock::new());
    let polled = || Locker::new(Polled::new(polls.clone())).unwrap();
    for (here, there) in [(other(&queues), other(&queues)), (polled(), polled())] {
        let (here, there) = (here.rw("doc"), there.rw("doc"));
        let holder = here.write().await.unwrap();
        let token = holder.fencing_token();
        let mut waiting = (pin!(here.read()), pin!(there.read()));
        assert!(poll_times(waiting.0.as_mut(), 2).await.is_none());
        assert!(poll_times(waiting.1.as_mut(), 2).await.is_none());
        holder.downgrade().await.unwrap();
        holder.downgrade().await.expect("a reader stays a reader");
        let readers = (waiting.0.await.unwrap(), waiting.1.await.unwrap());
        assert_eq!(holder.fencing_token(), token);
        let mut writing = pin!(there.write());
        assert!(poll_times(writing.as_mut(), 3).await.is_none());
        drop(readers);
        assert!(
            timeout(S(20), writing.as_mut()).await.is_err(),
            "a writer got the lock beside the former writer, which still reads"
        );
        assert!(holder.is_held());
        assert_eq!(holder.release().await.unwrap(), ReleaseOutcome::Released);
        drop(writing.await.unwrap());
    }
}

/// The downgrade does not reach the store. The next renewal completes it, so that readers get the lock.
#[tokio::test(start_paused = true)]
async fn a_downgrade_survives_an_outage() {
    let (lock, faults, store) = faulty();
    let holder = lock.rw("doc").write().await.unwrap();
    faults.always(Op::Renew, Fault::Refuse);
    assert_matches!(holder.downgrade().await, Err(LockError::Backend(_)));
    let reader = other(&store).rw("doc");
    assert!(reader.read_if_free().await.unwrap().is_none());
    faults.clear();
    drop(timeout(S(10), reader.read()).await.expect("a renewal").unwrap());
    assert!(holder.is_held());
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_is_refused() {
    let doc = lock().rw("doc");
    let upgrade = doc.reader().synchronized(async { doc.write().await.map(drop) }).await.unwrap();
    assert_matches!(upgrade, Err(LockError::WouldDeadlock { .. }));
    let lock = lock();
    let permit = lock.semaphore("slots", 2).acquire().await.unwrap();
    assert_matches!(permit.downgrade().await, Err(LockError::Unsupported { .. }));
}

/// The store has no wait queue, so the locker must order its own tasks.
#[tokio::test(start_paused = true)]
async fn a_writer_is_not_starved_by_its_own_process() {
    let doc = Locker::new(Polled::new(MemoryLock::new())).unwrap().rw("doc");
    let reader = doc.read().await.unwrap();
    let mut writing = pin!(doc.write());
    assert!(poll_times(writing.as_mut(), 2).await.is_none());
    let mut reading = pin!(doc.read());
    assert!(poll_times(reading.as_mut(), 3).await.is_none(), "a reader overtook a waiting writer");
    drop(reader);
    let writer = writing.await.unwrap();
    drop(writer);
    drop(reading.await.unwrap());
}

/// A waiting writer that is not polled blocks new readers only until it loses its position.
#[tokio::test(start_paused = true)]
async fn a_hung_writer_does_not_block_readers_for_ever() {
    let store = MemoryLock::new();
    let (here, there) = (other(&store).rw("doc"), other(&store).rw("doc"));
    let _reader = here.read().await.unwrap();
    let mut writing = pin!(there.write());
    assert!(poll_times(writing.as_mut(), 1).await.is_none());
    assert!(timeout(S(20), here.read()).await.is_err());
    drop(timeout(S(20), here.read()).await.expect("readers beside a reader").unwrap());
}

#[tokio::test(start_paused = true)]
async fn each_caller_uses_its_own_number_of_permits() {
    let lock = lock();
    let (few, many) = (lock.semaphore("slots", 1), lock.semaphore("slots", 3));
    let first = few.acquire().await.unwrap();
    assert!(few.acquire_if_free().await.unwrap().is_none());
    let (second, third) = (many.acquire().await.unwrap(), many.acquire().await.unwrap());
    assert!(many.acquire_if_free().await.unwrap().is_none());
    drop((first, second));
    assert!(few.acquire_if_free().await.unwrap().is_none(), "the only permit is in use");
    drop(third);
    drop(few.acquire().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn every_grant_has_a_token_of_its_own() {
    let store = MemoryLock::new();
    let doc = other(&store).rw("doc");
    let mut last = FencingToken::NONE;
    for _ in 0..3 {
        let (one, two) = (doc.read().await.unwrap(), doc.read().await.unwrap());
        assert!(last < one.fencing_token() && one.fencing_token() < two.fencing_token());
        drop((one, two));
        last = doc.writer().synchronized(async { tasklock::current().unwrap().fencing_token() }).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_certain_deadlock_is_reported() {
    let lock = lock();
    let (doc, slots) = (lock.rw("doc"), lock.semaphore("slots", 2));
    let deadlock = |outcome: Result<_, LockError>| matches!(outcome, Err(LockError::WouldDeadlock { .. }));
    let inside = doc.writer().synchronized(async { deadlock(doc.read().await) && deadlock(doc.write().await) });
    assert!(inside.await.unwrap(), "a writer cannot wait for its own lock");
    let inside = doc.reader().synchronized(async { deadlock(doc.write().await) && doc.read().await.is_ok() });
    assert!(inside.await.unwrap(), "a reader can read again, but cannot wait to write");
    let inside = slots.clone().synchronized(async {
        let inner = slots.clone().synchronized(async { deadlock(slots.acquire().await) });
        deadlock(lock.acquire("slots").await) && inner.await.unwrap()
    });
    assert!(inside.await.unwrap(), "a task can get the second of two permits, but not a third one");
    let expiring = lock.rw("doc").ttl(S(1)).renew(Renew::Off);
    let inside = expiring.reader().synchronized(async { doc.clone().wait(S(5)).write().await.map(drop) });
    assert!(is_lost(&inside.await, LossReason::Expired), "an expired lease must end the wait");
}

#[tokio::test(start_paused = true)]
async fn breaking_a_shared_lock_ends_all_its_leases() {
    let store = MemoryLock::new();
    let (here, there) = (other(&store), other(&store));
    let readers = [(); 3].map(|()| here.rw("doc").ttl(S(3)));
    let mut held = Vec::new();
    for reader in &readers {
        held.push(reader.read().await.unwrap());
    }
    let state = there.inspect("doc").await.unwrap();
    let tokens: Vec<_> = state.holders().map(|holder| holder.token.unwrap()).collect();
    assert_eq!(
        tokens,
        held.iter().map(|guard| guard.fencing_token()).collect::<Vec<_>>(),
        "another process sees all holders"
    );
    assert!(there.break_lock("doc").await.unwrap());
    let writer = there.acquire("doc").await.unwrap();
    for guard in &held {
        assert_eq!(guard.lost().await, LossReason::Revoked);
    }
    drop(held);
    assert!(writer.is_held());
}

/// `revoke` with an unknown lease ID ends no lease. Without a lease ID, it ends the lease of the holder.
#[tokio::test(start_paused = true)]
async fn one_lease_of_a_shared_lock_can_be_revoked() {
    let store = MemoryLock::new();
    let lock = Locker::builder(store.clone()).prefix("").build().unwrap();
    let slots = lock.semaphore("slots", 2).ttl(S(3));
    let (one, two) = (slots.acquire().await.unwrap(), slots.acquire().await.unwrap());
    let key = Key::new("slots").unwrap();
    let power = store.extensions().revoke.unwrap();
    assert!(!power.revoke(&key, Some(tasklock::backend::LeaseId::fresh())).await.unwrap());
    drop(one);
    assert!(power.revoke(&key, None).await.unwrap());
    assert_eq!(two.lost().await, LossReason::Revoked);
    assert!(!power.revoke(&key, None).await.unwrap());
}

/// One release wakes all 40 readers at once.
#[tokio::test(start_paused = true)]
async fn many_readers_are_woken_by_one_release() {
    let store = MemoryLock::new();
    let lock = other(&store);
    let writer = lock.acquire("doc").await.unwrap();
    let mut readers = tokio::task::JoinSet::new();
    let all = std::sync::Arc::new(tokio::sync::Barrier::new(40));
    for _ in 0..40 {
        let (doc, all) = (lock.rw("doc"), all.clone());
        readers.spawn(async move {
            let guard = doc.read().await.unwrap();
            all.wait().await;
            guard.release().await.unwrap();
        });
    }
    while lock.inspect("doc").await.unwrap().waiters != Some(40) {
        tokio::task::yield_now().await;
    }
    let started = tokio::time::Instant::now();
    writer.release().await.unwrap();
    while let Some(reader) = readers.join_next().await {
        reader.unwrap();
    }
    assert_eq!(started.elapsed(), Duration::ZERO, "a reader was not woken");
    assert!(store.is_empty());
}

#[test]
fn the_blocking_api_has_readers_writers_and_permits() {
    let lock = blocking::Locker::start(async { Locker::new(MemoryLock::new()) }).unwrap();
    let doc = lock.rw("doc");
    let (one, two) = (doc.reader().acquire().unwrap(), doc.reader().acquire().unwrap());
    assert!(doc.writer().acquire_if_free().unwrap().is_none());
    drop((one, two));
    assert!(doc.writer().synchronized_with(|lease| lease.is_held()).unwrap());
    let slots = lock.semaphore("slots", 1);
    let one = slots.acquire().unwrap();
    assert!(slots.acquire_if_free().unwrap().is_none());
    one.release().unwrap();
    drop(slots.acquire().unwrap());
}
