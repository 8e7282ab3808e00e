//! The conformance suite through a Unix socket, and with only one thread.

use tasklock::RedisConfig;
use tasklock_tests::{
    servers::{RedisServer, Server as _},
    shared::suites::run_all,
};

#[tokio::test]
async fn the_suite_passes_through_a_socket() {
    let server = RedisServer::start();
    run_all(async || RedisConfig::from_url(&server.socket_url()).unwrap().connect().await.unwrap()).await;
    server.assert_clean().await;
}
