//! The database rejects the late writes of a former holder.

use std::{assert_matches, time::Duration};

use tasklock::{Guard, LockError, Locker, LossReason, Renew, postgres::CheckIn as _};
use tasklock_tests::{
    eventually, name,
    processes::Worker,
    servers::{
        postgres::{builder, locker, shared},
        program,
    },
    text,
};
use tokio::time::timeout;

pub(super) const LEVELS: [&str; 3] = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"];

/// Acquires a lock whose lease expires soon.
async fn short(lock: &Locker, key: &str) -> Guard {
    lock.key(key).ttl(Duration::from_millis(200)).renew(Renew::Off).acquire().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_holder_cannot_write() {
    let server = shared().await;
    let url = format!("{}&ttl=1s&prefix=", server.url());
    for level in LEVELS {
        let (key, mut client) = (name("paused"), server.client().await);
        let mut paused = Worker::start(&url).await;
        let old = paused.take(&key).await;
        paused.stop();
        let next = locker(&server.url()).await.acquire(&key).await.unwrap();
        paused.resume();
        let begin = format!("SET default_transaction_isolation = '{level}'");
        client.batch_execute(&begin).await.unwrap();
        let late = client.transaction().await.unwrap();
        let refused = late.simple_query(&format!("SELECT tasklock.check('{key}', {old})")).await.unwrap_err();
        assert_eq!(refused.code().unwrap().code(), "TL001", "{level}: {refused:?}");
        drop(late);
        let transaction = client.transaction().await.unwrap();
        next.check_in(&transaction).await.unwrap();
        transaction.commit().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_holder_waits_for_the_transaction() {
    let server = shared().await;
    let (here, there) = (locker(&server.url()).await, locker(&server.url()).await);
    for level in LEVELS {
        let (key, mut client) = (name("open"), server.client().await);
        let guard = short(&here, &key).await;
        client.batch_execute(&format!("SET default_transaction_isolation = '{level}'")).await.unwrap();
        let transaction = client.transaction().await.unwrap();
        guard.check_in(&transaction).await.unwrap();
        eventually("the lease expires", async || !guard.is_held()).await;
        let mut next = Box::pin(there.acquire(&key));
        assert!(timeout(Duration::from_millis(500), &mut next).await.is_err(), "{level}: two holders can write");
        transaction.commit().await.unwrap();
        let next = next.await.unwrap();
        let late = client.transaction().await.unwrap();
        assert_matches!(guard.check_in(&late).await, Err(LockError::Lost { .. }), "{level}");
        drop(late);
        next.release().await.unwrap();
    }
}

/// psql stands for the waiter, and prints its notifications.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_tells_the_waiter_that_only_a_transaction_is_left() {
    const WAITER: &str = "00000000-0000-0000-0000-000000000007";
    let server = shared().await;
    let key = name("stuck");
    let guard = locker(&server.url()).await.acquire(&key).await.unwrap();
    let mut client = server.client().await;
    let transaction = client.transaction().await.unwrap();
    guard.check_in(&transaction).await.unwrap();
    let mut psql = program("psql");
    psql.arg(server.plain_url());
    for statement in [
        "LISTEN tasklock_7; SET tasklock.inbox = 7".to_owned(),
        format!(
            "SELECT token FROM tasklock.acquire('{}', '{WAITER}', 0, 1000, true, 7, '{{a,b,1,c}}')",
            guard.key().as_str()
        ),
        format!("SELECT tasklock.revoke('{}')", guard.key().as_str()),
        format!("SELECT tasklock.release('{}', '{WAITER}', false)", guard.key().as_str()),
    ] {
        psql.args(["-c", &statement]);
    }
    let output = psql.output().unwrap();
    assert!(text(&output.stdout).contains(&format!("next {WAITER} stuck")), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_token_of_a_released_lease_is_refused() {
    let server = shared().await;
    let (key, client) = (name("released"), server.client().await);
    let guard = locker(&server.url()).await.acquire(&key).await.unwrap();
    let check = format!("SELECT tasklock.check('{key}', {})", guard.fencing_token());
    // As for a lock that is used often, the row stays after the release.
    server.admin(&format!("UPDATE tasklock.entry SET keep = true WHERE key = '{key}'")).await;
    guard.release().await.unwrap();
    assert_eq!(client.batch_execute(&check).await.unwrap_err().code().unwrap().code(), "TL001");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_that_began_before_the_lock_is_refused() {
    let server = shared().await;
    let (lock, key) = (locker(&server.url()).await, name("early"));
    let mut client = server.client().await;
    client.batch_execute("SET default_transaction_isolation = 'repeatable read'").await.unwrap();
    let early = client.transaction().await.unwrap();
    early.simple_query("SELECT 1 FROM pg_class LIMIT 1").await.unwrap();
    let guard = lock.acquire(&key).await.unwrap();
    assert_matches!(guard.check_in(&early).await, Err(LockError::Lost { .. }));
}

#[tokio::test]
async fn the_error_has_the_reason_of_the_loss() {
    let server = shared().await;
    let (lock, key, mut client) = (locker(&server.url()).await, name("broken"), server.client().await);
    let guard = lock.acquire(&key).await.unwrap();
    lock.break_lock(&key).await.unwrap();
    assert_eq!(guard.lost().await, LossReason::Revoked);
    let transaction = client.transaction().await.unwrap();
    let refused = guard.check_in(&transaction).await.unwrap_err();
    assert_matches!(refused, LockError::Lost { reason: LossReason::Revoked, .. });
}

/// A job queue in which two workers must never finish one job.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_job_is_done_once() {
    let server = shared().await;
    server.admin("CREATE TABLE done_job (id integer PRIMARY KEY, runs integer NOT NULL DEFAULT 0)").await;
    server.admin("INSERT INTO done_job SELECT generate_series(1, 20)").await;
    let mut workers = tokio::task::JoinSet::new();
    for _ in 0..4 {
        // Leases that expire in the middle of the work.
        let lock = builder(&server.url()).await.ttl(Duration::from_millis(60)).renew(Renew::Off).build().unwrap();
        let mut client = server.client().await;
        workers.spawn(async move {
            for job in 1..=20 {
                loop {
                    let guard = lock.acquire(format!("job:{job}")).await.unwrap();
                    tokio::time::sleep(Duration::from_millis(job % 5 * 15)).await;
                    let transaction = client.transaction().await.unwrap();
                    if guard.check_in(&transaction).await.is_err() {
                        continue;
                    }
                    let update = format!("UPDATE done_job SET runs = runs + 1 WHERE id = {job} AND runs = 0");
                    transaction.simple_query(&update).await.unwrap();
                    transaction.commit().await.unwrap();
                    break;
                }
            }
        });
    }
    workers.join_all().await;
    let wrong = server.client().await.query("SELECT id FROM done_job WHERE runs <> 1", &[]).await.unwrap();
    assert!(wrong.is_empty(), "{wrong:?}");
}
