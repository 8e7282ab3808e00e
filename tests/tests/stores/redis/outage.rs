//! A service whose Redis server is down: it logs little, and it shuts down in time.

use std::time::Duration;

use tasklock::connector;
use tasklock_tests::{logged, servers::RedisServer, soon};
use tokio::{task::JoinSet, time::timeout};

const S: fn(u64) -> Duration = Duration::from_secs;

#[tokio::test]
async fn hundreds_of_failed_acquisitions_and_a_shutdown() {
    let (log, _gathering) = logged();
    let server = RedisServer::start();
    let builder = connector(server.url()).await.unwrap();
    let lock = builder.patience(S(1)).shutdown_timeout(S(2)).build().unwrap();
    let held = lock.acquire("held").await.unwrap();
    server.kill();
    let mut tasks = JoinSet::new();
    for n in 0..200 {
        let lock = lock.clone();
        tasks.spawn(async move { lock.acquire(format!("job:{n}")).await.unwrap_err() });
    }
    soon("all have failed", tasks.join_all()).await;
    let lines: Vec<_> = log.lines().into_iter().filter(|line| line.starts_with("WARN tasklock")).collect();
    assert!((1..=10).contains(&lines.len()), "{} lines: {:?}", lines.len(), &lines[..lines.len().min(12)]);

    drop(held);
    // Without the time limit, the release would be repeated for 30 s.
    let drained = timeout(S(20), lock.shutdown()).await.expect("the time limit is 2 s");
    assert!(drained.unconfirmed >= 1, "{drained:?}");
}
