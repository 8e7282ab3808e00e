//! Late requests. `cargo xtask stress long` runs the whole sweep.

use tasklock_tests::{servers::RedisServer, shared::late};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_acquisition_harms_nobody() {
    late::a_late_acquisition_harms_nobody(&RedisServer::start()).await;
}
