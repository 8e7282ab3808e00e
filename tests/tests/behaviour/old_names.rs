//! Programs for commit 79d1d8b still build, and the old names do what they did.

#![allow(deprecated)]

use std::time::Duration;

use tasklock::{
    Capabilities, Demand, Locker, Loss, LossReason, MemoryLock, ReleaseOutcome, Released, Scope, Semaphore, State,
    Status, WakeBy,
};

const MINUTE: Duration = Duration::from_secs(60);

/// Everything that commit 79d1d8b had at the root, and that is elsewhere now.
#[allow(unused_imports)]
mod every_name {
    use tasklock::{
        Address, Administer, AllKeys, AnyKey, Applied, AsyncLock, Attempt, BackendError, BoxFuture, Busy, Capabilities,
        Change, Claim, Clock, Drained, Event, Expiry, Grant, Guards, Health, Holder, Intent, IntoKey, InvalidKey,
        InvalidOption, InvalidUrl, Key, KeyLock, KeyWriter, LocalError, LockValue, Loss, Many, Mode, Mono, Nonce,
        Owner, Page, Pool, PoolChange, PoolGuard, Pools, Powers, ReentrantGuard, ReentrantKey, ReleaseOutcome,
        Released, Renewed, Request, RwKey, Scan, Scope, Semaphore, Span, StaleToken, State, Stats, Status, StepResult,
        Together, Validity, Values, Wake, WakeBy, Withdrawn, memory::MemoryLock, register_scheme, wall_micros,
    };
}

fn locker() -> Locker {
    Locker::new(MemoryLock::new()).unwrap()
}

/// An alias instead of an import would make these names ambiguous.
#[test]
fn old_and_new_paths_can_be_imported_together() {
    use tasklock::{backend::*, inspect::*, locks::*, *};
    let _: (Option<Pool>, Option<Request>, Option<Holder>, Option<Guard>) = (None, None, None, None);
}

#[tokio::test(start_paused = true)]
async fn locks_are_inspected() {
    let lock = locker();
    assert_eq!(lock.status("job", MINUTE).await.unwrap(), Status::Free);
    let _held = lock.acquire("job").await.unwrap();
    assert!(matches!(lock.status("job", MINUTE).await.unwrap(), Status::Locked(_)));
    let states: Vec<(_, State)> = lock.who(["job"]).await.unwrap();
    assert!(matches!(states[0].1.status(Duration::ZERO), Status::Unavailable(_)));
    let _endless = lock.key("endless").ttl(tasklock::Ttl::Never).acquire().await.unwrap();
    assert!(matches!(lock.status("endless", MINUTE).await.unwrap(), Status::Endless(_)));
    let pool = lock.pool("licences");
    pool.assign(["CAD-1"]).await.unwrap();
    assert!(pool.who(["CAD-1"]).await.unwrap()[0].1.as_ref().is_some_and(State::is_free));
}

#[tokio::test(start_paused = true)]
async fn old_variants_are_patterns() {
    let lock = locker();
    let broken = lock.acquire("job").await.unwrap();
    lock.break_lock("job").await.unwrap();
    assert!(matches!(broken.lost().await, LossReason::Stolen));
    // The match must stay exhaustive.
    match lock.key("short").min_hold(MINUTE).acquire().await.unwrap().release().await.unwrap() {
        ReleaseOutcome::KeptBack => {}
        ReleaseOutcome::Released | ReleaseOutcome::AlreadyLost => panic!("the release was not deferred"),
    }
    assert_eq!(Released::NotOwner, Released::NotHeld);
}

#[tokio::test(start_paused = true)]
async fn bodies_run_under_their_kind_of_lock() {
    let lock = locker();
    let (rw, other) = (lock.rw("catalogue"), lock.clone());
    let may_read = || {
        tokio::spawn({
            let rw = other.rw("catalogue");
            async move { rw.try_read().await.unwrap().is_some() }
        })
    };
    assert!(rw.synchronized_read(async { may_read().await.unwrap() }).await.unwrap());
    assert!(!rw.synchronized_write(async { may_read().await.unwrap() }).await.unwrap());

    let _held = lock.acquire("held").await.unwrap();
    assert_eq!(lock.key("held").synchronized_if_free_with(async |_| 1).await.unwrap(), None);
    assert_eq!(lock.all(["a", "b"]).synchronized_if_free_with(async |leases| leases.len()).await.unwrap(), Some(2));
    assert_eq!(lock.reentrant("c", "me").synchronized_if_free_with(async |_| 1).await.unwrap(), Some(1));
    let exports: Semaphore = lock.semaphore("exports", 2);
    drop(exports.acquire().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn update_sets_the_value_and_the_ttl() {
    let lock = locker();
    let guard = lock.acquire("import").await.unwrap();
    guard.update("row 17", MINUTE * 10).await.unwrap();
    assert_eq!(lock.value("import").get().await.unwrap().as_deref(), Some("row 17"));
    assert!(guard.remaining() > MINUTE * 9);
}

#[test]
fn blocking_locks_take_their_options_from_a_closure() {
    let lock = tasklock::blocking::connect("memory:").unwrap();
    let job = lock.key("job").with(|job| job.ttl(MINUTE * 10));
    assert!(job.synchronized_if_free_with(|lease| lease.remaining()).unwrap().unwrap() > MINUTE);
}

#[tokio::test]
async fn capabilities_are_declared_and_demanded() {
    let old = const { Capabilities::new("mine").loss(Loss::Session).wake(WakeBy::Push).spans(true).scope(Scope::Host) };
    assert!(old.by_session && old.notifies && old.reserves_tokens && old.reach == Scope::Host);
    let old = old.loss(Loss::Kernel).wake(WakeBy::Poll);
    assert!(!old.by_session && !old.notifies);
    let build = |demand| Locker::builder(MemoryLock::new()).demand(demand).build();
    assert!(build(Demand::default().push()).is_ok() && build(Demand::default().scope(Scope::Host)).is_err());
}

#[tokio::test]
async fn modes_of_a_key_and_the_name_of_a_pool() {
    let lock = tasklock::Locker::new(tasklock::MemoryLock::new()).unwrap();
    for of_two in [lock.key("catalogue").shared(), lock.key("exports").permits(2)] {
        let _first = of_two.acquire().await.unwrap();
        assert!(of_two.try_acquire().await.unwrap().is_some());
    }
    assert_eq!(lock.pool("licences").name(), "licences");
}
