//! Random worlds for stamps: holders of all modes, with late renewals, missing or wrong dates, and frozen clocks.
//!
//! After each step, a new process must take each lease for alive that its holder relies on. It has observed nothing, so
//! it judges by stamps.

use std::{slice, time::Duration};

use serde_json::Value;
use tasklock_core::{
    Ttl,
    backend::{
        AcquireAll as _, AcquireAllReply, AcquireReply, AsyncLock as _, Claim, Clock, Mode, RenewReply, Validity,
        ValueStore as _,
    },
    keys::Key,
    testing::seeds,
};
use tasklock_dynamo::DynamoLock;
use tokio::time::sleep;

use crate::{
    clocks::Clocks,
    table::{Dates, Dice, Fault, KEY, PERMIT, Table, request, seconds},
};

const TTL: Duration = Duration::from_secs(30);
/// The manual promises the lock this long after the ttl.
const SLACK: Duration = Duration::from_secs(8);
const PROCESSES: usize = 3;

/// What is wrong in a world, apart from lost and late writes.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Wrong {
    Nothing,
    /// Both clocks of the holders sometimes stand still.
    Freezes,
    /// As `Freezes`. The holders' wall clocks are also an hour behind, servers differ by 5 s, and some replies have no
    /// date.
    Clients,
    /// Proxies change or remove the header `Date`.
    Dates,
}

struct Lease {
    process: usize,
    claim: Claim,
    /// The true time until which the holder may rely on the lease.
    until: Duration,
}

struct World {
    seed: u64,
    dice: Dice,
    wrong: Wrong,
    table: Table,
    processes: Vec<DynamoLock>,
    leases: Vec<Lease>,
    /// The attribute `hb`, and since when it has this value.
    heartbeat: (Value, Duration),
    /// How often a new process had to replace dead holders.
    replacements: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let table = Table::new();
        let wrong = [Wrong::Nothing, Wrong::Freezes, Wrong::Clients, Wrong::Dates][seed as usize % 4];
        let clocks = Clocks { client: if wrong == Wrong::Clients { -3_600 } else { 0 }, ..Clocks::RIGHT };
        World {
            seed,
            dice: Dice::new(seed),
            wrong,
            processes: (0..PROCESSES).map(|_| table.process(clocks)).collect(),
            table,
            leases: Vec::new(),
            heartbeat: (Value::Null, Duration::ZERO),
            replacements: 0,
        }
    }

    async fn step(&mut self) {
        self.choose_dates();
        let fault = [Fault::LoseReply, Fault::Delay, Fault::Repeat, Fault::Repeat].get(self.dice.below(10)).copied();
        self.table.network().next = fault;
        self.table.network().hides_items = self.dice.below(3) == 0;
        self.act().await;
        self.table.network().next = None;
        let late = self.table.network().late.len();
        if self.dice.below(6) < late {
            self.table.deliver(self.dice.below(late));
        }
        let heartbeat = self.table.item()["hb"].take();
        if heartbeat != self.heartbeat.0 {
            self.heartbeat = (heartbeat, self.table.elapsed());
        }

        sleep(Duration::from_millis(self.dice.pick(&[0, 700, 4_100, 9_300, 19_000, 29_900]))).await;
        if matches!(self.wrong, Wrong::Freezes | Wrong::Clients) && self.dice.below(4) == 0 {
            self.table.freeze(seconds(self.dice.pick(&[2, 8, 20, 600])));
        }
        self.choose_dates();
        self.check_living().await;
        self.check_dead().await;
    }

    fn choose_dates(&mut self) {
        self.table.network().dates = match self.wrong {
            Wrong::Nothing | Wrong::Freezes => Dates::Forwarded,
            _ if self.dice.below(8) == 0 => Dates::Removed,
            Wrong::Clients => Dates::Shifted(self.dice.pick(&[0, 5])),
            Wrong::Dates => Dates::Shifted(self.dice.pick(&[-3_600, 0, 3_600])),
        };
    }

    async fn act(&mut self) {
        let action = self.dice.below(16);
        if action < 4 || self.leases.is_empty() {
            return self.acquire().await;
        }
        let mut lease = self.leases.swap_remove(self.dice.below(self.leases.len()));
        match action {
            // The task dies.
            4 => {}
            5 | 6 => drop(self.processes[lease.process].release(&lease.claim).await),
            7 if lease.claim.mode == Mode::Exclusive => {
                lease.claim.mode = Mode::Shared;
                self.renew(lease).await;
            }
            _ => self.renew(lease).await,
        }
    }

    async fn acquire(&mut self) {
        let process = self.dice.below(PROCESSES);
        let client = &self.processes[process];
        let request = request(self.dice.pick(&[Mode::Exclusive, Mode::Exclusive, Mode::Shared, PERMIT]), TTL);
        let grant = if request.mode == Mode::Exclusive && self.dice.below(3) == 0 {
            let reply = client.try_acquire_all(slice::from_ref(&request)).await;
            let Ok(AcquireAllReply::Granted(mut grants)) = reply else { return };
            grants.remove(0)
        } else {
            let Ok(AcquireReply::Granted(grant)) = client.try_acquire(&request).await else { return };
            grant
        };
        let mut claim = Claim::of(&request);
        claim.token = grant.token;
        if grant.provisional {
            return self.renew(Lease { process, claim, until: Duration::ZERO }).await;
        }
        self.leases.push(Lease { process, claim, until: self.true_end(grant.validity) });
    }

    async fn renew(&mut self, mut lease: Lease) {
        let client = &self.processes[lease.process];
        let reply = match self.dice.below(5) {
            0 => client.update(&lease.claim, "value", Ttl::Never).await,
            _ => client.renew(slice::from_ref(&lease.claim)).await.remove(0),
        };
        match reply {
            Ok(RenewReply::Held { validity, .. }) => lease.until = self.true_end(validity),
            Ok(_) => return self.require(lease.until <= self.table.elapsed(), "a lease was lost early"),
            Err(error) => self.require(error.to_string().contains("HTTP 500"), &error.to_string()),
        }
        self.leases.push(lease);
    }

    fn true_end(&self, validity: Validity) -> Duration {
        let Validity::Until(until) = validity else { panic!("{validity:?}") };
        let left = until.since(Clock::current().now());
        self.require(left > TTL * 2 / 3, "a lease may end before its next renewal");
        self.table.elapsed() + left
    }

    async fn check_living(&self) {
        let state = self.table.process(Clocks::RIGHT).inspect(&Key::new(KEY).unwrap()).await.unwrap();
        for (lease_id, until) in self.leases.iter().map(|lease| (lease.claim.lease_id, lease.until)) {
            let shown = state.holders().find(|holder| holder.lease_id == Some(lease_id));
            let remaining = shown.and_then(|holder| holder.remaining).unwrap_or_default();
            self.require(self.table.elapsed() + remaining >= until, "a lease ends before its deadline");
        }
    }

    async fn check_dead(&mut self) {
        let item = self.table.item();
        let has_dates = matches!(self.wrong, Wrong::Nothing | Wrong::Freezes);
        let has_stamps = has_dates && item.get("own").is_some();
        if !has_stamps || self.table.elapsed() < self.heartbeat.1 + TTL + SLACK {
            return;
        }
        let client = self.table.process(Clocks::RIGHT);
        let request = request(self.dice.pick(&[Mode::Exclusive, Mode::Shared, PERMIT]), TTL);
        let reply = client.try_acquire(&request).await.unwrap();
        self.require(matches!(reply, AcquireReply::Granted(_)), "a dead holder keeps a new process out");
        client.release(&Claim::of(&request)).await.unwrap();
        self.replacements += 1;
    }

    fn require(&self, condition: bool, violation: &str) {
        assert!(condition, "violation in world {} ({:?}): {violation}: {}", self.seed, self.wrong, self.table.item());
    }
}

async fn run_worlds(worlds: u64, steps: usize) {
    let mut replacements = 0;
    for seed in seeds(worlds) {
        let mut world = World::new(seed);
        for _ in 0..steps {
            world.step().await;
        }
        replacements += world.replacements;
    }
    assert!(replacements > 0, "the worlds are too quiet");
}

#[tokio::test(start_paused = true)]
async fn stamps_end_dead_leases_and_no_others() {
    run_worlds(4, 80).await;
}

#[cfg(feature = "stress")]
mod long {
    #[tokio::test(start_paused = true)]
    async fn stamps_end_dead_leases_and_no_others() {
        super::run_worlds(8, 300).await;
    }
}
