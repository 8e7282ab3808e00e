//! The steps of the protocol, as pure functions: each changes a record in memory, and returns the reply that holds once
//! this record is stored.

mod draft;
pub(crate) mod locks;
mod observations;
mod queue;
mod values;

#[cfg(any(test, feature = "testing"))]
pub(crate) use self::queue::{MAX_HOLDERS, MAX_WAITERS};
pub(crate) use self::{draft::Draft, observations::Observations};
