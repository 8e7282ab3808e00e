//! The check of a lease in a transaction of PostgreSQL, for any database library.

use super::lease::Lease;
use crate::{error::lock_error::LockError, model::ending::LossReason};

impl Lease {
    /// Returns the SQL statement that lets PostgreSQL reject late writes. The locks must be in the same database.
    ///
    /// Acquire the lock, begin a transaction, and execute this statement first, outside savepoints. If it succeeds,
    /// nobody else gets the lock before the transaction ends. If it fails, pass its SQLSTATE to
    /// [`check_error`](Lease::check_error).
    ///
    /// The statement quotes the key, and has no parameters. The manual's page "Protect your data" has the code for
    /// sqlx.
    #[must_use]
    pub fn check_statement(&self) -> String {
        // Use an escape string for backslashes, because only its meaning does not depend on
        // `standard_conforming_strings`.
        let key = self.key().as_str();
        let escape = if key.contains('\\') { "E" } else { "" };
        let quoted = key.replace('\\', r"\\").replace('\'', "''");
        format!("SELECT tasklock.check({escape}'{quoted}', {})", self.fencing_token())
    }

    /// Returns [`LockError::Lost`] if this SQLSTATE of [`check_statement`](Lease::check_statement) means that another
    /// holder may have the lock: `TL001` or `40001`. Roll back, and acquire the lock again.
    ///
    /// Returns `None` for every other SQLSTATE. Handle such an error like any error of your database.
    ///
    /// # Examples
    ///
    /// ```
    /// # use tasklock_core as tasklock;
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), tasklock::LockError> {
    /// # let lock = tasklock::Locker::new(tasklock::MemoryLock::new())?;
    /// let guard = lock.acquire("team=acme").await?;
    /// assert!(guard.check_statement().starts_with("SELECT tasklock.check('tasklock:team=acme', "));
    /// assert!(matches!(guard.check_error("TL001"), Some(tasklock::LockError::Lost { .. })));
    /// assert!(guard.check_error("42501").is_none());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn check_error(&self, sqlstate: &str) -> Option<LockError> {
        let expired = || LockError::Lost {
            key: self.key().clone(),
            token: self.fencing_token(),
            reason: LossReason::Expired,
            cause: None,
        };
        // This process may know more, for example that somebody has broken the lock.
        matches!(sqlstate, "TL001" | "40001").then(|| self.check().err().unwrap_or_else(expired))
    }
}
