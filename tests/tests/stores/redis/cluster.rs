//! Redis Cluster.

mod conformance;
mod failover;
mod many;
mod pools;
mod redirections;
pub(crate) mod slots;

use tasklock_tests::{servers::RedisCluster, shared_tests};

shared_tests!(RedisCluster {
    server: own,
    column: "Redis",
    processes: true,
    ttl: true,
    permanent: true,
    queue: true,
    readers: true,
    jobs: true,
    remote: false,
    durable: false,
});

#[tokio::test]
async fn a_service_starts_while_its_store_is_down() {
    use tasklock_tests::{
        servers::Server,
        shared::offline::{Gates, start_behind},
    };
    let server = &<RedisCluster as Server>::start().await;
    start_behind(server, Gates::before(&server.url())).await;
}
