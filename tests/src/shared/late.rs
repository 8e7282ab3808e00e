//! The sweep of late requests: any request may reach the store at any later time, and must then harm no other holder.
//!
//! Client A runs a short program, through a [`Holdback`](crate::servers::Holdback). Client B reaches the store directly, and takes part
//! in the same program. One run without a fault counts the packets that A sends in each step. Then there is one *case* for each packet
//! and each later point: the packet is held back, and is delivered at that point.
//!
//! | file | content |
//! |---|---|
//! | `programs.rs` | the programs, and their steps |
//! | `run.rs` | runs one case |
//! | `history.rs` | the checks, which hold whenever a request arrives |
//! | `tickets.rs` | the steps of a ticket, and their checks |
//! | `client.rs` | A's backend, which can withhold notifications |

mod client;
mod history;
mod programs;
mod run;
mod tickets;

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use futures_util::{StreamExt as _, stream};

use self::{
    client::Notifications,
    programs::{PROGRAMS, Program},
    run::{Case, Lateness},
};
use crate::{Scene, servers::Remote};

/// Cases mostly wait, so several run at once.
const AT_ONCE: usize = 8;
/// The most cases on a server that [is slow](crate::servers::Server::is_slow). `TASKLOCK_SEED` selects others.
const SAMPLE: usize = 300;

/// The programs in which a late acquisition meets a later holder, with notifications withheld.
pub async fn a_late_acquisition_harms_nobody(server: &dyn Remote) {
    let programs = PROGRAMS.iter().filter(|program| program.is_short);
    sweep(server, programs, &[Notifications::Withheld], usize::MAX).await;
}

/// All programs, with notifications and without.
pub async fn no_late_request_harms_a_holder(server: &dyn Remote) {
    let most = if server.is_slow() { SAMPLE } else { usize::MAX };
    sweep(server, PROGRAMS.iter(), &[Notifications::Withheld, Notifications::Delivered], most).await;
}

async fn sweep(
    server: &dyn Remote,
    programs: impl Iterator<Item = &'static Program>,
    notifications: &[Notifications],
    most: usize,
) {
    let scene = Scene::on(server);
    let backend = scene.backend().await;
    let mut cases = Vec::new();
    for program in programs.filter(|program| program.runs_on(&backend)) {
        cases.extend(notifications.iter().map(|&notifications| Case { program, notifications, lateness: None }));
    }
    let direct = run::direct_client(&scene).await;
    let run_all = async |cases: Vec<Case>| {
        let runs = stream::iter(cases).map(async |case| (case, run::run(server, &scene, &direct, case).await));
        let mut outcomes = Vec::new();
        let mut violations = Vec::new();
        for (case, outcome) in runs.buffered(AT_ONCE).collect::<Vec<_>>().await {
            match outcome {
                Ok(outcome) => outcomes.push((case, outcome)),
                Err(violation) => violations.push(format!("{case}: {violation}")),
            }
        }
        assert!(violations.is_empty(), "{} cases fail:\n{}", violations.len(), violations.join("\n"));
        outcomes
    };

    let without_faults = run_all(cases).await;
    let all: Vec<_> = without_faults.iter().flat_map(|(case, outcome)| late_cases(*case, &outcome.packets)).collect();
    for seed in tasklock::testing::seeds(1) {
        let outcomes = run_all(sample(&all, most, seed)).await;
        // The number of polls varies, so a few cases find no packet to hold back.
        let late = outcomes.iter().filter(|(_, outcome)| outcome.has_held).count();
        println!("{} of {} cases have run, {late} of them with a late request", outcomes.len(), all.len());
        assert!(late * 4 > outcomes.len() * 3, "only {late} of {} cases had a late request", outcomes.len());
    }
}

/// Returns a case for each packet and each later point. `packets` has the number of packets of each step.
fn late_cases(case: Case, packets: &[usize]) -> Vec<Case> {
    let mut cases = Vec::new();
    for (step, &count) in packets.iter().enumerate() {
        for packet in 0..count {
            let late = |until| Case { lateness: Some(Lateness { step, packet, until }), ..case };
            cases.extend((step..packets.len()).map(late));
        }
    }
    cases
}

fn sample(all: &[Case], most: usize, seed: u64) -> Vec<Case> {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let mut shuffled: Vec<_> = all.iter().enumerate().collect();
    if all.len() > most {
        shuffled.sort_by_key(|(index, _)| hasher.hash_one((seed, index)));
    }
    shuffled.into_iter().take(most).map(|(_, case)| *case).collect()
}
