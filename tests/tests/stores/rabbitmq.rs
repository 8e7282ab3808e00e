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
