//! The setting `replicas`.

mod answers;
mod failover;
mod maintenance;
mod outages;
mod setup;
mod sweep;
mod tickets;

use tasklock::{
    Locker,
    backend::{Applied, BackendError},
    connect,
};
use tasklock_tests::{
    servers::{RedisPair, RedisServer, Server as _},
    shared::suites,
};

/// The address with `replicas=1`, and further parameters.
fn url(master: &RedisServer, parameters: &str) -> String {
    format!("{}?replicas=1&{parameters}", master.plain_url())
}

async fn locker(master: &RedisServer, parameters: &str) -> Locker {
    connect(url(master, parameters)).await.unwrap()
}

#[track_caller]
fn assert_unknown(error: &BackendError, text: &str) {
    assert!(error.is_retryable() && error.applied() == Applied::Unknown, "{error:?}");
    assert!(error.to_string().contains(text), "{error}");
}

#[tokio::test]
async fn the_suite_passes() {
    suites::the_suite_passes(&RedisPair::start().await).await;
}
