//! Redis Cluster.

mod conformance;
mod failover;
mod many;
mod pools;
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
