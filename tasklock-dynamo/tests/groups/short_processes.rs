//! Random worlds in which each attempt comes from a new process. Leases have no stamps, so only notes can free a dead
//! member.

use std::{collections::HashMap, num::NonZeroU32, slice, time::Duration};

use tasklock_core::{
    backend::{AcquireReply, AsyncLock as _, Claim, Intent, Mode, RenewReply, Request},
    testing::seeds,
};
use tasklock_dynamo::DynamoLock;
use tokio::time::{Instant, sleep};

use crate::{
    clocks::Clocks,
    released::Released,
    table::{Dice, Fault, Table, request, seconds},
};

const PERMITS: u32 = 3;
/// The largest difference between two servers of DynamoDB that the manual allows, in seconds.
const SERVER_SKEW: u64 = 5;

/// The clocks that are wrong in a world.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Wrong {
    Nothing,
    /// The clients' clocks are wrong by up to this many seconds, and DynamoDB's servers differ a little.
    Clients(u64),
    /// Proxies change or remove the header `Date`.
    Dates,
}

/// A process that has a lease.
struct Holder {
    client: DynamoLock,
    request: Request,
    /// The start of its last successful write.
    renewed: Instant,
}

/// The times of the manual for one heartbeat in the item.
struct Promise {
    ttl: Duration,
    written: Instant,
    /// When the first attempt came that had to write a note.
    noted: Option<Instant>,
}

struct World {
    seed: u64,
    dice: Dice,
    wrong: Wrong,
    mode: Mode,
    table: Table,
    holders: Vec<Holder>,
    /// By name, number of writes and token of the member.
    promises: HashMap<String, Promise>,
    /// The grants that needed the removal of a dead member.
    replacements: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let permit = Mode::Permit { of: NonZeroU32::new(PERMITS).unwrap() };
        World {
            seed,
            dice: Dice(seed),
            wrong: [Wrong::Nothing, Wrong::Clients(10), Wrong::Clients(3_600), Wrong::Dates][seed as usize % 4],
            // Eight seeds in a row combine each kind of wrong clock with both modes.
            mode: [permit, Mode::Shared][(seed + seed / 4) as usize % 2],
            table: Table::new(),
            holders: Vec::new(),
            promises: HashMap::new(),
            replacements: 0,
        }
    }

    async fn step(&mut self) {
        sleep(Duration::from_millis(self.dice.pick(&[0, 300, 1_100, 2_700, 4_000]))).await;
        let late = self.table.network().late.len();
        if self.dice.below(8) < late {
            self.table.deliver(self.dice.below(late));
            self.read_heartbeats();
        }
        self.holders.retain(Holder::relies);
        for index in (0..self.holders.len()).rev() {
            match self.dice.below(24) {
                // The process is killed.
                0 | 1 => drop(self.holders.remove(index)),
                2 => self.release(index).await,
                // Some renewals come so late that the member has a note.
                3..9 => self.renew(index).await,
                _ => {}
            }
        }
        self.read_heartbeats();
        self.attempt().await;
        self.read_heartbeats();
        self.check_holders();
    }

    fn clocks(&mut self) -> Clocks {
        match self.wrong {
            Wrong::Nothing => Clocks::RIGHT,
            Wrong::Clients(most) => {
                let client = self.dice.pick(&[-1, 0, 1]) * most as i64;
                Clocks { client, date: Some(self.dice.pick(&[0, SERVER_SKEW as i64])) }
            }
            Wrong::Dates => Clocks { client: 0, date: self.dice.pick(&[None, Some(-3_600), Some(0), Some(3_600)]) },
        }
    }

    async fn attempt(&mut self) {
        let clocks = self.clocks();
        let client = self.table.process(clocks);
        client.check().await.unwrap();
        let mode = self.dice.pick(&[Mode::Exclusive, self.mode, self.mode]);
        let mut request = request(mode, self.dice.pick(&[seconds(10) / 3, seconds(10), seconds(20)]));
        // A poll begins with a read, so the fault can hit a note.
        if mode != Mode::Exclusive && self.dice.below(2) == 0 {
            request.intent = Intent::Poll { attempt: 1 };
        }
        let fault = [Fault::LoseReply, Fault::Delay, Fault::Repeat].get(self.dice.below(16)).copied();
        let is_promised = fault.is_none() && self.count_attempt(mode);
        let needs_removal = self.promises.len() >= room(mode);

        let renewed = Instant::now();
        self.table.network().next = fault;
        let is_granted = matches!(client.try_acquire(&request).await, Ok(AcquireReply::Granted(_)));
        self.table.network().next = None;
        assert!(is_granted || !is_promised, "violation in world {}: dead members keep {mode:?} out", self.seed);
        if !is_granted {
            return;
        }
        self.replacements += usize::from(needs_removal);
        self.holders.push(Holder { client, request, renewed });
        self.check_holders();
        // Most processes end at once.
        if mode == Mode::Exclusive || self.dice.below(self.holders.len() * 3) > 0 {
            self.release(self.holders.len() - 1).await;
        }
    }

    /// Applies the times of the manual to an attempt that begins now. Returns whether it must succeed.
    fn count_attempt(&mut self, mode: Mode) -> bool {
        let (client_skew, server_skew) = match self.wrong {
            Wrong::Nothing => (0, 0),
            Wrong::Clients(most) => (2 * most, SERVER_SKEW),
            Wrong::Dates => return false,
        };
        let mut living = 0;
        for promise in self.promises.values_mut() {
            let ttl = promise.ttl;
            if promise.written.elapsed() >= ttl / 2 + seconds(2 + client_skew) {
                promise.noted.get_or_insert_with(Instant::now);
            }
            let is_free = promise.noted.is_some_and(|noted| noted.elapsed() >= ttl + seconds(8 + server_skew));
            living += usize::from(!is_free);
        }
        living < room(mode)
    }

    async fn renew(&mut self, index: usize) {
        let holder = &mut self.holders[index];
        let reply = holder.client.renew(slice::from_ref(&Claim::of(&holder.request))).await.remove(0).unwrap();
        assert!(matches!(reply, RenewReply::Held { .. }), "violation in world {}: a lease was lost early", self.seed);
        holder.renewed = Instant::now();
    }

    async fn release(&mut self, index: usize) {
        let holder = self.holders.remove(index);
        holder.client.release(&Claim::of(&holder.request)).await.unwrap();
    }

    fn read_heartbeats(&mut self) {
        self.table.remove_stamps();
        let item = self.table.item();
        // A late or unanswered request of a writer can take the lock. A single holder gets no note, so an operator
        // breaks the lock.
        if item.get("own").is_some_and(|own| *own != item["grp"]) {
            Released::new(&self.table).break_lock();
        }
        let mut before = std::mem::take(&mut self.promises);
        for (name, entry) in item["hs"]["M"].as_object().into_iter().flatten() {
            let heartbeat = format!("{name} {} {} {}", entry["M"]["b"], item["ht"]["M"][name], item["gt"]);
            let ttl = Duration::from_millis(entry["M"]["ld"]["N"].as_str().unwrap().parse().unwrap());
            let new = Promise { ttl, written: Instant::now(), noted: None };
            let promise = before.remove(&heartbeat).unwrap_or(new);
            self.promises.insert(heartbeat, promise);
        }
    }

    fn check_holders(&self) {
        let item = self.table.item();
        for Holder { request, .. } in &self.holders {
            let id = request.lease_id.to_string();
            let is_stored = item["own"]["S"] == id || item["hs"]["M"].get(format!("m{id}")).is_some();
            assert!(is_stored, "violation in world {}: a living lease has ended", self.seed);
            assert!(self.holders.len() <= room(request.mode), "violation in world {}: too many holders", self.seed);
        }
    }
}

impl Holder {
    fn relies(&self) -> bool {
        self.renewed.elapsed() < self.request.ttl.duration().unwrap()
    }
}

fn room(mode: Mode) -> usize {
    match mode {
        Mode::Exclusive => 1,
        Mode::Shared => 100,
        _ => PERMITS as usize,
    }
}

/// Returns the number of grants that needed the removal of a dead member.
async fn run_worlds(worlds: u64, steps: usize) -> usize {
    let mut replacements = 0;
    for seed in seeds(worlds) {
        let mut world = World::new(seed);
        for _ in 0..steps {
            world.step().await;
        }
        replacements += world.replacements;
    }
    replacements
}

#[tokio::test(start_paused = true)]
async fn dead_members_are_freed_in_time_and_living_ones_stay() {
    assert!(run_worlds(4, 45).await > 0, "the worlds are too quiet");
}

mod long {
    #[tokio::test(start_paused = true)]
    async fn dead_members_are_freed_in_time_and_living_ones_stay() {
        let replacements = super::run_worlds(8, 250).await;
        assert!(replacements >= 10, "the worlds are too quiet: {replacements}");
    }
}
