//! When the drop of a blocking guard waits for its release. `stores/redis/exits.rs` has processes that exit after a drop.

use std::{
    cell::RefCell,
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use tasklock::{
    Locker, MemoryLock, Observed, Observer, ReleaseMode, blocking,
    testing::{Fault, Faults, Faulty, Op, until_quiet},
};

const LONGEST_WAIT: Duration = Duration::from_secs(2);

/// Drops its guard at the next event.
#[derive(Clone, Default)]
struct Dropping(Arc<Mutex<Option<blocking::Guard>>>);

impl Observer for Dropping {
    fn observe(&self, _: &Observed<'_>) {
        let guard = self.0.lock().unwrap().take();
        drop(guard);
    }
}

fn start(observer: Dropping) -> (blocking::Locker, Faults) {
    let (backend, faults) = Faulty::new(MemoryLock::new());
    let lock = blocking::Locker::start(async { Locker::builder(backend).add_observer(observer).build() });
    (lock.unwrap(), faults)
}

/// That is false while an earlier drop has waited in vain.
fn next_drop_waits(lock: &blocking::Locker, faults: &Faults) -> bool {
    faults.always(Op::Release, Fault::DelayRequest(Duration::from_millis(50)));
    drop(lock.acquire("probe").unwrap());
    lock.inspect("probe").unwrap().is_free()
}

#[test]
fn a_drop_waits_no_longer_than_its_release() {
    let (lock, faults) = start(Dropping::default());
    let start = Instant::now();
    // A busy machine may delay some drops, but not each one.
    let is_prompt = |_| {
        let start = Instant::now();
        next_drop_waits(&lock, &faults) && start.elapsed() < LONGEST_WAIT
    };
    assert!((0..5).any(is_prompt), "five drops took {:?}", start.elapsed());
}

#[test]
fn an_outage_delays_one_drop() {
    let (lock, faults) = start(Dropping::default());
    let guards = lock.all((0..20).map(|number| format!("job:{number}"))).acquire().unwrap();
    faults.always(Op::Release, Fault::Refuse);
    let start = Instant::now();
    drop(guards);
    assert!((LONGEST_WAIT..LONGEST_WAIT * 3).contains(&start.elapsed()), "{:?}", start.elapsed());
    (0..20).for_each(|number| drop(lock.acquire(format!("later:{number}")).unwrap()));
    assert!(start.elapsed() < LONGEST_WAIT * 10, "{:?}", start.elapsed());

    faults.clear();
    faults.recheck();
    let recovered = lock.call(async |lock| {
        until_quiet(lock).await;
        lock.ping().await
    });
    recovered.unwrap();
    assert!(next_drop_waits(&lock, &faults));
}

#[test]
fn some_drops_never_wait() {
    let observer = Dropping::default();
    let (lock, faults) = start(observer.clone());
    faults.always(Op::Release, Fault::Hang);
    drop(lock.key("background").release_mode(ReleaseMode::Background).acquire().unwrap());

    let guard = lock.acquire("in a call").unwrap();
    let called = lock.call(async |lock| {
        drop(guard);
        lock.ping().await
    });
    called.unwrap();

    let guard = lock.acquire("on the locker's thread").unwrap();
    lock.call(async |_| Ok(tokio::spawn(async { drop(guard) }).await)).unwrap().unwrap();

    let deferred = lock.key("deferred").min_hold(Duration::from_secs(20)).acquire().unwrap();
    let guard = lock.acquire("in an observer").unwrap();
    *observer.0.lock().unwrap() = Some(guard);
    drop(deferred);
    assert!(observer.0.lock().unwrap().is_none());

    let outer = lock.reentrant("reentrant", "owner").acquire().unwrap();
    drop(lock.reentrant("reentrant", "owner").acquire().unwrap());
    assert!(outer.is_held());
    assert!(next_drop_waits(&lock, &faults), "an earlier drop has waited in vain");
}

#[test]
fn a_hand_off_ends_the_wait() {
    let (lock, faults) = start(Dropping::default());
    let guard = lock.acquire("job").unwrap();
    let wanted = lock.key("job");
    let waiter = thread::spawn(move || wanted.acquire().unwrap());
    while lock.as_async().stats().queued_keys == 0 {
        thread::yield_now();
    }
    drop(guard);
    let _next = waiter.join().unwrap();
    assert!(next_drop_waits(&lock, &faults));
}

/// Destructors run in the reverse order of the first uses, so the guard is dropped before or after tokio's thread-locals.
#[test]
fn a_thread_local_may_hold_a_guard() {
    thread_local!(static GUARD: RefCell<Option<blocking::Guard>> = const { RefCell::new(None) });
    let (lock, faults) = start(Dropping::default());
    faults.always(Op::Release, Fault::DelayRequest(Duration::from_millis(50)));
    for outlives_tokio in [true, false] {
        let wanted = lock.key("job");
        let holder = thread::spawn(move || {
            if outlives_tokio {
                GUARD.set(None);
            }
            GUARD.set(Some(wanted.acquire().unwrap()));
        });
        holder.join().unwrap();
        assert!(lock.acquire_if_free("job").unwrap().is_some());
    }
}
