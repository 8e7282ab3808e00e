//! Runs a body in a task of its own, which keeps the lock if the caller is dropped.

use std::{
    any::Any,
    future::Future,
    panic::{AssertUnwindSafe, resume_unwind},
    sync::Arc,
};

use futures_util::FutureExt as _;
use tokio::runtime::Handle;
use tracing::Instrument as _;

use super::{
    current::{Awaiting, current},
    scope,
};
use crate::{driver::driver::Driver, error::LockError, key::name::Key, report::reporter::Report};

/// The panic of a detached body. If no caller takes it, it goes to the log.
pub(crate) struct Panic {
    driver: Arc<Driver>,
    key: Option<Key>,
    payload: Option<Box<dyn Any + Send>>,
}

/// Makes and runs a body, and catches its panic.
pub(crate) async fn caught<F: Future>(driver: Arc<Driver>, body: impl FnOnce() -> F) -> Result<F::Output, Panic> {
    let outcome = AssertUnwindSafe(async { body().await }).catch_unwind().await;
    outcome.map_err(|payload| Panic { driver, key: current().map(|lease| lease.key().clone()), payload: Some(payload) })
}

/// Spawns `run`, which has a guard and runs a [`caught`] body, and waits for it.
pub(crate) async fn spawn<T: Send + 'static>(
    driver: &Driver,
    run: impl Future<Output = Result<Result<T, Panic>, LockError>> + Send + 'static,
) -> Result<T, LockError> {
    let awaiting = Awaiting::here();
    // The connections and timers of the body belong to the caller's runtime.
    let runtime = Handle::try_current().unwrap_or_else(|_| driver.runtime().clone());
    let payload = match runtime.spawn(awaiting.of(scope::carried(run)).in_current_span()).await {
        Ok(outcome) => match outcome? {
            Ok(value) => return Ok(value),
            Err(mut panic) => panic.payload.take(),
        },
        // A destructor of a cancelled body has panicked, or the runtime has ended.
        Err(error) => error.try_into_panic().ok(),
    };
    resume_unwind(payload.ok_or(LockError::ShutDown)?)
}

impl Drop for Panic {
    fn drop(&mut self) {
        let (Some(payload), Some(key)) = (&self.payload, &self.key) else { return };
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or(payload.downcast_ref::<&str>().copied()).unwrap_or("no message");
        self.driver.report(key, Report::Panicked { text: text.to_owned() });
    }
}
