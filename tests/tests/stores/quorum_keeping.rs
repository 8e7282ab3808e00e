//! In a quorum, a holder keeps its lock through a peak of requests.

use tasklock::Locker;
use tasklock_tests::{keeping, servers::RedisQuorum};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peak_costs_no_held_lock() {
    let quorum = RedisQuorum::start("max_ttl=60s").await;
    keeping::a_peak_costs_no_held_lock(Locker::builder(quorum.client().await)).await;
}
