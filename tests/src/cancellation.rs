//! Drops acquisitions at each of their awaits, and checks that nothing remains at the store.

use std::{pin::pin, time::Duration};

use tasklock::{
    LockError, Locker,
    inspect::Stats,
    locks::KeyLock,
    testing::{Call, Fault, Faults, Op, poll_times, until_quiet},
};

use crate::{eventually, faulty, other};

/// The faults that an acquisition is tested with. `Hang` is left out: a request that never reaches the store leaves
/// nothing behind.
pub const FAULTS: [Option<Fault>; 7] = [
    None,
    Some(Fault::Refuse),
    Some(Fault::LoseReply),
    Some(Fault::DelayRequest(Duration::from_millis(20))),
    Some(Fault::DelayReply(Duration::from_millis(20))),
    Some(Fault::Duplicate),
    Some(Fault::Straggle(Duration::from_millis(20))),
];

/// The cases of [`drop_everywhere`]. An [`Op`] stands for all cases with faults of that call.
#[derive(Clone, Copy, Debug)]
pub struct Sweep {
    /// The call that fails.
    pub on: Op,
    /// Its faults.
    pub faults: [Option<Fault>; 7],
    /// Each series tries only every so many numbers of polls, and begins with another one than the series before.
    pub stride: usize,
}

impl From<Op> for Sweep {
    fn from(on: Op) -> Self {
        Sweep { on, faults: FAULTS, stride: 1 }
    }
}

/// Two lockers on one store, and a key that no other test uses.
#[derive(Debug)]
pub struct Lockers {
    /// The locker whose acquisitions are dropped. Its calls can fail.
    pub lock: Locker,
    /// The faults of `lock`.
    pub faults: Faults,
    /// The locker that holds the lock in the meantime.
    pub other: Locker,
    /// The key of the lock.
    pub key: String,
    /// The calls of earlier cases that have not reached the store, because they were refused.
    missing: isize,
}

impl Lockers {
    /// Uses the key "job".
    #[must_use]
    pub fn new((lock, faults): (Locker, Faults), other: Locker) -> Self {
        Lockers { missing: missing(&faults), lock, faults, other, key: "job".to_owned() }
    }

    /// Uses another key.
    #[must_use]
    pub fn with_key(self, key: impl ToString) -> Self {
        Lockers { key: key.to_string(), ..self }
    }

    /// Waits until all requests that this fault delayed have reached the store.
    ///
    /// # Panics
    ///
    /// If they do not arrive within a minute.
    pub async fn settled(&self, fault: Option<Fault>) {
        if !matches!(fault, Some(Fault::Straggle(_))) {
            return;
        }
        eventually("all delayed calls have reached the store", async || missing(&self.faults) <= self.missing).await;
        // The late requests were sent before these pings, on the same connection.
        for _ in 0..3 {
            self.lock.ping().await.expect("an answer");
        }
    }
}

/// Drops an acquisition after each possible number of polls. The key is free, held, or released in the meantime.
///
/// `is_empty` waits for the requests that the fault delayed, and returns whether the store is empty.
///
/// # Panics
///
/// If the store or the locker still has a lease or a waiter.
pub async fn drop_everywhere(
    make: impl AsyncFn() -> Lockers,
    is_empty: impl AsyncFn(&Lockers, Option<Fault>) -> bool,
    sweep: impl Into<Sweep>,
) {
    drop_everywhere_wanting(make, is_empty, sweep, |lock, key| lock.key(key)).await;
}

/// Like [`drop_everywhere`], with the options that `wanted` sets.
///
/// # Panics
///
/// If the store or the locker still has a lease or a waiter.
pub async fn drop_everywhere_wanting(
    make: impl AsyncFn() -> Lockers,
    is_empty: impl AsyncFn(&Lockers, Option<Fault>) -> bool,
    sweep: impl Into<Sweep>,
    wanted: impl Fn(&Locker, &str) -> KeyLock,
) {
    let hold = async |lockers: &Lockers| lockers.other.acquire(&lockers.key).await;
    let acquire = async |lockers: &Lockers| wanted(&lockers.lock, &lockers.key).acquire().await;
    drop_everything_everywhere(make, is_empty, sweep, hold, acquire).await;
}

/// Like [`drop_everywhere`], for any kind of lock. `acquire` is dropped, and `hold` acquires the lock for the other
/// locker.
///
/// # Panics
///
/// If the store or the locker still has a lease or a waiter.
pub async fn drop_everything_everywhere<H, G>(
    make: impl AsyncFn() -> Lockers,
    is_empty: impl AsyncFn(&Lockers, Option<Fault>) -> bool,
    sweep: impl Into<Sweep>,
    hold: impl AsyncFn(&Lockers) -> Result<H, LockError>,
    acquire: impl AsyncFn(&Lockers) -> Result<G, LockError>,
) {
    let (Sweep { on, faults, stride }, mut series) = (sweep.into(), 0);
    for fault in faults {
        for released_after in [0, 1, 2, 5, usize::MAX] {
            series += 1;
            for polls in (series % stride..).step_by(stride) {
                let lockers = make().await;
                let mut held = None;
                if released_after > 0 {
                    held = Some(hold(&lockers).await.expect("a free lock"));
                }
                plan(&lockers.faults, on, fault);
                let done = dropped_after(acquire(&lockers), polls, released_after, || held = None).await;
                drop(held);
                until_quiet(&lockers.lock).await;
                until_quiet(&lockers.other).await;
                let at = format!("{fault:?} on {on:?}, released after {released_after}, dropped after {polls}");
                assert!(is_empty(&lockers, fault).await, "{at}: {:?}", lockers.other.inspect(&lockers.key).await);
                assert_eq!(lockers.lock.stats(), Stats::default(), "{at}");
                if done || (released_after == usize::MAX && polls > 12) {
                    break;
                }
                assert!(polls < 1_000, "{at}: never done");
            }
        }
    }
}

/// Drops an acquisition in memory after each possible number of polls. Replies to `slow` are delayed. Another locker
/// holds the keys `held`, and releases them in the meantime.
///
/// # Panics
///
/// If the store or the locker still has a lease or a waiter.
pub async fn drop_everywhere_in_memory<G>(
    slow: Op,
    held: &[&str],
    acquire: impl AsyncFn(&Locker) -> Result<G, LockError>,
) {
    for released_after in [1, 2, 5, 8, 15] {
        for polls in 0.. {
            let (lock, faults, store) = faulty();
            faults.always(slow, Fault::DelayReply(Duration::from_millis(3)));
            let there = other(&store);
            let mut blockers = Vec::new();
            for key in held {
                blockers.push(there.acquire(*key).await.expect("a free key"));
            }
            let done = dropped_after(acquire(&lock), polls, released_after, || blockers.clear()).await;
            drop(blockers);
            until_quiet(&lock).await;
            until_quiet(&there).await;
            let at = format!("{held:?} released after {released_after}, slow {slow:?}, dropped after {polls}");
            assert!(store.is_empty(), "{at}: {store:?}");
            assert_eq!(lock.stats(), Stats::default(), "{at}");
            if done {
                break;
            }
            assert!(polls < 100, "{at}: never done");
        }
    }
}

fn missing(faults: &Faults) -> isize {
    let sent = |calls: Vec<Call>| calls.iter().filter(|call| call.op != Op::Wait).count().cast_signed();
    sent(faults.calls()) - sent(faults.reached())
}

/// Makes the first and the third call of `on` fail.
pub fn plan(faults: &Faults, on: Op, fault: Option<Fault>) {
    if let Some(fault) = fault {
        faults.next(on, fault);
        faults.skip(on, 1);
        faults.next(on, fault);
    }
}

/// Polls an acquisition `polls` times, then drops it or its guard. Returns whether it was ready. Calls `release` after
/// `released_after` polls, if there are that many.
async fn dropped_after<G>(
    acquisition: impl Future<Output = Result<G, LockError>>,
    polls: usize,
    released_after: usize,
    release: impl FnOnce(),
) -> bool {
    let mut acquisition = pin!(acquisition);
    let early = poll_times(acquisition.as_mut(), polls.min(released_after)).await;
    if polls >= released_after {
        release();
    }
    let outcome = match early {
        Some(outcome) => Some(outcome),
        None => poll_times(acquisition, polls.saturating_sub(released_after)).await,
    };
    outcome.map(|outcome| drop(outcome.expect("the requested lock"))).is_some()
}
