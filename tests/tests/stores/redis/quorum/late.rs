//! Requests that reach one node late.

use std::{assert_matches, time::Duration};

use tasklock::{Guard, LockError, QuorumConfig, Renew, connect};
use tasklock_tests::{
    eventually,
    servers::{Proxy, RedisServer, free_port},
    soon,
};

use super::faults::{granted, request};

const VOTE: &str = "{tasklock:job}:1:vote";
const TTL: Duration = Duration::from_secs(60);

fn url(ports: [u16; 3]) -> String {
    format!("redis-quorum://{}?timeout=30s", ports.map(|port| format!("127.0.0.1:{port}")).join(","))
}

async fn scripts_run(nodes: &[RedisServer]) -> u64 {
    let mut count = 0;
    for node in nodes {
        count += node.counts().await.get("evalsha").copied().unwrap_or(0);
    }
    count
}

/// The holder has the votes of nodes 0 and 1. It renews its lease, and its request with the text `late` to node 2 is delayed. A break
/// and the next holder reach only nodes 0 and 2. That holder dies, and then the request arrives.
///
/// Returns the first holder after nodes 1 and 2 have run this number of further scripts.
async fn displaced_holder(nodes: &[RedisServer; 3], late: &'static [u8], scripts: u64) -> (Guard, Proxy) {
    let [first, second, third] = [0, 1, 2].map(|node| nodes[node].port());
    QuorumConfig::from_url(&url([first, second, third])).unwrap().found().await.unwrap();
    let (proxy, mut stopped) = Proxy::stopping_at(third, late).await;
    let lock = connect(url([first, second, proxy.port()])).await.unwrap();
    let has_all_votes = async || {
        let mut votes = 0;
        for node in nodes {
            votes += node.ask::<u8>(&["EXISTS", VOTE]).await;
        }
        votes == 3
    };
    // The client may not be connected to all nodes yet.
    let connected = async || {
        let before = scripts_run(&nodes[2..]).await;
        lock.ping().await.is_ok() && scripts_run(&nodes[2..]).await > before
    };
    eventually("the client reaches the last node", connected).await;
    let held = lock.key("job").ttl(TTL).renew(Renew::Off).acquire().await.unwrap();
    eventually("all nodes have voted", has_all_votes).await;
    nodes[2].ask::<u8>(&["DEL", VOTE]).await;
    held.extend(TTL).await.unwrap();
    let delayed = soon("the late request", stopped.recv()).await.unwrap();

    let cut_off = url([first, free_port(), third]);
    assert!(connect(&cut_off).await.unwrap().break_lock("job").await.unwrap());
    let next = QuorumConfig::from_url(&cut_off).unwrap().connect().await.unwrap();
    assert!(granted(&next, &request(TTL)).await > held.fencing_token());
    for node in [0, 2] {
        assert_eq!(nodes[node].ask::<u8>(&["DEL", VOTE]).await, 1, "as if the vote had expired");
    }

    let before = scripts_run(&nodes[1..]).await;
    drop((delayed, stopped));
    eventually("the late request has arrived", async || scripts_run(&nodes[1..]).await >= before + scripts).await;
    (held, proxy)
}

#[tokio::test]
async fn a_late_mend_restores_no_lease_over_a_later_one() {
    let nodes = [(); 3].map(|()| RedisServer::start());
    let (held, _proxy) = displaced_holder(&nodes, b"$4\r\nmend", 1).await;
    let renewed = held.extend(TTL).await;
    assert_matches!(renewed, Err(LockError::Lost { .. }));
}

/// The node then reports a free vote, but the majority of that renewal is out of date.
#[tokio::test]
async fn a_late_renewal_causes_no_mend_over_a_later_lease() {
    let nodes = [(); 3].map(|()| RedisServer::start());
    let (held, _proxy) = displaced_holder(&nodes, b"$5\r\nrenew", 2).await;
    let renewed = held.extend(TTL).await;
    assert_matches!(renewed, Err(LockError::Lost { .. }));
}

/// A node has lost its vote, as in a rolling restart. Another client tries the lock between each renewal and its mend.
#[tokio::test]
async fn failed_tries_do_not_prevent_a_mend() {
    let nodes = [(); 3].map(|()| RedisServer::start());
    let [first, second, third] = [0, 1, 2].map(|node| nodes[node].port());
    QuorumConfig::from_url(&url([first, second, third])).unwrap().found().await.unwrap();
    let (proxy, mut mends) = Proxy::stopping_at(third, b"$4\r\nmend").await;
    let holder = connect(url([first, second, proxy.port()])).await.unwrap();
    // Each try needs the answer of the last node.
    let other = connect(url([first, free_port(), third])).await.unwrap();
    let held = holder.key("job").ttl(TTL).renew(Renew::Off).acquire().await.unwrap();
    let has_all_votes = async || {
        held.extend(TTL).await.unwrap();
        let mut votes = Vec::new();
        for node in &nodes {
            votes.extend(node.ask::<Option<String>>(&["GET", VOTE]).await);
        }
        // Without a pause, mends would pile up at the proxy.
        tokio::time::sleep(Duration::from_millis(200)).await;
        votes.iter().filter(|vote| vote.contains(&format!(" {} ", held.fencing_token()))).count() == 3
    };
    eventually("all nodes have voted", has_all_votes).await;
    nodes[2].ask::<u8>(&["DEL", VOTE]).await;
    let try_in_vain = async || assert!(!matches!(other.acquire_if_free("job").await, Ok(Some(_))));
    try_in_vain().await;
    let disturb = async {
        while let Some(_mend) = mends.recv().await {
            try_in_vain().await;
        }
    };
    tokio::select! {
        () = disturb => panic!("the proxy has ended"),
        () = eventually("the holder has its vote again", has_all_votes) => {}
    }
}

#[cfg(feature = "stress")]
mod long {
    use tasklock_tests::{
        servers::{RedisQuorum, Remote, Server},
        shared::late,
    };

    /// A quorum without a spare node, so that each call needs the first node. A proxy can stand before that one.
    #[derive(Debug)]
    struct BareMajority(RedisQuorum);

    impl Server for BareMajority {
        async fn start() -> Self {
            let quorum = <RedisQuorum as Server>::start().await;
            quorum.nodes[3..].iter().for_each(|node| node.kill());
            BareMajority(quorum)
        }

        fn url(&self) -> String {
            self.0.url()
        }

        fn parameters(&self) -> &'static str {
            self.0.parameters()
        }
    }

    impl Remote for BareMajority {
        fn port(&self) -> u16 {
            self.0.nodes[0].port()
        }

        fn url_at(&self, port: u16) -> String {
            self.url().replacen(&format!(":{},", self.port()), &format!(":{port},"), 1)
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn no_late_request_harms_a_holder() {
        late::no_late_request_harms_a_holder(&BareMajority::start().await).await;
    }
}
