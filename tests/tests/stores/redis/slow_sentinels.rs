//! How long a client waits for its sentinels.

use std::time::Duration;

use tasklock::connect;
use tasklock_tests::{
    eventually,
    servers::{PATIENCE, Proxy, RedisSentinels, free_port},
};
use tokio::time::timeout;

/// The other sentinel hangs, and the client does not wait for it until its `timeout`.
#[tokio::test]
async fn only_the_first_answer_may_take_the_whole_timeout() {
    let all = RedisSentinels::start().await;
    let port = all.sentinels()[0].port();
    let slow = Proxy::delaying(port, Duration::from_millis(1200)).await;
    let hung = Proxy::to(port).await;
    hung.hang();
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", slow.port(), hung.port());
    let url = format!("redis-sentinel://{hosts}?service={}&timeout=60s", all.service());
    let lock = timeout(PATIENCE / 2, connect(url)).await.expect("the client waits for the hung sentinel").unwrap();
    lock.synchronized("job", async {}).await.unwrap();
}

#[tokio::test]
async fn a_sentinel_that_hangs_hides_none_that_restarts() {
    let all = RedisSentinels::start().await;
    let restarting = Proxy::to(free_port()).await;
    let hung = Proxy::to(free_port()).await;
    hung.hang();
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", restarting.port(), hung.port());
    let url = format!("redis-sentinel://{hosts}?service={}&timeout=60s", all.service());
    let restart = async {
        eventually("the first query has failed", async || restarting.accepted() > 0).await;
        restarting.lead_to(all.sentinels()[0].port());
    };
    let (connected, ()) = tokio::join!(timeout(PATIENCE / 2, connect(url)), restart);
    connected.expect("the client waits for the hung sentinel").unwrap();
}
