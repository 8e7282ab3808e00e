//! Reaches the server, keeps connections, and checks the server for `doctor`.

pub(crate) mod checkup;
mod dialer;
mod encryption;
pub(crate) mod pool;
