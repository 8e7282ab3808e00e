//! On DynamoDB, a holder keeps its lock through a bad network.

use std::time::Duration;

use tasklock::{
    Locker,
    dynamodb::{
        DynamoLock,
        aws_sdk_dynamodb::{Client, config::retry::RetryConfig},
    },
};
use tasklock_tests::{
    servers::dynamodb::{Emulator, TABLE},
    shared::keeping,
};

/// The replies are slower than the client's time limit, too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_with_a_short_timeout_outlasts_a_bad_network() {
    let emulator = Emulator::start().await;
    let connect = async |port| {
        let config =
            emulator.store_with(RetryConfig::disabled(), Duration::from_secs(1)).client().config().to_builder();
        let client = Client::from_conf(config.endpoint_url(format!("http://127.0.0.1:{port}")).build());
        Locker::builder(DynamoLock::new(client, TABLE).unwrap())
    };
    keeping::outlast_a_bad_network(emulator.address().port(), connect).await;
}
