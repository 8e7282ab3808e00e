//! The scenarios of the sweep.

use std::{
    cell::{Cell, RefCell},
    future::pending,
    time::{Duration, Instant, SystemTime},
};

use futures_util::future::{FutureExt as _, join_all};
use tasklock::{FencingToken, Guard, LockError, Locker, Ticket, Ttl, When, connect, locks::KeyLock};
use tasklock_tests::{
    servers::{Proxy, RedisPair, Server as _},
    soon,
};
use tokio::time::timeout;

const TTL: Duration = Duration::from_secs(3);
/// The first client has this time after the cut to rely on something. That is enough for several retries.
const HEAD_START: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Scenario {
    Lock,
    HandOff,
    Permit,
    Value,
    Job,
    Ticket,
}

/// What the clients have relied on.
struct Run {
    scenario: Scenario,
    tick: SystemTime,
    guard: RefCell<Option<Guard>>,
    token: Cell<Option<FencingToken>>,
    has_seen_value: Cell<bool>,
    jobs: Cell<u32>,
    /// Whether the first client's call of the job has succeeded. Otherwise its claim may be in doubt, and no job need run.
    has_job_succeeded: Cell<bool>,
    /// A call has promised that the lock is parked until then.
    parked_until: Cell<Option<Instant>>,
}

impl Run {
    fn wanted(&self, lock: &Locker) -> KeyLock {
        if matches!(self.scenario, Scenario::Permit) { lock.semaphore("k", 1) } else { lock.key("k") }
    }

    async fn hold(&self, lock: &Locker) -> Result<Guard, LockError> {
        let guard = self.wanted(lock).acquire().await?;
        self.token.set(Some(guard.fencing_token()));
        Ok(guard)
    }

    async fn job(&self, lock: &Locker) -> Result<(), LockError> {
        lock.once("k", self.tick).at_most_once().run(async { self.jobs.set(self.jobs.get() + 1) }).await.map(drop)
    }

    async fn first(&self, lock: &Locker) -> Result<(), LockError> {
        match self.scenario {
            Scenario::Lock | Scenario::Permit => {
                self.hold(lock).await?.release().await?;
                let guard = self.hold(lock).await?;
                _ = guard.extend(TTL).await;
                self.guard.replace(Some(guard));
            }
            Scenario::HandOff => {
                let guard = self.hold(lock).await?;
                let (next, _) = tokio::join!(biased; self.hold(lock), async { guard.release().await });
                self.guard.replace(Some(next?));
            }
            Scenario::Value => {
                let value = lock.value("k");
                // The second condition fails, and so shows the first write.
                for _ in 0..2 {
                    if value.set_if(When::Absent, "1", Ttl::Never).await.is_ok() {
                        self.has_seen_value.set(true);
                    }
                }
                if value.get().await?.is_some() {
                    self.has_seen_value.set(true);
                }
            }
            Scenario::Job => self.has_job_succeeded.set(self.job(lock).await.is_ok()),
            Scenario::Ticket => {
                let ticket = Ticket::new(TTL)?;
                let (guard, parked) = (self.hold(lock).await?, lock.ticket("k", &ticket));
                let before = Instant::now();
                guard.park(&ticket, "").await?;
                self.parked_until.set(Some(before + TTL));
                let guard = parked.resume().await?;
                self.token.set(Some(guard.fencing_token()));
                let before = Instant::now();
                guard.park().await?;
                self.parked_until.set(Some(before + TTL));
            }
        }
        Ok(())
    }

    /// Returns whether the second client has a conflict with the first one.
    async fn second(&self, lock: &Locker) -> Result<bool, LockError> {
        Ok(match self.scenario {
            Scenario::Lock | Scenario::HandOff | Scenario::Permit | Scenario::Ticket => {
                let guard = self.wanted(lock).acquire().await?;
                let is_held_twice = self.guard.borrow().as_ref().is_some_and(|first| first.is_held());
                let is_parked = Some(Instant::now()) < self.parked_until.get();
                is_held_twice || is_parked || Some(guard.fencing_token()) <= self.token.get()
            }
            Scenario::Value => lock.value("k").get().await?.is_none() && self.has_seen_value.get(),
            Scenario::Job => {
                self.job(lock).await?;
                assert!(self.jobs.get() > 0 || !self.has_job_succeeded.get(), "the job is skipped");
                self.jobs.get() > 1
            }
        })
    }
}

struct Outcome {
    /// The calls of the first client before the cut.
    calls: usize,
    has_conflict: bool,
}

/// Cuts the replication after this many calls, or when the first client is done.
async fn run(RedisPair { master, replica }: RedisPair, scenario: Scenario, replicas: u32, cut_after: usize) -> Outcome {
    // A quarantine would hide the conflicts of the runs without the setting.
    let url = |port| format!("redis://127.0.0.1:{port}?replicas={replicas}&ttl={TTL:?}&quarantine=0");
    let locker = async |port| connect(url(port)).await.unwrap();
    let (proxy, mut stopped) = Proxy::stopping_at(master.port(), b"EVALSHA").await;
    let lock = locker(proxy.port()).await;
    let run = Run {
        scenario,
        // `once` rejects the current time.
        tick: SystemTime::now() - Duration::from_secs(1),
        guard: RefCell::default(),
        token: Cell::default(),
        has_seen_value: Cell::default(),
        jobs: Cell::default(),
        has_job_succeeded: Cell::default(),
        parked_until: Cell::default(),
    };
    let first = run.first(&lock).map(drop).shared();
    let failover = async {
        let mut calls = 0;
        let next_call = loop {
            tokio::select! {
                () = first.clone() => break None,
                call = stopped.recv() => if calls == cut_after { break call } else { calls += 1 },
            }
        };
        master.cut_off_replicas().await;
        drop((next_call, stopped));
        _ = timeout(HEAD_START, first.clone()).await;
        let promoted = RedisPair::of(replica).await;
        let has_conflict = run.second(&locker(promoted.master.port()).await).await.unwrap();
        Outcome { calls, has_conflict }
    };
    tokio::select! {
        outcome = soon("the second client starts", failover) => outcome,
        never = first.clone().then(|()| pending()) => never,
    }
}

/// Returns the cuts that lead to a conflict.
async fn conflicts(scenario: Scenario, replicas: u32, calls: usize) -> Vec<usize> {
    let pairs = join_all((0..=calls).map(|_| RedisPair::start())).await;
    let outcomes = join_all((0..).zip(pairs).map(|(cut_after, pair)| run(pair, scenario, replicas, cut_after))).await;
    outcomes.iter().filter(|outcome| outcome.has_conflict).map(|outcome| outcome.calls).collect()
}

async fn sweep(scenario: Scenario) {
    let Outcome { calls, .. } = run(RedisPair::start().await, scenario, 1, usize::MAX).await;
    assert!(calls >= 2, "{calls}");
    assert_eq!(conflicts(scenario, 1, calls).await, [0; 0], "of {calls} calls");
    assert_ne!(conflicts(scenario, 0, calls).await, [0; 0], "the sweep must fail without the setting");
}

#[tokio::test]
async fn a_lock() {
    sweep(Scenario::Lock).await;
}

#[tokio::test]
async fn a_hand_off() {
    sweep(Scenario::HandOff).await;
}

#[tokio::test]
async fn a_permit() {
    sweep(Scenario::Permit).await;
}

#[tokio::test]
async fn a_value() {
    sweep(Scenario::Value).await;
}

#[tokio::test]
async fn a_job() {
    sweep(Scenario::Job).await;
}

#[tokio::test]
async fn a_ticket() {
    sweep(Scenario::Ticket).await;
}
