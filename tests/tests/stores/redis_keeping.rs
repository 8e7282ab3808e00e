//! On Redis, a holder keeps its lock through a peak of requests and a bad network.

use tasklock::{Locker, LockerBuilder, RedisConfig};
use tasklock_tests::{keeping, servers::RedisServer};

async fn builder(url: &str) -> LockerBuilder {
    Locker::builder(RedisConfig::from_url(url).unwrap().connect().await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peak_costs_no_held_lock() {
    let server = RedisServer::start();
    keeping::a_peak_costs_no_held_lock(builder(&server.url()).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_outlasts_a_bad_network() {
    let server = RedisServer::start();
    let connect = async |port| builder(&format!("redis://127.0.0.1:{port}")).await;
    keeping::a_holder_outlasts_a_bad_network(server.port(), connect).await;
}
