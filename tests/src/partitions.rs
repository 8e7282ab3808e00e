//! The scenario of `cargo xtask stress partitions`: a real cluster on three hosts splits, while a client on each host uses locks.
//!
//! A run has six faults. Each one lasts long enough for a failover, and heals while old leases expire. The next fault begins
//! when the cluster is whole again, and each key has been granted. At the end, the journals of the clients must show:
//!
//! - no more valid leases at one moment than a key allows, rising tokens, and no tick that began twice;
//! - that each client has got each key after the last fault;
//! - that a fault has stalled a client. Otherwise the faults have missed the nodes in use, and the run proves nothing.
//!
//! A store implements [`Cluster`], and calls [`run`] in a module named `partitions`.

// Each run has one thread.
#![allow(async_fn_in_trait)]

mod clients;
mod fault;

use std::{panic::resume_unwind, thread, time::Duration};

use tasklock::{backend::Mono, testing::seeds};
use tokio::{
    runtime::Builder,
    time::{Instant, sleep, sleep_until, timeout},
};

use self::clients::Clients;
pub use self::fault::{Fault, Kind};
use crate::{
    Random,
    processes::{REPEATED_TICK, TWO_HOLDERS, Violation, contender::SHORT_KEY, now},
    servers::{HOSTS, Network, PATIENCE, Process},
};

/// The usual ttl. It is longer than a failover, so that a lease which the store forgets is still valid afterwards.
pub const TTL: Duration = Duration::from_secs(6);
/// A fault lasts for a failover, and up to a ttl more.
const FAILOVER: Duration = Duration::from_secs(8);
/// A client that gets no lock for this time has met a fault.
const STALL: Duration = Duration::from_secs(2);
const LOG_LINES: usize = 100;

/// A store with a part on each host of a [`Network`].
pub trait Cluster {
    /// The address for the client on this host.
    fn url(&self, host: usize) -> String;

    /// The ttl of all leases.
    fn ttl(&self) -> Duration {
        TTL
    }

    /// The servers of this host, which a fault kills or pauses.
    fn servers(&self, host: usize) -> Vec<&Process>;

    /// What the servers of this host have logged.
    fn log(&self, host: usize) -> String {
        self.servers(host).into_iter().map(Process::log).collect()
    }

    /// The host that decides about the first of [`LONG_KEYS`](crate::processes::contender::LONG_KEYS). `None` until all nodes work.
    async fn leader(&self, network: &Network) -> Option<usize>;

    /// What an operator does during a fault, if the cluster cannot fail over by itself.
    async fn fail_over(&mut self, _network: &Network, _fault: Fault) {}

    /// What an operator does after a fault has healed.
    fn clean_up(&mut self) {}

    /// What an operator does if the cluster has not become whole within [`PATIENCE`].
    fn repair(&self, _network: &Network) {}
}

/// What the manual says about two holders in a set-up.
#[derive(Clone, Copy, Debug)]
pub enum TwoHolders {
    /// No fault causes a violation.
    Never,
    /// As `PossibleAfter`, but the replicas are asynchronous: any failover may lose the record of a tick, which then runs again.
    AsynchronousAndPossibleAfter(&'static [Kind]),
    /// These faults may cause violations.
    PossibleAfter(&'static [Kind]),
    /// Any fault may cause violations, and the run must find two holders. This shows that the scenario can fail.
    Certain,
}

/// Runs the scenario with each seed, on a new cluster.
///
/// # Panics
///
/// If the journals contradict the manual, or if the cluster or a client does not recover.
pub fn run<C: Cluster>(expected: TwoHolders, start: impl AsyncFn(&Network) -> C + Sync) {
    for seed in seeds(1) {
        println!("\nseed {seed}");
        let on_own_thread = || {
            let network = Network::start();
            let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async { suffer(&network, start(&network).await, Random::new(seed)).await })
        };
        let episodes = thread::scope(|scope| scope.spawn(on_own_thread).join());
        judge(&episodes.unwrap_or_else(|panic| resume_unwind(panic)), expected);
    }
}

/// A fault, and all that happened until the next one.
#[derive(Debug)]
struct Episode {
    fault: Fault,
    start: Mono,
    /// The longest stall of the client on each host.
    stalls: Vec<Duration>,
    violations: Vec<Violation>,
}

async fn suffer(network: &Network, mut cluster: impl Cluster, mut random: Random) -> Vec<Episode> {
    whole(network, &cluster).await;
    let clients = Clients::start(network, &cluster).await;
    clients.until_each_key_is_granted().await;

    let mut episodes = Vec::new();
    for (kind, target) in fault::plan(&mut random) {
        sleep(Duration::from_millis(random.next(1000))).await;
        let fault = Fault::new(kind, target, whole(network, &cluster).await, &mut random);
        let length = FAILOVER + cluster.ttl() * random.next(100) as u32 / 100;
        println!("{fault}, for {length:.1?}");
        let start = now();
        let end = Instant::now() + length;
        fault.begin(network, &cluster);
        cluster.fail_over(network, fault).await;
        sleep_until(end).await;

        fault.heal(network, &cluster);
        cluster.clean_up();
        whole(network, &cluster).await;
        clients.until_each_key_is_granted().await;
        let stalls = clients.longest_stalls(start);
        let gap = clients.longest_gap(SHORT_KEY, start);
        println!("    longest stall on each host: {stalls:.1?}; of a contended lock: {gap:.1?}");
        episodes.push(Episode { fault, start, stalls, violations: Vec::new() });
    }
    clients.until_each_client_has_each_key().await;

    for violation in clients.finish().await {
        let cause = episodes.iter_mut().rfind(|episode| episode.start < violation.0.at);
        cause.unwrap_or_else(|| panic!("before any fault: {violation:?}")).violations.push(violation);
    }
    episodes
}

/// Waits until all nodes work, and returns the leader.
async fn whole(network: &Network, cluster: &impl Cluster) -> usize {
    let leader = async || loop {
        if let Some(leader) = cluster.leader(network).await {
            return leader;
        }
        sleep(Duration::from_millis(200)).await;
    };
    if let Ok(leader) = timeout(PATIENCE, leader()).await {
        return leader;
    }
    cluster.repair(network);
    let leader = timeout(PATIENCE, leader()).await;
    leader.unwrap_or_else(|_| panic!("the cluster does not become whole{}", last_logs(cluster)))
}

/// The end of each host's log. The files are deleted with the cluster.
fn last_logs(cluster: &impl Cluster) -> String {
    let of_host = |host| {
        let log = cluster.log(host);
        let skipped = log.lines().count().saturating_sub(LOG_LINES);
        let lines: Vec<_> = log.lines().skip(skipped).collect();
        format!("\n\nhost {host}:\n{}", lines.join("\n"))
    };
    HOSTS.map(of_host).concat()
}

fn judge(episodes: &[Episode], expected: TwoHolders) {
    let mut unexpected = 0;
    for Episode { fault, start, violations, .. } in episodes.iter().filter(|episode| !episode.violations.is_empty()) {
        let is_admitted = |reason: &str| match expected {
            TwoHolders::Never => false,
            TwoHolders::AsynchronousAndPossibleAfter(kinds) => {
                kinds.contains(&fault.kind) || reason.starts_with(REPEATED_TICK)
            }
            TwoHolders::PossibleAfter(kinds) => kinds.contains(&fault.kind),
            TwoHolders::Certain => true,
        };
        unexpected += violations.iter().filter(|(_, reason)| !is_admitted(reason)).count();
        println!("{} violations after: {fault}", violations.len());
        for (line, reason) in violations.iter().take(5) {
            println!(
                "    after {:.2?}, process {} enters with {}: {reason}",
                line.at.since(*start),
                line.pid,
                line.number
            );
        }
    }
    assert_eq!(unexpected, 0, "violations that the manual does not admit");

    let has_hit = episodes.iter().flat_map(|episode| &episode.stalls).any(|stall| *stall > STALL);
    assert!(has_hit, "no fault has hit a node in use");
    if matches!(expected, TwoHolders::Certain) {
        let mut violations = episodes.iter().flat_map(|episode| &episode.violations);
        assert!(violations.any(|(_, reason)| reason.starts_with(TWO_HOLDERS)), "the run has not found two holders");
    }
}
