//! RabbitMQ.

mod channels;
mod connecting;
mod format;
mod input;
mod partitions;
mod processes;
mod session;
mod token;

use tasklock_tests::{servers::rabbitmq::Broker, shared_tests};

shared_tests!(Broker {
    server: shared,
    column: "RabbitMQ",
    processes: true,
    ttl: false,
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
    let server = <Broker as Server>::shared().await;
    start_behind(server, Gates::before(&server.url())).await;
}
