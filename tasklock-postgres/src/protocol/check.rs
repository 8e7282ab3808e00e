//! [`CheckIn`]: lets the database reject late writes.

use std::future::Future;

use tasklock_core::{Lease, LockError};
use tokio_postgres::Transaction;

use crate::error::statement_error;

/// Checks a lock inside your own transaction, so that the database rejects the writes of a former holder.
///
/// # Examples
///
/// ```no_run
/// # mod tasklock { pub use tasklock_core::*; pub mod postgres { pub use tasklock_postgres::*; } }
/// use tasklock::postgres::{CheckIn, tokio_postgres::Client};
///
/// # async fn pay(lock: tasklock::Locker, database: &mut Client) -> Result<(), Box<dyn std::error::Error>> {
/// let guard = lock.acquire("team=acme").await?;
/// let transaction = database.transaction().await?;
/// guard.check_in(&transaction).await?;
/// transaction.execute("UPDATE account SET balance = balance - 10 WHERE id = 7", &[]).await?;
/// transaction.commit().await?; // nobody else gets the lock before this
/// # Ok(()) }
/// ```
///
/// Outside a transaction, the check would protect no write. So this does not compile:
///
/// ```compile_fail,E0308
/// # use tasklock_postgres::{CheckIn, tokio_postgres::Client};
/// # async fn pay(guard: tasklock_core::Guard, client: Client) {
/// guard.check_in(&client).await;
/// # }
/// ```
pub trait CheckIn {
    /// Fails if this lease no longer has the lock. Otherwise, nobody else gets the lock before the transaction ends.
    ///
    /// Call this first in the transaction, and outside savepoints. It takes one round trip. The transaction may have
    /// any isolation level, but it must begin after the lock was acquired.
    ///
    /// # Errors
    ///
    /// - [`LockError::Lost`] if another holder may have the lock. Roll back, and acquire the lock again.
    /// - [`LockError::Backend`] if the database fails.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, roll back the transaction.
    fn check_in(&self, transaction: &Transaction<'_>) -> impl Future<Output = Result<(), LockError>> + Send;
}

impl CheckIn for Lease {
    async fn check_in(&self, transaction: &Transaction<'_>) -> Result<(), LockError> {
        let Err(error) = transaction.simple_query(&self.check_statement()).await else { return Ok(()) };
        Err(error
            .code()
            .and_then(|code| self.check_error(code.code()))
            .unwrap_or_else(|| statement_error(error).into()))
    }
}
