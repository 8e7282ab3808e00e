//! The proof of what is built on the engine: each fault at each call to the store, on paused time.
//!
//! A scenario runs once without a fault, which counts the calls of one process. It then runs again for each of these calls and each
//! [`Fault`], and with seeded pairs of faults. The other processes of a scenario have no faults.
//!
//! One seed runs a quarter of the faults at each call, and the next seed the next quarter. So `cargo xtask stress` runs all of them.

mod calls;
mod jobs;
mod leaders;
mod network;
mod pauses;
mod stores;
mod tickets;

use std::time::Duration;

use tasklock::testing::seeds;
use tasklock_tests::Random;
use tokio::{runtime, time::timeout};

use self::{
    network::{FAULTS, Fault, Network, Plan},
    stores::{Kind, Process, Store},
};

/// This many consecutive seeds run each fault at each call.
const SLICES: usize = 4;
/// The number of runs with two faults, for each scenario, store and seed.
const PAIRS: usize = 8;

/// The rule that a run has broken.
type Verdict = Result<(), String>;

/// A scenario has a store, and the process whose calls fail.
fn sweep(scenario: impl AsyncFn(&Store, Process) -> Verdict) {
    sweep_with(&FAULTS, scenario);
}

/// `in_memory` are the faults of the store in memory.
fn sweep_with(in_memory: &[Fault], scenario: impl AsyncFn(&Store, Process) -> Verdict) {
    seeds(1).for_each(|seed| sweep_slice(seed, in_memory, &scenario));
}

fn sweep_slice(seed: u64, in_memory: &[Fault], scenario: &impl AsyncFn(&Store, Process) -> Verdict) {
    let mut violations = Vec::new();
    // Only these faults cause conflicts, in which the two stores of records differ.
    let conflicts = [Fault::Twice, Fault::Repeated, Fault::Late(1)];
    for (kind, faults) in [(Kind::Memory, in_memory), (Kind::BareConflicts, &FAULTS), (Kind::Records, &conflicts)] {
        let mut run = |plan: Plan| {
            let network = Network::new(&plan);
            let runtime = runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
            let verdict = runtime.block_on(async {
                let store = Store::new(kind);
                let ended = timeout(Duration::from_secs(1800), scenario(&store, store.process(&network))).await;
                ended.unwrap_or_else(|_| Err("it never ends".to_owned()))
            });
            violations.extend(verdict.err().map(|rule| format!("violation on {kind:?} with {plan:?}: {rule}")));
            network.calls()
        };
        let calls = run(Plan::new());
        assert!(calls > 0);
        for call in 0..calls {
            let first = (seed as usize + call) % SLICES;
            for fault in faults.iter().skip(first).step_by(SLICES) {
                run(vec![(call, *fault)]);
            }
        }
        let mut random = Random::new(seed + calls as u64);
        let mut below = |limit: usize| random.next(limit as u64) as usize;
        for _ in 0..PAIRS {
            // Most second faults hit the repair of the first one.
            let (first, reach) = (below(calls), [2, calls][below(2)]);
            run([first, first + 1 + below(reach)].map(|call| (call, faults[below(faults.len())])).into());
        }
    }
    assert!(violations.is_empty(), "{} violations:\n{}", violations.len(), violations.join("\n"));
}

fn rule(holds: bool, text: &str) -> Verdict {
    if holds { Ok(()) } else { Err(text.to_owned()) }
}
