//! Judges the order of waiters on random workloads, beside the same engine in plain FIFO order.
//!
//! A rule that guesses can cure the cases that its author has chosen, and harm others. So each workload runs in both orders:
//!
//! - It is *regretted* if it has over 3 % fewer successes than in FIFO order, or fails calls in a calm in which FIFO fails
//!   none. One cancelled body can cause that by chance, so four reruns with other calls must agree.
//! - FIFO *collapses* if cancelled bodies waste over a fifth of the time. The *gain* compares the successes in those workloads.
//!
//! A detached body whose caller has left counts as cancelled, and its time as wasted, but it has no lock delay.
//!
//! The summary also has the share of failed calls, because looping clients can fail more often although as many calls succeed.
//! `cargo xtask stress random workloads` runs 600 fresh seeds.

#![allow(clippy::unwrap_used)]

mod ledger;
mod workload;
mod world;

use std::{panic::resume_unwind, thread};

use tasklock_core::testing::seeds;

use crate::{
    ledger::Figures,
    workload::{Kind, Workload},
    world::Order,
};

const MOST_REGRETTED: f64 = 0.025;
const MOST_REGRETTED_IF_DETACHED: f64 = 0.05;
const MOST_IDLE: f64 = 0.01;
/// Sets of 600 seeds have gains around 1.8.
const LEAST_GAIN: f64 = 1.45;
/// The gain of fewer workloads depends too much on their seeds.
const WORKLOADS_FOR_GAIN: usize = 600;
const RERUNS: u64 = 4;
/// The summary counts the workloads whose share of failed calls differs by this much from that in FIFO order.
const NOTABLE_FAILURES: f64 = 0.05;

#[test]
fn workloads_on_a_lock() {
    let (runs, gain) = judge(Kind::Exclusive, 6, MOST_REGRETTED);
    assert!(runs.len() < WORKLOADS_FOR_GAIN || gain >= LEAST_GAIN, "a gain of {gain:.2}");
}

#[test]
fn workloads_on_a_lock_with_detached_bodies() {
    judge(Kind::Detached, 6, MOST_REGRETTED_IF_DETACHED);
}

#[test]
fn workloads_on_a_semaphore_stay_in_order() {
    let (runs, _) = judge(Kind::Semaphore, 2, MOST_REGRETTED);
    runs.iter().for_each(|run| assert_eq!(run.ours.overtaking, 0, "{run:?}"));
}

/// Runs and checks the workloads of this many seeds. Returns their figures, and the gain.
fn judge(kind: Kind, count: u64, most_regretted: f64) -> (Vec<Run>, f64) {
    let workloads: Vec<_> = seeds(count).left().map(|seed| Workload::draw(seed, kind)).collect();
    let runs = run_all(&workloads);
    let faults: Vec<_> = runs.iter().filter_map(|run| Some(format!("{}: {run:?}", run.fault()?))).collect();
    let regretted: Vec<_> = runs.iter().filter(|run| run.is_regretted()).collect();
    let collapses: Vec<_> = runs.iter().filter(|run| run.fifo_collapses()).collect();
    let gain = gain(&collapses);

    regretted.iter().for_each(|run| println!("regretted: {run:?}"));
    let summary = format!(
        "{kind:?}: {} workloads, {} with a fault, {} regretted; a gain of {gain:.2} in the {} in which FIFO collapses",
        runs.len(),
        faults.len(),
        regretted.len(),
        collapses.len(),
    );
    println!("{summary}\n{kind:?}: {}", failed_calls(&runs));
    assert!(faults.is_empty(), "{summary}\n{}", faults.join("\n"));
    assert!(regretted.len() as f64 <= most_regretted * runs.len() as f64, "{summary}");
    (runs, gain)
}

fn failed_calls(runs: &[Run]) -> String {
    let shares = runs.iter().map(|run| (run.ours.failed_share(), run.fifo.failed_share()));
    let ours = shares.clone().map(|(ours, _)| ours).sum::<f64>() / runs.len() as f64;
    let fifo = shares.clone().map(|(_, fifo)| fifo).sum::<f64>() / runs.len() as f64;
    let worse = shares.clone().filter(|(ours, fifo)| ours - fifo >= NOTABLE_FAILURES).count();
    let better = shares.filter(|(ours, fifo)| fifo - ours >= NOTABLE_FAILURES).count();
    format!(
        "a mean of {ours:.3} of the calls fail, and {fifo:.3} in FIFO order; that share is at least {NOTABLE_FAILURES} higher in \
         {worse} workloads, and that much lower in {better}"
    )
}

/// The figures of one workload in both orders.
#[derive(Debug)]
struct Run {
    workload: Workload,
    ours: Figures,
    fifo: Figures,
}

fn run_all(workloads: &[Workload]) -> Vec<Run> {
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let shares = workloads.chunks(workloads.len().div_ceil(threads));
        let shares: Vec<_> =
            shares.map(|share| scope.spawn(|| share.iter().map(Run::of).collect::<Vec<_>>())).collect();
        shares.into_iter().flat_map(|share| share.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
    })
}

impl Run {
    fn of(workload: &Workload) -> Self {
        let ours = world::run(workload, Order::Default);
        let fifo = world::run(workload, Order::Fifo);
        Run { workload: workload.clone(), ours, fifo }
    }

    /// Returns the first rule that this run breaks. These rules hold for every workload.
    fn fault(&self) -> Option<&'static str> {
        let Run { workload, ours, fifo } = self;
        let calm = workload.end() - workload.calm_from();
        let rules = [
            (ours.too_early == 0, "a body has begun although the lock was held or delayed"),
            (fifo.cancelled_bodies > 0 || ours.overtaking <= fifo.overtaking, "the order has changed without a reason"),
            ((ours.idle as f64) < MOST_IDLE * workload.end() as f64, "the lock was idle beside a waiter"),
            // If FIFO has no backlog left, each call from before the last quarter must have got the lock.
            (ours.served_until + calm >= fifo.served_until, "a call without a timeout has starved"),
            (
                ours.oldest_overtaken <= ours.longest_timeout * 9 / 8,
                "a call was overtaken after outliving all timeouts",
            ),
        ];
        rules.into_iter().find(|(holds, _)| !holds).map(|(_, fault)| fault)
    }

    fn is_regretted(&self) -> bool {
        let rerun = |repeat| {
            let mut workload = self.workload.clone();
            workload.repeat = repeat;
            workload
        };
        are_worse(std::slice::from_ref(self)) && are_worse(&run_all(&Vec::from_iter((1..=RERUNS).map(rerun))))
    }

    fn fifo_collapses(&self) -> bool {
        self.fifo.wasted > self.workload.end() as f64 / 5.0
    }
}

fn are_worse(runs: &[Run]) -> bool {
    let total = |figure: fn(&Run) -> u64| runs.iter().map(figure).sum::<u64>();
    let has_fewer_successes = 100 * total(|run| run.ours.successes) < 97 * total(|run| run.fifo.successes);
    let spoiled_calms = runs.iter().filter(|run| run.ours.calm_failures > 0 && run.fifo.calm_failures == 0).count();
    let has_more_failures = total(|run| run.ours.calm_failures) > total(|run| run.fifo.calm_failures);
    has_fewer_successes || 2 * spoiled_calms >= runs.len() && has_more_failures
}

/// Each workload counts by the share of its capacity that it has used.
fn gain(runs: &[&Run]) -> f64 {
    let used = |successes: fn(&Run) -> u64| -> f64 {
        runs.iter().map(|run| successes(run) as f64 / run.workload.capacity()).sum()
    };
    used(|run| run.ours.successes) / used(|run| run.fifo.successes)
}
