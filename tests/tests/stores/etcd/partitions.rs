//! Three members on hosts that split.

use tasklock_tests::{
    partitions::{self, Cluster, TwoHolders},
    servers::{HOSTS, Network, ONE_CLOCK, Process, etcd::Etcd},
};

#[test]
fn three_members() {
    partitions::run(TwoHolders::Never, async |network| {
        let members = HOSTS.map(Network::address).map(|address| format!("{address}=http://{address}:2380")).join(",");
        Members(network.on_each_host(|host| Etcd::on_host(&Network::address(host), &members)))
    });
}

struct Members([Etcd; 3]);

impl Cluster for Members {
    /// Each client prefers the member on its own host.
    fn url(&self, host: usize) -> String {
        let mut addresses = HOSTS.map(Network::address);
        addresses.rotate_left(host);
        format!("etcd://{}?{ONE_CLOCK}", addresses.join(","))
    }

    fn servers(&self, host: usize) -> Vec<&Process> {
        vec![&self.0[host].process]
    }

    async fn leader(&self, network: &Network) -> Option<usize> {
        if network.on_each_host(|host| self.0[host].is_healthy()).contains(&false) {
            return None;
        }
        network.on_each_host(|host| self.0[host].is_leader()).iter().position(|is_leader| *is_leader)
    }
}
