//! Many tasks reach the limit of a distant server, and cost no held lock if the link or the server is slow.

mod network;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::try_join_all;
use tasklock::{Guard, Locker};
use tasklock_tests::{eventually, servers::RedisServer};
use tokio::{task::JoinSet, time::sleep};

use self::network::{Conditions, Network, SHORT_TTL};

const MS: fn(u64) -> Duration = Duration::from_millis;

fn at(round_trip_ms: u64) -> Conditions {
    Conditions { round_trip: MS(round_trip_ms), ..Conditions::default() }
}

/// Tasks that each lock their own key in a loop.
struct Load {
    tasks: u32,
    /// The successful and the failed calls.
    calls: Arc<[AtomicU32; 2]>,
    _running: JoinSet<()>,
}

impl Load {
    fn start(lock: &Locker, tasks: u32) -> Self {
        let calls = Arc::<[AtomicU32; 2]>::default();
        let keep_locking = |task| {
            let key = lock.key(format!("task={task}"));
            let calls = calls.clone();
            async move {
                loop {
                    calls[usize::from(key.clone().synchronized(async {}).await.is_err())].fetch_add(1, Relaxed);
                }
            }
        };
        Load { tasks, _running: (0..tasks).map(keep_locking).collect(), calls }
    }

    fn successes(&self) -> u32 {
        self.calls[0].load(Relaxed)
    }

    fn failures(&self) -> u32 {
        self.calls[1].load(Relaxed)
    }

    /// Checks that the tasks reach nine tenths of the limit, which is one lock in two round trips for each task.
    async fn reaches_the_limit(&self, Conditions { round_trip, .. }: Conditions) {
        sleep(round_trip * 10).await;
        let before = self.successes();
        sleep(round_trip * 10).await;
        let share = f64::from(self.successes() - before) / f64::from(self.tasks * 5);
        println!("{} tasks at {round_trip:?}: {share:.2} of the limit", self.tasks);
        assert!(share >= 0.9 && self.failures() == 0, "{share:.2} of the limit, {} failures", self.failures());
    }
}

/// Waits until the server is old enough to grant locks, because its age does not follow the paused time.
async fn until_grown_up(server: &RedisServer) {
    eventually("the server is 2 s old", async || server.figure("uptime_in_seconds").await >= 2).await;
}

/// Connects with the default settings.
async fn connect(conditions: Conditions) -> (Locker, Network, RedisServer) {
    let server = RedisServer::start();
    until_grown_up(&server).await;
    let network = Network::to([server.port()], conditions).await;
    let lock = tasklock::connect(&network.address(&server.plain_url())).await.unwrap();
    lock.synchronized("loads the script", async {}).await.unwrap();
    (lock, network, server)
}

async fn short_locks(lock: &Locker) -> Vec<Guard> {
    let acquire = async |number| lock.key(format!("held={number}")).ttl(SHORT_TTL).acquire().await;
    try_join_all((0..300).map(acquire)).await.unwrap()
}

fn assert_all_held(guards: &[Guard], load: &Load) {
    let lost = guards.iter().filter(|guard| !guard.is_held()).count();
    assert!(lost == 0 && load.successes() > 500, "{lost} leases are lost, beside {} calls", load.successes());
}

async fn survive_a_server_that_slows_down(guards: &[Guard], lock: &Locker, network: &Network) {
    let load = Load::start(lock, 3_000);
    sleep(MS(200)).await;
    network.change(Conditions { step: MS(1), ..at(20) });
    sleep(SHORT_TTL * 2).await;
    assert_all_held(guards, &load);
}

#[tokio::test]
async fn hundreds_of_tasks_need_two_round_trips_for_a_lock() {
    let (lock, _network, _server) = connect(at(20)).await;
    Load::start(&lock, 640).reaches_the_limit(at(20)).await;
}

#[tokio::test]
async fn they_still_do_after_a_failover_to_a_farther_server() {
    let (lock, network, _server) = connect(at(0)).await;
    try_join_all((0..64).map(|number| lock.synchronized(format!("near={number}"), async {}))).await.unwrap();
    network.change(at(20));
    network.cut();
    sleep(MS(1_000)).await;
    Load::start(&lock, 400).reaches_the_limit(at(20)).await;
}

#[tokio::test]
async fn short_leases_survive_a_server_that_slows_down() {
    let (lock, network, _server) = connect(at(20)).await;
    survive_a_server_that_slows_down(&short_locks(&lock).await, &lock, &network).await;
}

#[tokio::test]
async fn short_leases_survive_an_overload_on_a_narrow_link() {
    let (lock, _network, _server) = connect(Conditions { bits_per_second: Some(2_000_000), ..at(20) }).await;
    let guards = short_locks(&lock).await;
    let load = Load::start(&lock, 3_000);
    sleep(SHORT_TTL * 2).await;
    assert_all_held(&guards, &load);
}

#[tokio::test]
async fn an_overload_on_a_very_narrow_link_fails_no_call() {
    let (lock, _network, _server) = connect(Conditions { bits_per_second: Some(300_000), ..at(20) }).await;
    let load = Load::start(&lock, 3_000);
    sleep(MS(15_000)).await;
    assert!(load.failures() == 0 && load.successes() > 1_000, "{} of {}", load.failures(), load.successes());
}

#[cfg(feature = "stress")]
mod long {
    use tasklock_tests::servers::{RedisCluster, RedisSentinels};

    use super::*;

    async fn reach_the_limit<'a>(servers: impl Iterator<Item = &'a RedisServer> + Clone, address: &str) {
        for server in servers.clone() {
            until_grown_up(server).await;
        }
        let network = Network::to(servers.map(RedisServer::port), at(20)).await;
        for conditions in [at(20), at(100)] {
            network.change(conditions);
            for tasks in [64, 640] {
                let lock = tasklock::connect(&network.address(address)).await.unwrap();
                Load::start(&lock, tasks).reaches_the_limit(conditions).await;
                lock.shutdown().await;
                sleep(MS(1_000)).await;
            }
        }
    }

    #[tokio::test]
    async fn one_server_reaches_the_limit() {
        let server = RedisServer::start();
        reach_the_limit([&server].into_iter(), &server.plain_url()).await;
    }

    #[tokio::test]
    async fn a_cluster_reaches_the_limit() {
        let cluster = RedisCluster::start().await;
        reach_the_limit(cluster.nodes().iter(), &cluster.plain_url()).await;
    }

    #[tokio::test]
    async fn a_master_with_sentinels_reaches_the_limit() {
        let store = RedisSentinels::start().await;
        let address = format!("{}?service={}", store.plain_url(), store.service());
        reach_the_limit(store.servers().iter().chain(store.sentinels()), &address).await;
    }

    /// The requests in flight then take longer than `timeout`, although the server keeps answering.
    #[tokio::test]
    async fn a_sudden_slowdown_in_an_overload_fails_no_call() {
        for slow in [Conditions { step: MS(3), ..at(20) }, Conditions { bits_per_second: Some(300_000), ..at(20) }] {
            let (lock, network, _server) = connect(at(20)).await;
            let load = Load::start(&lock, 3_000);
            sleep(MS(500)).await;
            network.change(slow);
            let before = load.successes();
            sleep(MS(40_000)).await;
            let successes = load.successes() - before;
            println!("{successes} calls after the slowdown");
            assert!(load.failures() == 0 && successes > 4_000, "{} failures beside {successes}", load.failures());
            tokio::time::resume();
        }
    }

    /// The manual advises this for a distant server.
    #[tokio::test]
    async fn thousands_of_tasks_reach_the_limit_with_a_higher_max_in_flight() {
        let (_, network, server) = connect(at(100)).await;
        let address = format!("{}?max_in_flight=4000", network.address(&server.plain_url()));
        Load::start(&tasklock::connect(&address).await.unwrap(), 4_000).reaches_the_limit(at(100)).await;
    }

    /// The steps of pools do not pass the lanes, but their renewals wait behind those of the lanes.
    #[tokio::test]
    async fn short_leases_of_a_pool_survive_a_server_that_slows_down() {
        let (lock, network, _server) = connect(at(20)).await;
        let pool = lock.pool("licences").ttl(SHORT_TTL);
        pool.assign((0..300).map(|member| member.to_string())).await.unwrap();
        let members = try_join_all((0..300).map(|_| pool.acquire())).await.unwrap();
        let guards: Vec<_> = members.into_iter().map(|member| member.into_guard()).collect();
        survive_a_server_that_slows_down(&guards, &lock, &network).await;
    }
}
