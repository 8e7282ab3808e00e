//! A quorum of independent Redis servers.

mod conformance;
mod faults;
mod input;
mod late;
#[cfg(feature = "stress")]
mod long;
mod scripts;
mod votes;

use tasklock_tests::{
    servers::RedisQuorum,
    shared::network::{self, Route},
    shared_tests,
};

shared_tests!(RedisQuorum {
    server: own,
    column: "Redis quorum",
    processes: true,
    ttl: true,
    permanent: false,
    queue: false,
    readers: false,
    jobs: false,
    remote: false,
    durable: false,
});

#[tokio::test]
async fn a_service_starts_while_its_store_is_down() {
    use tasklock_tests::{
        servers::Server,
        shared::offline::{Gates, start_behind},
    };
    let server = &<RedisQuorum as Server>::start().await;
    start_behind(server, Gates::before(&server.url())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_try_succeeds_after_all_connections_were_closed() {
    let server = RedisQuorum::start("max_ttl=24h").await;
    network::a_try_succeeds_after_all_connections_were_closed(Route::to_quorum(&server)).await;
}

#[cfg(feature = "cli")]
#[tokio::test]
async fn doctor_keeps_within_a_short_maximum_ttl() {
    let server = RedisQuorum::start("max_ttl=10s&ttl=10s").await;
    let output = tasklock_tests::Shell::new(server.url()).show("doctor").await;
    assert_eq!(tasklock_tests::status(&output), 0, "{output:?}");
}
