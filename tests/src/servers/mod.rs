//! Real servers on free ports, with their data in temporary folders. They are killed when dropped.
//!
//! A store implements [`Server`], usually with a [`Process`].

#[cfg(target_os = "linux")]
mod certificates;
#[cfg(feature = "dynamodb-fixture")]
pub mod dynamodb;
#[cfg(feature = "etcd-fixture")]
pub mod etcd;
mod folder;
mod holdback;
#[cfg(feature = "kubernetes-fixture")]
pub mod kubernetes;
#[cfg(feature = "mysql-fixture")]
pub mod mysql;
#[cfg(target_os = "linux")]
mod network;
mod ports;
#[cfg(feature = "postgres-fixture")]
pub mod postgres;
#[cfg(target_os = "linux")]
mod process;
mod programs;
mod proxy;
#[cfg(feature = "redis-fixture")]
mod quorum;
#[cfg(feature = "rabbitmq-fixture")]
pub mod rabbitmq;
#[cfg(feature = "redis-fixture")]
mod redis;
#[cfg(feature = "redis-fixture")]
mod redis_cluster;
#[cfg(feature = "redis-fixture")]
mod redis_pair;
#[cfg(feature = "redis-fixture")]
mod redis_sentinel;
#[cfg(feature = "s3-fixture")]
pub mod s3;
mod search;
mod server;
#[cfg(target_os = "linux")]
mod server_folder;

#[cfg(target_os = "linux")]
pub use self::{
    certificates::{make_certificates, make_own_authority, make_signed},
    network::{HOSTS, Network},
    process::{Process, is_alive},
    server_folder::keep_data_on_disk,
};
pub use self::{
    folder::Folder,
    holdback::Holdback,
    ports::{accepts, first_line, free_port, http_status},
    programs::{built, program, run},
    proxy::{Fate, Proxy, Side},
    server::{Durable, HOST_NAME, ONE_CLOCK, PATIENT, Records, Remote, Server, with_parameters},
};
#[cfg(feature = "redis-fixture")]
pub use self::{
    quorum::RedisQuorum,
    redis::{RedisServer, RedisSettings, connection_to, patient},
    redis_cluster::RedisCluster,
    redis_pair::RedisPair,
    redis_sentinel::RedisSentinels,
};

use std::time::{Duration, Instant};

/// The time limit for everything that a test waits for. A test that reaches it fails.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Blocks the thread until a condition is true.
///
/// # Panics
///
/// If the condition is still false after a minute.
pub fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < PATIENCE, "still not true after {PATIENCE:?}: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}
