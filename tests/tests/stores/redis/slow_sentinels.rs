//! How long a client waits for its sentinels.

use std::{future::ready, sync::Once, time::Duration};

use tasklock::connect;
use tasklock_tests::servers::{Fate, PATIENCE, Proxy, RedisSentinels, Side};
use tokio::time::timeout;

/// The other sentinel hangs, and the client does not wait for it until its `timeout`.
#[tokio::test]
async fn only_the_first_answer_may_take_the_whole_timeout() {
    let all = RedisSentinels::start().await;
    let port = all.sentinels()[0].port();
    let first_reply = Once::new();
    let fate = move |_: &[u8]| {
        let mut fate = Fate::Pass;
        first_reply.call_once(|| fate = Fate::Delay(Duration::from_millis(1200)));
        ready(fate)
    };
    let slow = Proxy::deciding(port, Side::Server, fate).await;
    let hung = Proxy::to(port).await;
    hung.hang();
    let hosts = format!("127.0.0.1:{},127.0.0.1:{}", slow.port(), hung.port());
    let url = format!("redis-sentinel://{hosts}?service={}&timeout=60s", all.service());
    let lock = timeout(PATIENCE / 2, connect(url)).await.expect("the client waits for the hung sentinel").unwrap();
    lock.synchronized("job", async {}).await.unwrap();
}
