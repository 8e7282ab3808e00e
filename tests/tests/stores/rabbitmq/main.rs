//! RabbitMQ.

mod channels;
mod connecting;
mod format;
mod input;
#[cfg(feature = "stress")]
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

#[cfg(feature = "stress")]
mod long {
    use tasklock_tests::{
        servers::Server,
        shared::{
            addresses,
            network::{self, Route},
        },
    };

    use super::Broker;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn failed_calls_leave_no_memory_behind() {
        network::failed_calls_leave_no_memory_behind(Route::to(<Broker as Server>::shared().await)).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_unresponsive_address_of_a_name_is_skipped() {
        addresses::an_unresponsive_address_of_a_name_is_skipped(Route::to(<Broker as Server>::shared().await)).await;
    }
}
