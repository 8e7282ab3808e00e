//! Clocks, threads and the state that travels with a thread or a task. Nothing here knows about locks.

pub(crate) mod call_context;
pub(crate) mod clock;
pub(crate) mod cutting;
pub(crate) mod escape;
pub(crate) mod mutex;
pub(crate) mod no_wait;
#[cfg(feature = "testing")]
pub(crate) mod replay;
pub(crate) mod workers;
