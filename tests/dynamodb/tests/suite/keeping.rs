//! On DynamoDB, a holder keeps its lock through a peak of requests and a bad network.

use std::time::Duration;

use tasklock::dynamodb::aws_sdk_dynamodb::{Client, config::retry::RetryConfig};
use tasklock::{Locker, dynamodb::DynamoLock};
use tasklock_tests::keeping;
use tasklock_tests_dynamodb::{Emulator, TABLE};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peak_costs_no_held_lock() {
    let emulator = Emulator::start().await;
    keeping::a_peak_costs_no_held_lock(Locker::builder(emulator.store())).await;
}

/// The replies are slower than the client's time limit, too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_outlasts_a_bad_network() {
    let emulator = Emulator::start().await;
    let connect = async |port| {
        let config =
            emulator.store_with(RetryConfig::disabled(), Duration::from_secs(1)).client().config().to_builder();
        let client = Client::from_conf(config.endpoint_url(format!("http://127.0.0.1:{port}")).build());
        Locker::builder(DynamoLock::new(client, TABLE).unwrap())
    };
    keeping::a_holder_outlasts_a_bad_network(emulator.address().port(), connect).await;
}
