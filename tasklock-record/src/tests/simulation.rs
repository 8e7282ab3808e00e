//! The backend in random worlds: clients that crash and pause, servers whose clocks differ, sweeps, and writes that are
//! lost, late or repeated. `cargo xtask stress bugs record` removes each rule of the protocol, and requires that a
//! world fails.
//!
//! The clients of these worlds work for seconds. [`hours`] has the worlds with long leases.

mod checks;
mod hours;
mod network;
mod tasks;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tasklock_core::testing::seeds;
use tokio::time::{Instant, sleep, sleep_until};

use self::{
    network::{SKEW, World, chance},
    tasks::{Task, client},
};

const WORLDS: u64 = 150;
/// Clients work for this time, rest until the sweep may delete the record, and work again.
const WORK: Duration = Duration::from_secs(8);
const REST: Duration = Duration::from_secs(3620);

#[test]
fn no_world_breaks_a_guarantee() {
    let mut worlds = 0;
    let mut grants = 0;
    let mut deletions = 0;
    for seed in seeds(WORLDS) {
        worlds += 1;
        fastrand::seed(seed);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let world = runtime.block_on(run());
        let checks = world.checks();
        if let Some(violation) = &checks.violation {
            panic!("the world {seed}: {violation}");
        }
        (grants, deletions) = (grants + checks.grants, deletions + checks.deletions);
    }
    println!("{worlds} worlds, {grants} grants, {deletions} deletions");
    assert!(grants > 5 * worlds && deletions > worlds / 10, "too little has happened");
}

async fn run() -> Arc<World> {
    let start = Instant::now();
    let world = Arc::new(World::new(start + WORK + REST));
    let clients = [(); 3].map(|()| client(&world));
    let work = |lock| Task { world: &world, lock }.work([start, world.dawn], WORK);
    let sweep = async {
        // The sweep comes before the first client, or beside it.
        sleep_until(if chance(0.5) { world.dawn - Duration::from_secs(2) } else { world.dawn }).await;
        while client(&world).sweep().await.is_err() {}
    };
    tokio::join!(join_all(clients.iter().chain(&clients[..1]).map(work)), sweep);
    world.calm_down();
    // Late writes arrive, and the leases and turns of all crashed tasks end.
    sleep(Duration::from_secs(60) + SKEW).await;
    Task { world: &world, lock: &client(&world) }.take_the_abandoned_lock().await;
    world
}
