//! The table of progress, and the cost of waiters and of `all`.

use std::time::Duration;

use futures_util::FutureExt as _;
use tasklock::{
    RetryPolicy,
    backend::{AcquireReply, AsyncLock as _, Intent, Mode},
};
use tasklock_tests::{
    local::request,
    name,
    servers::{
        Durable,
        postgres::{Postgres, client, locker, own_server, shared},
    },
    shared::progress,
};

use super::late::with_revision;

async fn commit_columns(server: &Postgres) {
    let begin = |check: String| {
        async move {
            let client = server.client().await;
            client.batch_execute(&format!("BEGIN; {check}")).await.unwrap();
            let commit = async move { client.batch_execute("COMMIT").await.unwrap() };
            progress::Commit(commit.boxed_local())
        }
        .boxed_local()
    };
    progress::every_waiter_starts_after_a_commit(server, &begin).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_waiter_starts_when_its_way_is_free() {
    progress::every_waiter_starts_when_its_way_is_free(shared().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_waiter_starts_after_a_commit() {
    commit_columns(&own_server().await).await;
}

#[tokio::test]
async fn a_waiter_behind_living_permits_polls_rarely() {
    let url = shared().await.url();
    let key = name("permits");
    let permits = locker(&url).await.semaphore(&key, 2).ttl(tasklock::Ttl::Never);
    let _held = [permits.acquire().await.unwrap(), permits.acquire().await.unwrap()];
    let mut poll = request(&key, Intent::Poll { attempt: 1 });
    poll.mode = Mode::Permit { of: 2.try_into().unwrap() };
    let AcquireReply::Busy(busy) = client(&url).await.try_acquire(&poll).await.unwrap() else {
        panic!("a third permit")
    };
    assert_eq!(busy.retry_in.unwrap().as_secs(), 10);
}

#[tokio::test]
async fn polls_for_a_commit_use_up_no_attempts() {
    let url = shared().await.url();
    let key = name("permits");
    let held = locker(&url).await.semaphore(&key, 1).acquire().await.unwrap();
    let waiter = locker(&url).await.semaphore(&key, 1).retry(RetryPolicy::default().max_attempts(2));
    let release = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        held.release().await
    };
    drop(tokio::try_join!(waiter.acquire(), release).unwrap());
}

/// The view has a fixed size, so an entry for each call would evict those of the application.
#[tokio::test]
async fn all_adds_few_entries_to_pg_stat_statements() {
    for server in [with_revision(4).await, own_server().await] {
        server.admin("CREATE EXTENSION pg_stat_statements").await;
        server.admin("ALTER SYSTEM SET shared_preload_libraries = 'pg_stat_statements'").await;
        server.admin("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tasklock TO service").await;
        Durable::kill(&server);
        Durable::restart(&server).await;
        let lock = locker(&server.url()).await;
        for _ in 0..30 {
            lock.all([name("from"), name("to")]).synchronized(async {}).await.unwrap();
        }
        let entries = server.count("SELECT FROM pg_stat_statements WHERE query LIKE '%tasklock.acquire%'").await;
        assert!((1..=3).contains(&entries), "{entries} entries");
    }
}

#[cfg(feature = "stress")]
mod long {
    use std::assert_matches;

    use tasklock::LockError;

    use super::*;

    #[tokio::test]
    async fn regular_polls_use_up_the_attempts_for_a_permit() {
        let url = shared().await.url();
        let key = name("permits");
        let _held = locker(&url).await.semaphore(&key, 1).acquire().await.unwrap();
        let waiter = locker(&url).await.semaphore(&key, 1).retry(RetryPolicy::default().max_attempts(2));
        let error = tasklock_tests::soon("the wait ends", waiter.acquire()).await.unwrap_err();
        assert_matches!(error, LockError::Timeout { .. });
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_waiter_starts_on_revision_4() {
        let server = with_revision(4).await;
        server.admin("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tasklock TO service").await;
        progress::every_waiter_starts_when_its_way_is_free(&server).await;
        commit_columns(&server).await;
    }
}
