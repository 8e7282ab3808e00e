//! Galera on hosts that split.

use tasklock_tests::{
    partitions::{self, Cluster, TwoHolders},
    servers::{HOSTS, Network, ONE_CLOCK, Process, Server as _, mysql::MySql},
};

#[test]
fn galera_with_a_client_on_each_node() {
    partitions::run(TwoHolders::Never, async |network| {
        let members = HOSTS.map(Network::address);
        Galera(network.on_each_host(|host| MySql::of_galera(&members[host], &members)))
    });
}

struct Galera([MySql; 3]);

impl Cluster for Galera {
    fn url(&self, host: usize) -> String {
        format!("{}?{ONE_CLOCK}", self.0[host].url())
    }

    fn servers(&self, host: usize) -> Vec<&Process> {
        vec![&self.0[host]]
    }

    /// All nodes accept writes, so none leads.
    async fn leader(&self, _: &Network) -> Option<usize> {
        let is_synced = |node: &MySql| {
            let status = node.admin("SHOW STATUS LIKE 'wsrep\\_%'");
            status.contains("wsrep_cluster_size\t3") && status.contains("wsrep_local_state_comment\tSynced")
        };
        self.0.iter().all(is_synced).then_some(0)
    }
}
