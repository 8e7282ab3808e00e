//! Three nodes on hosts that split.

use tasklock_tests::{
    partitions::{self, Cluster, Kind, TTL, TwoHolders},
    processes::contender::LONG_KEYS,
    servers::{
        HOSTS, Network, Process, accepts,
        rabbitmq::{Broker, Settings},
    },
};

#[test]
fn three_nodes() {
    let expected = TwoHolders::PossibleAfter(&[Kind::Isolate, Kind::CutLink, Kind::Pause]);
    partitions::run(expected, async |network| Nodes(network.on_each_host(node)));
}

struct Nodes([Broker; 3]);

/// With `pause_minority`, a node that was paused would stay partitioned until an operator restarts it.
fn node(host: usize) -> Broker {
    let all = HOSTS.map(|host| format!("'tasklock5672@{}'", Network::address(host))).join(", ");
    let rabbit = format!(
        "{{cluster_nodes, {{[{all}], disc}}}}, {{cluster_partition_handling, autoheal}}, {{loopback_users, []}}"
    );
    Broker::start(Settings { rabbit, host: Some(Network::address(host)), ..Settings::default() })
}

impl Cluster for Nodes {
    /// Each client prefers the node on its own host.
    fn url(&self, host: usize) -> String {
        let mut addresses = HOSTS.map(Network::address);
        addresses.rotate_left(host);
        format!("amqp://{}?heartbeat={}", addresses.join(","), TTL.as_secs() / 2)
    }

    fn servers(&self, host: usize) -> Vec<&Process> {
        vec![&self.0[host]]
    }

    fn log(&self, host: usize) -> String {
        self.0[host].log()
    }

    async fn leader(&self, network: &Network) -> Option<usize> {
        // After a partition, the cluster restarts the nodes of one side.
        if network.on_each_host(|host| accepts(self.0[host].port())).contains(&false) {
            return None;
        }
        // `list_queues` would wait a minute for the other nodes. The expression fails while this node restarts.
        let state = format!(
            r#"catch {{length(rabbit_nodes:all_running()), rabbit_node_monitor:partitions(),
                [Leader || Queue <- rabbit_amqqueue:list(), {{Name, Leader}} <- [amqqueue:get_pid(Queue)],
                    lists:suffix("{}", atom_to_list(Name))]}}."#,
            LONG_KEYS[0]
        );
        let state = self.0[0].control(&["eval", &state]).await;
        let leaders = state.strip_prefix("{3,[],")?;
        // Before the clients start, there is no queue.
        Some(HOSTS.into_iter().find(|host| leaders.contains(&Network::address(*host))).unwrap_or(0))
    }

    /// `autoheal` is not reliable: for example, a node that it restarts can hang before it listens. The clients keep running.
    fn repair(&self, network: &Network) {
        println!("    autoheal has not finished, so all nodes restart");
        self.0.iter().for_each(|node| node.kill());
        self.0[0].force_boot();
        network.on_each_host(|host| self.0[host].restart());
    }
}
