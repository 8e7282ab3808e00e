//! [`Audience`]: all receivers of a locker's events.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

#[cfg(feature = "metrics")]
use super::metrics::{Groups, Metrics};
use super::{
    observer::{Observed, Observer},
    outcome::AcquireOutcome,
    shown::Shown,
};
use crate::{
    model::{ending::LossReason, key::name::Key},
    runtime::no_wait::NoWait,
};

/// The user's settings for logs, observers and metrics.
#[derive(Default)]
pub(crate) struct Reporting {
    pub(crate) observers: Vec<Arc<dyn Observer>>,
    /// Whether to log events at level `info`. Set by the environment variable `IS_DEBUG`.
    pub(crate) log_events: bool,
    pub(crate) redact: bool,
    #[cfg(feature = "metrics")]
    pub(crate) groups: Option<Groups>,
}

/// Counts one call in the gauge of the admission queue, until this guard is dropped.
pub(crate) struct QueueGauge(#[cfg(feature = "metrics")] metrics::Gauge);

pub(crate) struct Audience {
    backend: &'static str,
    observers: Vec<Arc<dyn Observer>>,
    #[cfg(feature = "metrics")]
    metrics: Metrics,
}

impl Audience {
    /// Creates the receivers. `if_gone` is the loss reason that metrics record when a release finds its lease already
    /// gone.
    #[cfg_attr(not(feature = "metrics"), allow(unused_variables))]
    pub(super) fn new(reporting: Reporting, backend: &'static str, if_gone: LossReason) -> Self {
        let Reporting { observers, log_events, redact, .. } = reporting;
        let log = log_events.then(|| Arc::new(Log { redact }) as Arc<dyn Observer>);
        Audience {
            backend,
            observers: log.into_iter().chain(observers).collect(),
            #[cfg(feature = "metrics")]
            metrics: Metrics::new(backend, reporting.groups, redact, if_gone),
        }
    }

    /// Whether any receiver exists. Without one, a lock creates no events.
    #[inline]
    pub(crate) fn is_present(&self) -> bool {
        #[cfg(feature = "metrics")]
        if Metrics::are_recorded() {
            return true;
        }
        !self.observers.is_empty()
    }

    /// Counts a call as waiting for admission, until the returned guard is dropped.
    pub(crate) fn queued(&self) -> Option<QueueGauge> {
        #[cfg(feature = "metrics")]
        return catch_unwind(AssertUnwindSafe(|| self.metrics.queued().map(QueueGauge))).ok().flatten();
        #[cfg(not(feature = "metrics"))]
        None
    }

    /// Moves the gauge of the job's last success.
    #[cfg_attr(not(feature = "metrics"), allow(unused_variables, clippy::unused_self))]
    pub(crate) fn note_success(&self, job: &Key) {
        #[cfg(feature = "metrics")]
        drop(catch_unwind(AssertUnwindSafe(|| self.metrics.note_success(job))));
    }

    /// Sends `event` to all receivers, even if one of them panics.
    pub(crate) fn observe(&self, event: &Observed<'_>) {
        let _no_wait = NoWait::enter();
        let tell = |observer: &dyn Observer| {
            if catch_unwind(AssertUnwindSafe(|| observer.observe(event))).is_err() {
                tracing::error!(target: "tasklock", backend = self.backend, "the observer panicked");
            }
        };
        #[cfg(feature = "metrics")]
        tell(&self.metrics);
        self.observers.iter().for_each(|observer| tell(&**observer));
    }
}

#[cfg(feature = "metrics")]
impl Drop for QueueGauge {
    fn drop(&mut self) {
        self.0.decrement(1);
    }
}

/// Logs events at level `info`.
struct Log {
    redact: bool,
}

impl Observer for Log {
    fn observe(&self, event: &Observed<'_>) {
        // Skip events that other log lines already cover.
        if let Observed::AcquireStarted { .. }
        | Observed::AcquireEnded { outcome: AcquireOutcome::Acquired, .. }
        | Observed::StoreFailed { .. }
        | Observed::Deadlock { .. } = event
        {
            return;
        }
        let mut text = format!("{event:?}");
        for key in event.keys().iter().filter(|_| self.redact) {
            text = text.replace(&format!("{key:?}"), &Shown { key, redact: true }.to_string());
        }
        tracing::info!(target: "tasklock", "{text}");
    }
}
