//! What the user can set, and the time limits and backoff that follow from it.

pub(crate) mod backoff;
pub(crate) mod options;
pub(crate) mod part;
pub(crate) mod retry;
pub(crate) mod time_limits;
