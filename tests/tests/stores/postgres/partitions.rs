//! A primary and its standby on hosts that split. The test is the operator: it promotes the standby, and adds a new one.

use std::time::Duration;

use tasklock_tests::{
    partitions::{self, Cluster, Fault, Kind, TwoHolders},
    servers::{
        HOSTS, Network, Process,
        postgres::{Postgres, Settings, prepare},
    },
};
use tokio::time::sleep;

const PORT: u16 = 5432;
const LISTEN: &str = "listen_addresses = '*'";
/// The time until the operator notices a fault.
const DETECTION: Duration = Duration::from_secs(2);

#[test]
fn a_synchronous_standby_is_promoted_and_replaced() {
    partitions::run(TwoHolders::Never, async |network| Pair::start(network, Replication::Synchronous).await);
}

/// The quarantine covers a primary that has stopped. A primary that is only cut off keeps granting locks to its clients.
#[test]
fn an_asynchronous_standby_is_promoted_and_replaced() {
    let expected = TwoHolders::AsynchronousAndPossibleAfter(&[Kind::Isolate, Kind::CutLink]);
    partitions::run(expected, async |network| Pair::start(network, Replication::Asynchronous).await);
}

#[derive(Clone, Copy, PartialEq)]
enum Replication {
    Synchronous,
    Asynchronous,
}

/// The third host has no server, until it gets the next standby.
struct Pair {
    servers: [Option<Postgres>; 3],
    primary: usize,
    standby: usize,
    replication: Replication,
}

impl Pair {
    async fn start(network: &Network, replication: Replication) -> Self {
        network.enter(0);
        let primary = Postgres::start(settings());
        primary.reconfigure(&[LISTEN], &["host all all 10.0.0.0/24 trust", "host replication all 10.0.0.0/24 trust"]);
        prepare(&primary).await;
        if replication == Replication::Synchronous {
            primary.set("synchronous_standby_names", "*").await;
        }
        let mut pair = Pair { servers: [Some(primary), None, None], primary: 0, standby: 1, replication };
        pair.start_standby(network);
        pair
    }

    fn start_standby(&mut self, network: &Network) {
        network.enter(self.standby);
        let primary = format!("postgres://postgres@{}:{PORT}/postgres", Network::address(self.primary));
        self.servers[self.standby] = Some(Postgres::replica_of(&primary, &settings()));
    }

    fn third_host(&self) -> usize {
        HOSTS.into_iter().find(|host| ![self.primary, self.standby].contains(host)).unwrap()
    }
}

fn settings() -> Settings {
    Settings { port: Some(PORT), configuration: vec![LISTEN.to_owned()], ..Settings::default() }
}

impl Cluster for Pair {
    fn url(&self, _: usize) -> String {
        format!("postgres://service@{}/postgres", HOSTS.map(Network::address).join(","))
    }

    fn servers(&self, host: usize) -> Vec<&Process> {
        self.servers[host].as_deref().into_iter().collect()
    }

    async fn leader(&self, network: &Network) -> Option<usize> {
        network.enter(self.primary);
        let sync_state = match self.replication {
            Replication::Synchronous => "sync",
            Replication::Asynchronous => "async",
        };
        let standbys =
            format!("SELECT FROM pg_stat_replication WHERE sync_state = '{sync_state}' AND state = 'streaming'");
        (self.servers[self.primary].as_ref()?.count(&standbys).await == 1).then_some(self.primary)
    }

    /// The old primary keeps running, as a real operator could not reach it. Without its synchronous standby, it must
    /// grant nothing.
    async fn fail_over(&mut self, network: &Network, fault: Fault) {
        let is_cut_from_standby = fault.kind == Kind::CutLink && fault.host == self.standby;
        if fault.host != self.primary && !is_cut_from_standby {
            return;
        }
        sleep(DETECTION).await;
        // An asynchronous primary would grant locks again, so the operator does not let a stopped one return.
        if self.replication == Replication::Asynchronous && matches!(fault.kind, Kind::Kill | Kind::Pause) {
            self.servers[self.primary] = None;
        }
        network.enter(self.standby);
        self.servers[self.standby].as_ref().unwrap().promote().await;
        (self.primary, self.standby) = (self.standby, self.third_host());
        self.start_standby(network);
    }

    /// Removes the old primary.
    fn clean_up(&mut self) {
        self.servers[self.third_host()] = None;
    }
}
