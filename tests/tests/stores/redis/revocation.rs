//! A lock is broken while a body runs under it: the holder is notified at once, and not at its next renewal.

use std::{future::pending, time::Duration};

use tasklock::{Locker, LossReason, connect, testing::until_quiet};
use tasklock_tests::{
    is_lost,
    servers::{RedisCluster, RedisQuorum, RedisSentinels, RedisServer},
    soon,
};
use tokio::{sync::oneshot, task::JoinSet, time::timeout};

/// Renewals are due every 20 minutes.
const TTL: Duration = Duration::from_secs(3600);

/// Runs a body under the lock until it is cancelled, and breaks the lock from another client.
async fn the_body_is_cancelled(here: &Locker, there: &Locker, name: &str) {
    let (begins, has_begun) = oneshot::channel();
    let body = tokio::spawn({
        let lock = here.key(name).ttl(TTL);
        async move {
            lock.synchronized(async {
                let _ = begins.send(());
                pending::<()>().await;
            })
            .await
        }
    });
    has_begun.await.unwrap();
    assert!(there.break_lock(name).await.unwrap());
    let outcome = soon("the body is cancelled", body).await.unwrap();
    assert!(is_lost(&outcome, LossReason::Revoked), "{outcome:?}");
    there.key(name).acquire().await.unwrap().release().await.unwrap();
    until_quiet(here).await;
}

#[tokio::test]
async fn on_one_server() {
    let server = RedisServer::start();
    let (here, there) = (connect(server.url()).await.unwrap(), connect(server.url()).await.unwrap());
    for _ in 0..3 {
        the_body_is_cancelled(&here, &there, "job").await;
    }
}

/// The holder has never waited, so it is not subscribed at any slot.
#[tokio::test]
async fn in_a_cluster() {
    let cluster = RedisCluster::start().await;
    let (here, there) = (connect(cluster.url()).await.unwrap(), connect(cluster.url()).await.unwrap());
    for name in cluster.key_in_each("job").await {
        the_body_is_cancelled(&here, &there, &name).await;
    }
}

#[tokio::test]
async fn behind_sentinels() {
    let sentinels = RedisSentinels::start().await;
    let url = format!("{}&service={}", sentinels.url(), sentinels.service());
    let (here, there) = (connect(&url).await.unwrap(), connect(&url).await.unwrap());
    the_body_is_cancelled(&here, &there, "job").await;
}

#[tokio::test]
async fn on_a_quorum() {
    let quorum = RedisQuorum::start("max_ttl=1h&timeout=10s").await;
    let (here, there) = (connect(quorum.url()).await.unwrap(), connect(quorum.url()).await.unwrap());
    the_body_is_cancelled(&here, &there, "job").await;
}

/// Every reader loses its lease. The waiting writer gets the lock, and keeps it.
#[tokio::test]
async fn of_several_holders() {
    let server = RedisServer::start();
    let (here, there) = (connect(server.url()).await.unwrap(), connect(server.url()).await.unwrap());
    let shared = here.rw("job").reader().ttl(TTL);
    let readers = [shared.acquire().await.unwrap(), shared.acquire().await.unwrap()];
    let writer = there.key("job").ttl(TTL);
    let mut writer = tokio::spawn(async move { writer.acquire().await });
    assert!(timeout(Duration::from_millis(100), &mut writer).await.is_err(), "the writer must wait");
    assert!(there.break_lock("job").await.unwrap());
    for reader in &readers {
        assert_eq!(soon("the reader is notified", reader.lost()).await, LossReason::Revoked);
    }
    assert!(soon("the writer is next", writer).await.unwrap().unwrap().is_held());
}

/// Two clients with four tasks each use the lock while it is broken 50 times. Every task still gets its turns.
#[tokio::test]
async fn a_contended_lock_works_while_it_is_broken() {
    let server = RedisServer::start();
    let (here, there) = (connect(server.url()).await.unwrap(), connect(server.url()).await.unwrap());
    let mut tasks = JoinSet::new();
    for lock in [&here, &there].repeat(4) {
        let lock = lock.key("hot").ttl(TTL);
        tasks.spawn(async move {
            let mut done = 0;
            while done < 50 {
                match lock.clone().synchronized(tokio::task::yield_now()).await {
                    Ok(()) => done += 1,
                    outcome => assert!(is_lost(&outcome, LossReason::Revoked), "{outcome:?}"),
                }
            }
        });
    }
    let breaks = async {
        for _ in 0..50 {
            there.break_lock("hot").await.unwrap();
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    soon("the lock is broken 50 times", breaks).await;
    while let Some(task) = soon("every task has its turns", tasks.join_next()).await {
        task.unwrap();
    }
    until_quiet(&here).await;
    until_quiet(&there).await;
    assert!(here.acquire_if_free("hot").await.unwrap().is_some(), "an abandoned lease still holds the lock");
}
