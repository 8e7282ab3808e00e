//! Tickets, beside transactions that check their tokens.

use std::{pin::pin, time::Duration};

use tasklock::{LockError, Ticket, Ttl, postgres::CheckIn as _};
use tasklock_tests::{
    eventually, name,
    servers::postgres::{locker, shared},
    soon,
};

use super::{check::LEVELS, late::with_revision};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_parked_only_after_a_transaction_that_has_checked_its_token() {
    let server = shared().await;
    let (here, there) = (locker(&server.url()).await, locker(&server.url()).await);
    let scenario = async |level| {
        let (key, ticket, mut client) = (name("checked"), Ticket::new(Ttl::Never).unwrap(), server.client().await);
        // The lease would expire during the transaction, because a guard that parks no longer renews it.
        let guard = here.key(&key).ttl(Duration::from_secs(2)).acquire().await.unwrap();
        let token = guard.fencing_token();
        client.batch_execute(&format!("SET default_transaction_isolation = '{level}'")).await.unwrap();
        let transaction = client.transaction().await.unwrap();
        guard.check_in(&transaction).await.unwrap();

        let mut parking = pin!(guard.park(&ticket, ""));
        let is_kept = async || {
            let holder = there.inspect(&key).await.unwrap().holder.expect("a holder");
            assert_eq!(holder.token, Some(token), "{level}: the token changes under the transaction");
            holder.held > Some(Duration::from_millis(2500))
        };
        tokio::select! {
            parked = &mut parking => panic!("{level}: the call does not wait: {parked:?}"),
            () = eventually("the lease outlasts its ttl", is_kept) => {}
        }
        transaction.commit().await.unwrap();
        soon("the lock is parked", parking).await.unwrap();
        let resumed = there.ticket(&key, &ticket).resume().await.unwrap();
        resumed.check_in(&client.transaction().await.unwrap()).await.unwrap();
        resumed.release().await.unwrap();
    };
    futures_util::future::join_all(LEVELS.map(scenario)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_snapshot_does_not_accept_the_token_of_a_parked_guard() {
    let server = shared().await;
    let lock = locker(&server.url()).await;
    for level in LEVELS {
        let (key, client) = (name("snapshot"), server.client().await);
        let guard = lock.acquire(&key).await.unwrap();
        let check = format!("SELECT tasklock.check('{key}', {})", guard.fencing_token());
        client.batch_execute(&format!("BEGIN ISOLATION LEVEL {level}; SELECT 1")).await.unwrap();
        guard.park(&Ticket::new(Ttl::Never).unwrap(), "").await.unwrap();
        let refused = client.batch_execute(&check).await.unwrap_err();
        assert!(["TL001", "40001"].contains(&refused.code().unwrap().code()), "{level}: {refused:?}");
        lock.break_lock(&key).await.unwrap();
    }
}

/// `revoke` waits for transfers, but an operator's script may call it at any isolation level.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_free_lock_can_be_revoked_at_each_isolation_level() {
    let client = shared().await.client().await;
    for level in LEVELS {
        let revoke = format!("BEGIN ISOLATION LEVEL {level}; SELECT tasklock.revoke('{}'); COMMIT", name("free"));
        client.batch_execute(&revoke).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_revision_names_the_upgrade() {
    let server = with_revision(4).await;
    let ticket = Ticket::new(Ttl::Never).unwrap();
    let park = async || locker(&server.url()).await.acquire(name("job")).await?.park(&ticket, "").await;
    let refused = park().await.unwrap_err();
    assert!(
        matches!(refused, LockError::Unsupported { .. }) && refused.to_string().contains("schema --apply"),
        "{refused}"
    );
    let guard = locker(&server.url()).await.acquire(name("job")).await.unwrap();
    // The upgrade itself grants the new function.
    server.admin(tasklock::postgres::SCHEMA).await;
    let refused = guard.park(&ticket, "").await.unwrap_err();
    assert!(refused.to_string().contains("restart"), "{refused}");
    park().await.unwrap();
}
