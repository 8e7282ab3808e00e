//! [`Row`]: one steady load, and the lockers that watch it.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::join_all;
use tasklock::{LockError, Locker, LockerBuilder};
use tokio::{
    sync::{Semaphore, oneshot},
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{Callers, Kind, Network, Promise, Time};
use crate::{Random, servers::PATIENCE};

// All of these count round trips.
const TTL: u32 = 100;
const AVERAGE_HOLD: u32 = 6;
const BRIEF_WAIT: u32 = 10;
const PROMPT_TRY: u32 = 12;
const FREE_KEY_WAIT: u32 = 20;
const TURN_WAIT: u32 = 500;

const LONE_HOLD: Duration = Duration::from_secs(1);
const HELD_KEYS: u32 = 500;
/// The time in which those keys are acquired, which is also the period of their renewals.
const HELD_KEYS_PERIOD: Duration = Duration::from_secs(10);

/// The busy locker and three others. Each keeps a share of the busy key, unless the key is exclusive.
const LOCKERS: u32 = 4;

#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    pub(super) kind: Kind,
    pub(super) callers: Callers,
    pub(super) network: Network,
    /// Whether the store is the emulator of DynamoDB, which has one thread.
    pub(super) is_emulated: bool,
}

/// A row while it runs.
struct Load {
    row: Row,
    busy: Locker,
    /// For each key, the permits that no body has.
    free_permits: Vec<Semaphore>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    /// The first failure of each promise.
    failures: BTreeMap<Promise, String>,
    holds: u32,
    tries: u32,
    slow_tries: u32,
    is_over: bool,
}

impl Row {
    /// Returns the promises that this load breaks.
    pub(super) async fn run(self, connect: &impl AsyncFn() -> LockerBuilder) -> BTreeMap<Promise, String> {
        let locker = async |_| connect().await.ttl(self.ttl()).build().expect("a locker");
        let lockers = join_all((0..LOCKERS).map(locker)).await;
        if self.kind == Kind::Pool {
            let members = (0..self.permits()).map(|member| member.to_string());
            lockers[0].pool(self.key(0)).assign(members).await.expect("a pool");
        }
        let permits = if self.kind == Kind::Readers { Semaphore::MAX_PERMITS } else { self.permits() as usize };
        let free_permits = (0..self.keys()).map(|_| Semaphore::new(permits)).collect();
        let load = Arc::new(Load { row: self, busy: lockers[0].clone(), free_permits, seen: Mutex::default() });

        let mut kept = JoinSet::new();
        let mut keepers = Vec::new();
        for lock in lockers.iter().filter(|_| !self.is_exclusive()) {
            for key in 0..self.keys() {
                keepers.push(load.keep(lock, key, &mut kept).await);
            }
        }
        let callers = tokio::spawn(load.clone().call_until_over());
        load.acquire_free_keys(self.round_trips(2 * TTL).max(self.ttl())).await;
        if self.kind == Kind::Readers {
            // A writer waits for all readers.
            keepers.clear();
        }
        load.take_turn(&lockers[1]).await;
        load.seen().is_over = true;
        callers.await.expect("no caller panics");
        drop(keepers);
        kept.join_all().await;
        join_all(lockers.iter().map(Locker::shutdown)).await;
        load.failures()
    }

    fn round_trips(self, count: u32) -> Duration {
        self.network.round_trip * count
    }

    fn keys(self) -> u32 {
        match self.kind {
            Kind::FourSemaphores => 4,
            Kind::HeldKeys => HELD_KEYS,
            _ => 1,
        }
    }

    fn is_exclusive(self) -> bool {
        matches!(self.kind, Kind::OneKey | Kind::LoneLooper | Kind::HeldKeys)
    }

    fn ttl(self) -> Duration {
        if self.kind == Kind::HeldKeys { 3 * HELD_KEYS_PERIOD } else { self.round_trips(TTL) }
    }

    fn key(self, number: u32) -> String {
        format!("{:?}:{:?}:{number}", self.kind, self.callers)
    }

    /// How many callers can hold one key together. Readers have no such limit, and get the load of a semaphore.
    fn places(self) -> u32 {
        match (self.kind, self.callers) {
            _ if self.is_exclusive() => 1,
            // More than `max_in_flight` on a store of records.
            (Kind::Permits, Callers::Loop) => 80,
            // Twice as many saturate the emulator on a 2 GHz Xeon, and this table needs a healthy store.
            (Kind::Readers, Callers::WaitBriefly) if self.is_emulated => 8,
            _ => 16,
        }
    }

    fn permits(self) -> u32 {
        if self.is_exclusive() { 1 } else { self.places() + LOCKERS }
    }

    async fn hold(
        self,
        lock: &Locker,
        key: u32,
        wait: Duration,
        body: impl Future<Output = ()>,
    ) -> Result<(), LockError> {
        let key = self.key(key);
        match self.kind {
            Kind::OneKey | Kind::LoneLooper | Kind::HeldKeys => lock.key(key).wait(wait).synchronized(body).await,
            Kind::Readers => lock.rw(key).reader().wait(wait).synchronized(body).await,
            Kind::Permits | Kind::FourSemaphores => {
                lock.semaphore(key, self.permits()).wait(wait).synchronized(body).await
            }
            Kind::Pool => lock.pool(key).wait(wait).synchronized(body).await,
        }
    }
}

impl Load {
    /// Holds a share of this key in a task of `kept`, until the returned value is dropped.
    async fn keep(self: &Arc<Self>, lock: &Locker, key: u32, kept: &mut JoinSet<()>) -> oneshot::Receiver<()> {
        let (report_start, started) = oneshot::channel();
        let (mut wanted, keeper) = oneshot::channel();
        let load = self.clone();
        let lock = lock.clone();
        kept.spawn(async move {
            let body = async {
                _ = report_start.send(());
                load.occupy(key, wanted.closed()).await;
            };
            load.note(&load.row.hold(&lock, key, PATIENCE, body).await);
        });
        started.await.expect("a share of a free lock");
        keeper
    }

    /// Makes the load, and returns when its last call has ended.
    async fn call_until_over(self: Arc<Self>) {
        let row = self.row;
        let wanted = match row.kind {
            Kind::LoneLooper | Kind::HeldKeys => row.keys(),
            _ => 2 * row.places() * row.keys(),
        };
        let mut arrival = Instant::now();
        let mut callers = JoinSet::new();
        for number in 0.. {
            if self.seen().is_over || (row.callers == Callers::Loop && number == wanted) {
                break;
            }
            callers.spawn(self.clone().caller(number));
            if row.callers != Callers::Loop {
                arrival += row.round_trips(AVERAGE_HOLD + 1) / wanted;
                sleep_until(arrival).await;
            }
        }
        callers.join_all().await;
    }

    async fn caller(self: Arc<Self>, number: u32) {
        let row = self.row;
        let key = number % row.keys();
        let mut random = Random::new(u64::from(number) << 32);
        let mut up_to = |count| row.round_trips(count).mul_f64(random.next(1_000) as f64 / 1_000.0);
        let hold = up_to(2 * AVERAGE_HOLD);
        match row.callers {
            Callers::Loop if row.kind == Kind::HeldKeys => {
                sleep(HELD_KEYS_PERIOD * key / HELD_KEYS).await;
                self.call(key, PATIENCE, row.ttl()).await;
            }
            Callers::Loop => {
                while !self.seen().is_over {
                    let hold = if row.kind == Kind::LoneLooper { LONE_HOLD } else { up_to(2 * AVERAGE_HOLD) };
                    self.call(key, PATIENCE, hold).await;
                }
            }
            Callers::Try => self.call(key, Duration::ZERO, hold).await,
            Callers::WaitBriefly => self.call(key, row.round_trips(BRIEF_WAIT), hold).await,
            Callers::AreCancelled => _ = timeout(up_to(2 * BRIEF_WAIT), self.call(key, PATIENCE, hold)).await,
        }
    }

    async fn call(&self, key: u32, wait: Duration, hold: Duration) {
        let start = Instant::now();
        let mut granted = None;
        let body = async {
            granted = Some(Instant::now());
            self.occupy(key, sleep(hold)).await;
        };
        let outcome = self.row.hold(&self.busy, key, wait, body).await;
        self.note(&outcome);
        if wait.is_zero() {
            let is_slow = match self.row.network.time {
                Time::Paused => granted.unwrap_or_else(Instant::now) - start > self.row.round_trips(PROMPT_TRY),
                Time::Real => outcome.is_err_and(|error| !error.is_contended()),
            };
            let mut seen = self.seen();
            seen.tries += 1;
            seen.slow_tries += u32::from(is_slow);
        }
    }

    async fn occupy(&self, key: u32, work: impl Future) {
        let permit = self.free_permits[key as usize].try_acquire();
        assert!(permit.is_ok(), "too many holders: {:?}", self.row);
        self.seen().holds += 1;
        work.await;
    }

    async fn acquire_free_keys(&self, duration: Duration) {
        let wait = match self.row.network.time {
            Time::Paused => self.row.round_trips(FREE_KEY_WAIT),
            Time::Real => Duration::ZERO,
        };
        let start = Instant::now();
        while start.elapsed() < duration {
            sleep(self.row.round_trips(BRIEF_WAIT)).await;
            let key = format!("{}:free:{:?}", self.row.key(0), start.elapsed());
            self.expect(Promise::FreeKey, self.busy.key(key).wait(wait).synchronized(async {}).await);
        }
    }

    async fn take_turn(&self, lock: &Locker) {
        // On DynamoDB, each poll that finds the lock free and loses the race postpones the waiter's claim.
        let wait = if self.row.kind == Kind::LoneLooper { PATIENCE } else { self.row.round_trips(TURN_WAIT) };
        let outcome = match self.row.kind {
            Kind::Readers => lock.key(self.row.key(0)).wait(wait).synchronized(async {}).await,
            _ => self.row.hold(lock, 0, wait, self.occupy(0, async {})).await,
        };
        self.expect(Promise::Turn, outcome);
    }

    /// Notes the outcome of a call that must succeed for this promise.
    fn expect(&self, promise: Promise, outcome: Result<(), LockError>) {
        self.note(&outcome);
        if let Err(error) = outcome {
            self.fail(promise, error.to_string());
        }
    }

    /// Notes a loss, or an error that blames the store.
    fn note(&self, outcome: &Result<(), LockError>) {
        match outcome {
            Err(error @ LockError::Lost { .. }) => self.fail(Promise::NoLoss, error.to_string()),
            Err(error) if !error.is_contended() && !error.is_overloaded() => {
                self.fail(Promise::NoBlame, error.to_string());
            }
            _ => {}
        }
    }

    fn fail(&self, promise: Promise, why: String) {
        self.seen().failures.entry(promise).or_insert(why);
    }

    fn failures(&self) -> BTreeMap<Promise, String> {
        let Seen { holds, tries, slow_tries, .. } = *self.seen();
        let kept = if self.row.is_exclusive() { 1 } else { LOCKERS };
        assert!(holds > kept * self.row.keys(), "the load has hardly run: {holds} holds in {:?}", self.row);
        if slow_tries * 20 > tries {
            self.fail(Promise::PromptTries, format!("{slow_tries} of {tries} tries are slow"));
        }
        self.seen().failures.clone()
    }

    fn seen(&self) -> std::sync::MutexGuard<'_, Seen> {
        self.seen.lock().expect("no caller panics")
    }
}
