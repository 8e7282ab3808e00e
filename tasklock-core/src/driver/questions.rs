//! Calls to the store that change no lease of this process, such as inspections. The engine does not know of them.

use std::{future::Future, pin::pin, sync::Arc, time::Duration};

use tokio_util::task::AbortOnDropHandle;

use super::{driver::Driver, store::caught, time_limit::TimeLimit};
use crate::{
    backend::{StepResult, erased::DynLock},
    connect::Priority,
    error::{BackendError, LockError, missing},
    report::observer::Observed,
};

/// The time limit of a question to the store.
pub(crate) const ANSWER_WAIT: Duration = Duration::from_secs(10);

/// How long a question waits for its admission, and for its answer.
#[derive(Clone, Copy)]
pub(crate) struct Asking {
    pub(crate) queues_for: Duration,
    pub(crate) limit: TimeLimit,
    /// A holder asks. If its lease outlasts the start of a shutdown, so does its access to the store.
    pub(crate) is_of_holder: bool,
    /// No call of the user needs the answer, so a failure is no event.
    pub(crate) is_optional: bool,
}

impl Asking {
    pub(crate) fn within(priority: Priority, within: Duration) -> Self {
        let limit = TimeLimit::fixed(priority, within);
        Asking { queues_for: ANSWER_WAIT, limit, is_of_holder: false, is_optional: false }
    }

    pub(crate) fn optional() -> Self {
        Asking { queues_for: Duration::MAX, is_optional: true, ..Asking::within(Priority::New, ANSWER_WAIT) }
    }
}

impl Driver {
    /// Asks the store a question in the locker's runtime. It may wait 10 s for its admission, and 10 s for its answer.
    pub(crate) async fn ask<T, Fut>(
        self: &Arc<Self>,
        question: impl FnOnce(Arc<dyn DynLock>) -> Fut,
    ) -> Result<T, LockError>
    where
        T: Send + 'static,
        Fut: Future<Output = StepResult<T>> + Send + 'static,
    {
        self.ask_as(Asking::within(Priority::New, ANSWER_WAIT), question).await
    }

    pub(crate) async fn ask_as<T, Fut>(
        self: &Arc<Self>,
        Asking { queues_for, limit, is_of_holder, is_optional }: Asking,
        question: impl FnOnce(Arc<dyn DynLock>) -> Fut,
    ) -> Result<T, LockError>
    where
        T: Send + 'static,
        Fut: Future<Output = StepResult<T>> + Send + 'static,
    {
        if !is_of_holder {
            self.check_open()?;
        }
        let (driver, question) = (self.clone(), question(self.services.store.backend.clone()));
        let end = self.now().after(queues_for);
        let asked = self.runtime().spawn(async move {
            let _admitted = driver.admission(limit.priority, end, ANSWER_WAIT, is_of_holder).await?;
            let silent = |waited| Err(BackendError::unknown(format!("the store did not answer within {waited:?}")));
            let sent = driver.now();
            let answer = driver
                .limited(limit, sent, pin!(caught(question)), |_| {})
                .await
                .unwrap_or_else(silent)
                .and_then(|it| it);
            driver.note_end(limit.priority, sent, answer.as_ref().err());
            if let (Err(error), false) = (&answer, is_optional) {
                driver.reporter().audience.observe(&Observed::StoreFailed { key: None, operation: "other", error });
            }
            Ok(answer?)
        });
        AbortOnDropHandle::new(asked).await.unwrap_or(Err(LockError::ShutDown))
    }

    pub(crate) fn unsupported(&self, what: &str) -> LockError {
        LockError::Unsupported { backend: self.backend().capabilities().backend, what: what.to_owned() }
    }

    pub(crate) fn check_values(&self) -> Result<(), LockError> {
        self.backend().extensions().values.map(drop).ok_or_else(|| self.unsupported(missing::VALUES))
    }
}
