//! Maintenance of the store: checks its settings, and deletes its idle records.

use std::sync::Arc;

use tokio_util::task::AbortOnDropHandle;

use super::locker::Locker;
use crate::{
    backend::{
        checkup::Findings,
        erased::{DynLock, gone},
    },
    error::lock_error::LockError,
};

impl Locker {
    /// Returns which settings of the store endanger locks, and what to change. The result also lists each check that the
    /// store has rejected, with the permission that the check needs.
    ///
    /// # Errors
    ///
    /// [`LockError::Backend`] if the store fails, or does not answer within 10 s. [`LockError::ShutDown`] after a
    /// shutdown.
    ///
    /// # Cancel safety
    ///
    /// This future can be dropped at any time.
    pub async fn findings(&self) -> Result<Findings, LockError> {
        let ask = |store: Arc<dyn DynLock>| async move {
            match store.extensions().checkup {
                Some(checkup) => checkup.findings().await,
                None => Ok(Findings::default()),
            }
        };
        self.driver().ask(ask).await
    }

    /// Deletes the records of all locks that are no longer in use, whatever their prefix, and returns their number.
    /// Clients also do this by themselves, so few services need this call.
    ///
    /// # Errors
    ///
    /// - [`LockError::Unsupported`] on every store but PostgreSQL, Kubernetes, MySQL and etcd.
    /// - [`LockError::Backend`] if the store fails, or the permission to list or delete is missing.
    /// - [`LockError::ShutDown`] after a shutdown.
    ///
    /// # Cancel safety
    ///
    /// This future can be dropped at any time. The records that it has not reached stay.
    pub async fn sweep(&self) -> Result<u64, LockError> {
        let driver = self.driver();
        if driver.backend().extensions().sweep.is_none() {
            return Err(driver.unsupported("a sweep"));
        }
        driver.check_open()?;
        // Bypass `Driver::ask`, which would count the whole sweep as one slow request.
        let own = driver.clone();
        let sweep =
            driver.runtime().spawn(async move { own.backend().extensions().sweep.ok_or_else(gone)?.sweep().await });
        Ok(AbortOnDropHandle::new(sweep).await.map_err(|_| LockError::ShutDown)??)
    }
}
