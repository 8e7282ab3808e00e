//! A limited wait ends with an outage only if the server of its key has failed.

use std::time::Duration;

use tasklock::{LockError, Locker, backend::AsyncLock, connect};
use tasklock_tests::{Seen, eventually, servers::RedisServer};

/// Lets `fault` happen when the waiter has made its early polls.
async fn wait_during(backend: impl AsyncLock, key: &str, fault: impl Future) -> LockError {
    let seen = Seen::default();
    let lock = Locker::builder(backend).add_observer(seen.clone()).wait(Duration::from_secs(4)).build().unwrap();
    let fault = async {
        eventually("the task waits", async || seen.count("waiting") > 0).await;
        tokio::time::sleep(Duration::from_millis(1_200)).await;
        fault.await
    };
    tokio::join!(lock.acquire(key), fault).0.unwrap_err()
}

#[tokio::test]
async fn a_killed_server_is_an_outage() {
    let server = RedisServer::start();
    let _held = connect(server.url()).await.unwrap().acquire("job").await.unwrap();
    let error = wait_during(server.client().await, "job", async { server.kill() }).await;
    assert!(matches!(error, LockError::Backend(_)) && error.is_retryable(), "{error}");
}

#[tokio::test]
async fn a_lost_subscription_is_no_outage() {
    let server = RedisServer::start();
    let _held = connect(server.url()).await.unwrap().acquire("job").await.unwrap();
    let cut = server.ask::<u32>(&["CLIENT", "KILL", "TYPE", "pubsub"]);
    let error = wait_during(server.client().await, "job", cut).await;
    assert!(error.is_contended(), "{error}");
}

#[cfg(feature = "stress")]
mod long {
    use std::assert_matches;

    use tasklock_tests::servers::{RedisCluster, RedisQuorum, Server};

    use super::*;

    #[tokio::test]
    async fn a_job_outlasts_a_restart_at_the_end_of_its_wait() {
        let server = RedisServer::durable();
        let holder = connect(server.url()).await.unwrap();
        let _running = holder.key("job").ttl(Duration::from_secs(600)).acquire().await.unwrap();
        let seen = Seen::default();
        let lock = Locker::builder(server.client().await).add_observer(seen.clone()).build().unwrap();
        let job = lock.once("job", std::time::UNIX_EPOCH).wait(Duration::from_secs(4));
        let restart = async {
            eventually("the job waits", async || seen.count("waiting") > 0).await;
            server.kill();
            tokio::time::sleep(Duration::from_secs(5)).await;
            server.restart();
        };
        let (ended, ()) = tokio::join!(job.run(async {}), restart);
        assert_matches!(ended, Ok(tasklock::locks::Once::RunningAt(Some(_))));
    }

    #[tokio::test]
    async fn a_quorum_needs_to_lose_its_majority() {
        for (killed, is_contention) in [(2, true), (3, false)] {
            let quorum = <RedisQuorum as Server>::start().await;
            let _held = connect(quorum.url()).await.unwrap().acquire("job").await.unwrap();
            let kill = async { quorum.nodes[..killed].iter().for_each(|node| node.kill()) };
            let error = wait_during(quorum.client().await, "job", kill).await;
            assert_eq!(error.is_contended(), is_contention, "{error}");
        }
    }

    #[tokio::test]
    async fn a_cluster_needs_to_lose_the_master_of_the_key() {
        let cluster = RedisCluster::with(&["--cluster-node-timeout", "60000"]).await;
        let keys = cluster.key_in_each("job").await;
        let _held = cluster.locker().await.all(&keys[..2]).acquire().await.unwrap();
        let on_dead = wait_during(cluster.client().await, &keys[0], async { cluster.nodes()[0].kill() });
        let connected_to_all = cluster.client().await;
        connected_to_all.ping().await.unwrap();
        let (on_dead, on_living) = tokio::join!(on_dead, wait_during(connected_to_all, &keys[1], async {}));
        assert!(!on_dead.is_contended() && on_living.is_contended(), "{on_dead}; {on_living}");
    }
}
