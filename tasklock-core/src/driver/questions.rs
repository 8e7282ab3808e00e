//! Queries: calls to the store that change no lease of this process, such as inspections. They bypass the engine.

use std::{future::Future, pin::pin, sync::Arc, time::Duration};

use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::{admission::Admitted, diagnosis::Symptom, driver::Driver, store::caught};
use crate::{
    backend::{StepResult, erased::DynLock},
    error::{
        backend_error::BackendError,
        lock_error::{LockError, missing},
    },
    model::key::name::Key,
    policy::time_limits::{CallTimer, QUERY_TIMEOUT, TimeLimit},
    report::observer::Observed,
    runtime::{
        call_context::Priority,
        clock::{Mono, rounded},
    },
};

/// The options of a query, such as how long it waits for admission and for its answer.
#[derive(Clone, Copy)]
pub(crate) struct QueryOptions {
    pub(crate) queues_for: Duration,
    pub(crate) timer: CallTimer,
    /// The query comes from a holder, so it may run during a shutdown, which the holder's lease may outlast.
    pub(crate) is_of_holder: bool,
    /// No user call depends on the answer, so a failure is not reported to the observer.
    pub(crate) is_optional: bool,
}

/// Limits the wait for admission of a call that bypasses the engine.
#[derive(Clone, Copy)]
pub(crate) struct QueueLimit {
    pub(crate) end: Mono,
    /// How long the call keeps waiting during an outage.
    pub(crate) patience: Duration,
    pub(crate) outlasts_shutdown: bool,
}

impl QueryOptions {
    pub(crate) fn within(priority: Priority, within: Duration) -> Self {
        let timer = CallTimer::new(priority, TimeLimit::fixed(within));
        QueryOptions { queues_for: QUERY_TIMEOUT, timer, is_of_holder: false, is_optional: false }
    }

    pub(crate) fn optional() -> Self {
        QueryOptions {
            queues_for: Duration::MAX,
            is_optional: true,
            ..QueryOptions::within(Priority::New, QUERY_TIMEOUT)
        }
    }
}

impl Driver {
    /// Runs a query in the locker's runtime. The query may wait 10 s for admission, and 10 s for its answer.
    pub(crate) async fn ask<T, Fut>(
        self: &Arc<Self>,
        question: impl FnOnce(Arc<dyn DynLock>) -> Fut,
    ) -> Result<T, LockError>
    where
        T: Send + 'static,
        Fut: Future<Output = StepResult<T>> + Send + 'static,
    {
        self.ask_as(QueryOptions::within(Priority::New, QUERY_TIMEOUT), question).await
    }

    pub(crate) async fn ask_as<T, Fut>(
        self: &Arc<Self>,
        QueryOptions { queues_for, timer, is_of_holder, is_optional }: QueryOptions,
        question: impl FnOnce(Arc<dyn DynLock>) -> Fut,
    ) -> Result<T, LockError>
    where
        T: Send + 'static,
        Fut: Future<Output = StepResult<T>> + Send + 'static,
    {
        if !is_of_holder {
            self.check_open()?;
        }
        let driver = self.clone();
        let question = question(self.services.store.backend.clone());
        let limit =
            QueueLimit { end: self.now().after(queues_for), patience: QUERY_TIMEOUT, outlasts_shutdown: is_of_holder };
        let asked = self.runtime().spawn(async move {
            let _admitted = driver.admit(timer.priority, limit).await?;
            let sent = driver.now();
            let answer = match driver.timed(timer, sent, pin!(caught(question)), |_| {}).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(panic)) => Err(panic),
                Err(waited) => {
                    Err(BackendError::unknown(format!("the store did not answer within {:?}", rounded(waited))))
                }
            };
            driver.note_end(timer.priority, sent, answer.as_ref().err());
            if let (Err(error), false) = (&answer, is_optional) {
                driver.reporter().audience.observe(&Observed::StoreFailed { key: None, operation: "other", error });
            }
            Ok(answer?)
        });
        AbortOnDropHandle::new(asked).await.unwrap_or(Err(LockError::ShutDown))
    }

    /// Waits for the admission of a call that the engine does not know of.
    pub(crate) async fn admit(&self, priority: Priority, limit: QueueLimit) -> Result<Admitted, LockError> {
        let admission = &self.services.admission;
        let mut queued = match admission.enter(priority) {
            Ok(admitted) => return Ok(admitted),
            Err(queued) => queued,
        };
        queued.gauge = self.reporter().audience.queued();
        let entered = self.now();
        let check_open = || if limit.outlasts_shutdown { Ok(()) } else { self.check_open() };
        let check = |outage_since: Option<Mono>| {
            check_open()?;
            match outage_since {
                Some(since) if self.now().since(since) >= limit.patience => Err(self.not_admitted(entered).into()),
                _ => Ok::<(), LockError>(()),
            }
        };

        let time = limit.end.since(entered);
        let turn = timeout(time, admission.wait(queued, priority, check)).await.ok().transpose()?;
        check_open()?;
        match turn {
            Some(turn) if self.now().after(turn.needs.min(time / 2)) <= limit.end => Ok(turn.admitted),
            _ => Err(self.not_admitted(entered).into()),
        }
    }

    /// Returns the error for a call that has been queued since `entered` and now gives up. Also logs overload.
    fn not_admitted(&self, entered: Mono) -> BackendError {
        let now = self.now();
        let error = self.services.admission.not_admitted(now.since(entered));
        self.reporter().refused(now, &error);
        error
    }

    /// Returns the error for a call for several keys whose wait has ended: see `Services::diagnose`.
    pub(crate) fn diagnose(&self, key: &Key, symptom: Symptom, started: Mono) -> Option<BackendError> {
        let now = self.now();
        let cause = self.services.diagnose(key, symptom, now.since(started))?;
        if symptom == Symptom::Queued || cause.is_overload() {
            self.reporter().refused(now, &cause);
        }
        Some(cause)
    }

    pub(crate) fn unsupported(&self, what: &str) -> LockError {
        LockError::Unsupported { backend: self.backend().capabilities().backend, what: what.to_owned() }
    }

    pub(crate) fn check_values(&self) -> Result<(), LockError> {
        self.backend().extensions().values.map(drop).ok_or_else(|| self.unsupported(missing::VALUES))
    }
}
