//! `start_offline=true`: a locker that begins without its store, and keeps connecting.
//!
//! The locker runs on [`Offline`], so the engine, jobs and metrics see an ordinary outage. Each attempt is a whole
//! `connect`, with all its checks. The driver then replaces the backend, together with all that it has derived from the
//! capabilities. No lease and no queued waiter exists before that, so nothing has to move.

use std::{sync::Arc, time::Duration};

use crate::{
    backend::{
        BoxFuture, Capabilities,
        erased::DynLock,
        offline::{Expected, Offline},
    },
    error::{backend_error::BackendError, lock_error::LockError},
    policy::backoff::Backoff,
    report::warning::{SETUP, warn},
    runtime::escape::Escaped,
};

/// Makes one attempt to connect.
type Connect = Box<dyn Fn() -> BoxFuture<'static, Result<Arc<dyn DynLock>, LockError>> + Send + Sync>;

pub(super) struct LateConnection {
    pub(super) offline: Offline,
    connect: Connect,
}

impl LateConnection {
    /// Logs the outage that has ended the first attempt.
    pub(super) fn after(outage: &LockError, expected: Expected, connect: Connect) -> Self {
        warn(format_args!("starting offline, so locks fail until the store answers: {}", Escaped(outage)));
        LateConnection { offline: Offline::new(expected, outage), connect }
    }

    /// Returns the first backend that passes `check`.
    pub(super) async fn establish(
        self,
        check: impl Fn(&Capabilities) -> Result<(), LockError> + Sync,
    ) -> Arc<dyn DynLock> {
        let mut after_outage = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
        // Retry more slowly after a permanent error, because servers count and log failed logins.
        let mut after_rejection = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
        let mut is_refused = false;
        loop {
            let backoff = if is_refused { &mut after_rejection } else { &mut after_outage };
            backoff.wait().await;
            let error = match self.attempt(&check).await {
                Ok(backend) => return backend,
                Err(error) => error,
            };
            self.offline.set_cause(&error);
            if !error.is_retryable() && !is_refused {
                tracing::error!(target: SETUP, "still offline after a permanent error; tasklock keeps trying: {}", Escaped(&error));
            }
            is_refused = !error.is_retryable();
        }
    }

    async fn attempt(
        &self,
        check: impl Fn(&Capabilities) -> Result<(), LockError>,
    ) -> Result<Arc<dyn DynLock>, LockError> {
        let backend = (self.connect)().await?;
        if let Err(unfit) = check(backend.capabilities()) {
            backend.close().await;
            return Err(BackendError::unmet_demand(unfit.to_string()).into());
        }
        Ok(backend)
    }
}
