//! Scenarios that put a proxy before each server of a store.

use std::time::Duration;

use futures_util::future::join_all;
use tasklock::backend::AsyncLock as _;
use tokio::{net::TcpSocket, sync::watch, time::sleep};

use super::SHORT_TTL;
use crate::{
    Scene,
    processes::Worker,
    servers::{Proxy, Remote, Server, with_parameters},
    soon,
};

/// The servers of a store, and how a client reaches them through proxies.
#[allow(missing_debug_implementations)]
pub struct Route<'a> {
    /// The store.
    pub server: &'a dyn Server,
    /// The port of each of its servers.
    pub ports: Vec<u16>,
    url_at: UrlAt<'a>,
}

type UrlAt<'a> = Box<dyn Fn(&[u16]) -> String + 'a>;

impl<'a> Route<'a> {
    /// The route to a store with one server.
    pub fn to(server: &'a impl Remote) -> Self {
        Route { server, ports: vec![server.port()], url_at: Box::new(|ports| server.url_at(ports[0])) }
    }

    /// The route to all servers of a quorum, with the time limits of production.
    #[cfg(feature = "redis-fixture")]
    #[must_use]
    pub fn to_quorum(server: &'a crate::servers::RedisQuorum) -> Self {
        let url_at = |ports: &[u16]| {
            let hosts: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
            let url = server.plain_url();
            let parameters = url.split_once('?').map_or("", |(_, parameters)| parameters);
            format!("redis-quorum://{}?{parameters}", hosts.join(","))
        };
        let ports = server.nodes.iter().map(|node| node.port()).collect();
        Route { server, ports, url_at: Box::new(url_at) }
    }

    /// Returns the address for a client that uses these ports instead.
    pub fn url_at(&self, ports: impl IntoIterator<Item = u16>) -> String {
        (self.url_at)(&Vec::from_iter(ports))
    }

    fn url_through(&self, proxies: &[Proxy]) -> String {
        with_parameters(&self.url_at(proxies.iter().map(Proxy::port)), self.server.parameters())
    }
}

/// Concurrent calls have filled the client's pool, and a gateway then forgets all connections. The round trip takes 30 ms.
pub async fn a_try_succeeds_after_all_connections_were_closed(route: Route<'_>) {
    let (forget, forgotten) = watch::channel(());
    let distant = join_all(route.ports.iter().map(|port| Proxy::distant(*port, || Duration::from_millis(30)))).await;
    let gateways = join_all(distant.iter().map(|next| Proxy::forgetting(next.port(), forgotten.clone()))).await;
    for keys in [&["a"][..], &["b", "c"]] {
        let lock = Scene::on(route.server).locker_at(&route.url_through(&gateways)).await;
        lock.acquire("first").await.unwrap().release().await.unwrap();
        join_all((0..24).map(|number| lock.inspect(format!("key:{number}")))).await;
        forget.send_replace(());
        let guards = lock.all(keys.iter().copied()).acquire_if_free().await.unwrap();
        guards.expect("free locks").release().await.unwrap();
    }
}

/// Two outages use more keys than any backend's cache holds.
const CALLS_OF_OUTAGE: u64 = 1_280;
/// This many bytes for each failed call are noise. The smallest entry of a hash table of lease IDs takes more.
const BYTES_OF_CALL: u64 = 24;
/// Each outage lasts longer than the ttl, so the client abandons its withdrawals.
const SHORTEST_OUTAGE: Duration = Duration::from_secs(3);
/// Backends remember a withdrawn attempt for up to a minute after its ttl, because a late copy may still arrive.
const RETENTION: Duration = Duration::from_secs(63);

/// Calls on ever new keys fail during repeated outages. The client's memory returns to its earlier level.
pub async fn failed_calls_leave_no_memory_behind(route: Route<'_>) {
    let proxies = join_all(route.ports.iter().map(|port| Proxy::to(*port))).await;
    let scene = Scene::on(route.server).at(route.url_through(&proxies));
    // A call that fails in the queue for admission would not reach the backend.
    let keys_of_burst = scene.backend().await.max_in_flight().min(32) as u64;
    let worker = scene.worker(SHORT_TTL).await;
    let mut client = Client { worker, proxies, ports: route.ports, keys_of_burst, bursts: 0 };
    client.lowest_memory_in_two_outages().await;

    // On a busy machine, the memory can rise in two rounds before it stays level. A leak grows in all rounds.
    let mut levels = Vec::new();
    while levels.len() < 5 {
        sleep(RETENTION).await;
        levels.push(client.lowest_memory_in_two_outages().await);
        println!("live bytes: {levels:?}");
        let allowed_growth = 2 * CALLS_OF_OUTAGE * BYTES_OF_CALL;
        if matches!(levels[..], [.., earlier, later] if later <= earlier + allowed_growth) {
            return client.worker.kill().await;
        }
    }
    panic!("the live bytes keep growing: {levels:?}");
}

struct Client {
    worker: Worker,
    proxies: Vec<Proxy>,
    ports: Vec<u16>,
    keys_of_burst: u64,
    bursts: u64,
}

impl Client {
    /// Returns the lowest number of live bytes, because a cache fills and empties meanwhile.
    async fn lowest_memory_in_two_outages(&mut self) -> u64 {
        let refusing = TcpSocket::new_v4().unwrap();
        refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let mut lowest = u64::MAX;
        for _ in 0..2 {
            for proxy in &self.proxies {
                proxy.lead_to(refusing.local_addr().unwrap().port());
                proxy.cut();
            }
            let outage = sleep(SHORTEST_OUTAGE);
            for _ in 0..CALLS_OF_OUTAGE / self.keys_of_burst {
                assert_eq!(self.burst(self.keys_of_burst).await, self.keys_of_burst, "a call has succeeded");
                lowest = lowest.min(self.worker.number("memory", "").await);
            }
            outage.await;
            self.proxies.iter().zip(&self.ports).for_each(|(proxy, port)| proxy.lead_to(*port));
            soon("the client connects again", self.until_a_lock_works()).await;
        }
        lowest
    }

    /// Returns the number of failed calls.
    async fn burst(&mut self, keys: u64) -> u64 {
        self.bursts += 1;
        self.worker.number(&format!("burst {} {keys}", self.bursts), "").await
    }

    async fn until_a_lock_works(&mut self) {
        while self.burst(1).await > 0 {
            sleep(Duration::from_millis(50)).await;
        }
    }
}
