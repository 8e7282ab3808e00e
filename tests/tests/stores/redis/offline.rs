//! `start_offline=true`, with servers that turn out to differ from what their address promises.

use tasklock::{Demand, connect, connector};
use tasklock_tests::{
    eventually,
    servers::{RedisSentinels, RedisServer},
    shared::offline::{Gates, start_behind},
    soon,
};

use super::restricted::{settings, without};

#[tokio::test]
async fn a_service_starts_while_its_sentinels_are_down() {
    let all = RedisSentinels::start().await;
    start_behind(&all.servers()[0], Gates::before(&format!("{}&service={}", all.url(), all.service()))).await;
}

#[tokio::test]
async fn without_subscribe_waiters_poll_and_a_demand_for_notifications_fails() {
    let server = without("SUBSCRIBE");
    let online = connect(server.url()).await.unwrap();
    let (gates, url) = Gates::before(&server.url());
    let lock = connect(&url).await.unwrap();
    let demanding = connector(&url).await.unwrap().demand(Demand::new().notifies()).build().unwrap();
    let guard = online.acquire("job").await.unwrap();
    let job = lock.key("job");
    let waiter = tokio::spawn(async move { job.acquire().await });
    gates.open();
    eventually("the locker connects", async || lock.ping().await.is_ok()).await;
    assert_eq!(lock.capabilities(), online.capabilities());
    drop(guard);
    soon("the waiter has the lock", waiter).await.unwrap().unwrap().check().unwrap();
    eventually("the demand fails", async || !demanding.acquire_if_free("free").await.unwrap_err().is_retryable()).await;
}

#[tokio::test]
async fn a_wrong_password_still_fails_connect() {
    let server = RedisServer::with(settings(&["--requirepass", "secret"]));
    assert!(!connect(format!("{}&start_offline=true", server.url())).await.unwrap_err().is_retryable());
}

#[cfg(feature = "cli")]
#[tokio::test]
async fn the_cli_ignores_the_parameter() {
    let (_gates, url) = Gates::before(&RedisServer::start().url());
    let run = async |url: String| tasklock_tests::Shell::new(url).run("run job --try", "true").await;
    assert_eq!(run(url.replace("&start_offline=true", "")).await, run(url).await);
}
