//! The recipe of `docs/protecting-data.md` for sqlx.

use std::{assert_matches, pin::pin, time::Duration};

use sqlx::{AssertSqlSafe, PgPool, Postgres, Transaction, postgres::PgConnectOptions};
use tasklock::{Lease, LockError, LossReason, Renew};
use tasklock_tests::{
    name,
    servers::postgres::{
        late_writes::{begin, pay},
        locker,
        pools::{Sqlx, connect},
        shared,
    },
    soon,
};
use tokio::time::timeout;

/// A pool of the user that owns the tables, with these settings.
async fn database(settings: &[(&str, &str)]) -> PgPool {
    let options: PgConnectOptions = shared().await.admin_url().parse().unwrap();
    PgPool::connect_with(options.options(settings.iter().copied())).await.unwrap()
}

#[tokio::test]
async fn a_holder_writes_and_shares_its_pool_with_tasklock() {
    let (server, database) = (shared().await, database(&[]).await);
    let table = "CREATE TABLE account AS SELECT 7 AS id, 100 AS balance";
    sqlx::raw_sql(table).execute(&database).await.unwrap();
    let lock = connect(&server.url(), Sqlx(database.clone())).await.unwrap();
    pay(&lock, &database).await.unwrap();
    let balance: i32 = sqlx::query_scalar("SELECT balance FROM account").fetch_one(&database).await.unwrap();
    assert_eq!(balance, 90);
}

#[tokio::test]
async fn a_former_holder_gets_lost_whatever_its_key_is() {
    let lock = locker(&shared().await.url()).await;
    for (level, conforming) in [("read committed", "on"), ("repeatable read", "off"), ("serializable", "on")] {
        let settings = [("default_transaction_isolation", level), ("standard_conforming_strings", conforming)];
        let (database, key) = (database(&settings).await, name(r"o'neil\'); -- $1 ü"));
        let former = lock.key(&key).ttl(Duration::from_millis(200)).renew(Renew::Off).acquire().await.unwrap();
        let next = locker(&shared().await.url()).await.acquire(&key).await.unwrap();
        let refused = begin(&database, &former).await.unwrap_err();
        let is_lost = matches!(refused.downcast_ref(), Some(LockError::Lost { reason: LossReason::Expired, .. }));
        assert!(is_lost, "{level}: {refused}");
        begin(&database, &next).await.unwrap().commit().await.unwrap();
    }
}

/// Most rows are deleted by their release. The snapshot still has the lease, so the server answers with a serialization failure.
#[tokio::test]
async fn a_lock_whose_row_is_deleted_after_the_snapshot_is_lost() {
    for level in SNAPSHOTS {
        let (lease, mut transaction) = released_after_the_snapshot(level, Row::Deleted).await;
        assert_lost(&lease, &mut transaction).await;
    }
}

/// Some rows stay after their release, and pass the check. That is safe only if the next grant waits for the transaction.
#[tokio::test]
async fn a_row_that_stays_keeps_the_next_holder_out_until_the_checked_transaction_ends() {
    for level in SNAPSHOTS {
        let (lease, mut transaction) = released_after_the_snapshot(level, Row::Stays).await;
        sqlx::raw_sql(AssertSqlSafe(lease.check_statement())).execute(&mut *transaction).await.unwrap();
        let (next, key) = (locker(&shared().await.url()).await, lease.key().name());
        assert!(next.acquire_if_free(key).await.unwrap().is_none(), "{level}: a try has got the lock");
        let mut waiter = pin!(next.acquire(key));
        assert!(timeout(Duration::from_millis(500), &mut waiter).await.is_err(), "{level}: a waiter has got the lock");
        transaction.commit().await.unwrap();
        assert!(soon("the next grant", waiter).await.unwrap().fencing_token() > lease.fencing_token());
    }
}

#[tokio::test]
async fn a_lock_that_had_another_holder_after_the_snapshot_is_lost() {
    for (level, row) in SNAPSHOTS.into_iter().flat_map(|level| [(level, Row::Deleted), (level, Row::Stays)]) {
        let (lease, mut transaction) = released_after_the_snapshot(level, row).await;
        let next = locker(&shared().await.url()).await;
        next.acquire(lease.key().name()).await.unwrap().release().await.unwrap();
        assert_lost(&lease, &mut transaction).await;
    }
}

/// The isolation levels with one snapshot for the whole transaction.
const SNAPSHOTS: [&str; 2] = ["repeatable read", "serializable"];

/// What a release does with the row of its lease.
#[derive(Clone, Copy, PartialEq)]
enum Row {
    Deleted,
    Stays,
}

/// Returns a released lease, and a transaction whose snapshot still has that lease.
async fn released_after_the_snapshot(level: &str, row: Row) -> (Lease, Transaction<'static, Postgres>) {
    let (lock, key) = (locker(&shared().await.url()).await, name("snapshot"));
    let database = database(&[("default_transaction_isolation", level)]).await;
    let guard = lock.acquire(&key).await.unwrap();
    // The schema selects every 16th row by its token.
    let select = sqlx::query("UPDATE tasklock.entry SET keep = $1 WHERE key = $2").bind(row == Row::Stays).bind(&key);
    assert_eq!(select.execute(&database).await.unwrap().rows_affected(), 1);
    let (lease, mut transaction) = (guard.lease().clone(), database.begin().await.unwrap());
    sqlx::raw_sql("SELECT 1 FROM pg_class LIMIT 1").execute(&mut *transaction).await.unwrap();
    guard.release().await.unwrap();
    (lease, transaction)
}

async fn assert_lost(lease: &Lease, transaction: &mut Transaction<'static, Postgres>) {
    let error = sqlx::raw_sql(AssertSqlSafe(lease.check_statement())).execute(&mut **transaction).await.unwrap_err();
    let sqlstate = error.as_database_error().and_then(|error| error.code()).unwrap();
    assert_eq!(sqlstate, "40001");
    assert_matches!(lease.check_error(&sqlstate), Some(LockError::Lost { .. }));
}

#[tokio::test]
async fn another_error_of_the_database_is_no_loss() {
    let guard = locker(&shared().await.url()).await.acquire(name("read-only")).await.unwrap();
    let database = database(&[("default_transaction_read_only", "on")]).await;
    let error = begin(&database, &guard).await.unwrap_err();
    assert!(error.is::<sqlx::Error>(), "{error}");
}
