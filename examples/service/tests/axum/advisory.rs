//! The example `advisory`: a lock that lasts until the commit of the caller's transaction.

#[allow(dead_code)]
#[path = "../../examples/advisory.rs"]
mod example;

use std::{assert_matches, process::Command};

use tasklock::{LockError, Locker, postgres::tokio_postgres::IsolationLevel};
use tasklock_tests::servers::postgres::{Postgres, own_server};
use tokio::sync::Barrier;

use self::example::lock_until_commit;
use crate::service::program;

async fn start() -> (Postgres, Locker) {
    let server = own_server().await;
    server.admin("CREATE TABLE writes (key text)").await;
    let lock = tasklock::connect(server.url()).await.expect("a locker");
    (server, lock)
}

/// Takes two keys in one transaction, which writes a row in between.
async fn take_both(server: &Postgres, lock: &Locker, keys: [&str; 2], between: &Barrier) -> Result<(), LockError> {
    let mut database = server.client().await;
    let transaction = database.transaction().await.expect("a transaction");
    lock_until_commit(lock, &transaction, keys[0]).await.expect("a free key");
    transaction.execute("INSERT INTO writes VALUES ($1)", &[&keys[0]]).await.expect("a write");
    between.wait().await;
    lock_until_commit(lock, &transaction, keys[1]).await?;
    transaction.commit().await.expect("a commit");
    Ok(())
}

#[tokio::test]
async fn concurrent_callers_bill_each_invoice_once() {
    let server = own_server().await;
    let output = Command::new(program("advisory")).env("TASKLOCK_URL", server.admin_url()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "20 invoices have 20 charges\n");
}

#[tokio::test]
async fn the_lock_lasts_until_the_commit() {
    let (server, lock) = start().await;
    let mut database = server.client().await;
    let transaction = database.transaction().await.unwrap();
    lock_until_commit(&lock, &transaction, "a").await.unwrap();
    assert!(lock.try_acquire("a").await.unwrap_err().is_contended());
    transaction.commit().await.unwrap();
    drop(lock.acquire("a").await.unwrap());
}

#[tokio::test]
async fn one_key_taken_twice_ends_in_an_error_and_a_rollback() {
    let (server, lock) = start().await;
    let error = take_both(&server, &lock, ["a", "a"], &Barrier::new(1)).await.unwrap_err();
    assert_matches!(error, LockError::Timeout { .. });
    drop(lock.acquire("a").await.unwrap());
    assert_eq!(server.count("SELECT FROM writes").await, 0);
}

/// The first rollback may free its key in time for the other transaction.
#[tokio::test]
async fn opposite_orders_end_in_an_error_and_a_rollback() {
    let ((server, lock), between) = (start().await, Barrier::new(2));
    let take = |keys| take_both(&server, &lock, keys, &between);
    let results: [_; 2] = tokio::join!(take(["a", "b"]), take(["b", "a"])).into();
    let errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    assert!(!errors.is_empty() && errors.iter().all(|error| matches!(error, LockError::Timeout { .. })), "{errors:?}");
    drop(lock.all(["a", "b"]).acquire().await.unwrap());
    assert_eq!(server.count("SELECT FROM writes").await, 2 - errors.len());
}

/// Such a transaction would not see the writes of the previous holder.
#[tokio::test]
async fn a_snapshot_from_before_the_lock_fails_the_check() {
    let (server, lock) = start().await;
    let mut database = server.client().await;
    let builder = database.build_transaction().isolation_level(IsolationLevel::RepeatableRead);
    let transaction = builder.start().await.unwrap();
    transaction.batch_execute("SELECT FROM writes").await.unwrap();
    let error = lock_until_commit(&lock, &transaction, "a").await.unwrap_err();
    assert_matches!(error, LockError::Lost { .. });
}
