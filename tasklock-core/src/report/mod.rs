//! Reports to the application: the log, events for observers, metrics and spans.

pub(crate) mod acquisition;
pub(crate) mod audience;
#[cfg(feature = "metrics")]
pub(crate) mod metrics;
pub(crate) mod observer;
pub(crate) mod outage;
pub(crate) mod outcome;
pub(crate) mod reporter;
mod shown;
pub(crate) mod spans;
pub(crate) mod warning;
