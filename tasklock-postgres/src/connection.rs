//! Reaches the server, stays connected, and checks the server for `doctor`.
//!
//! | file | job |
//! |---|---|
//! | `cancel` | sends the request that cancels a statement |
//! | `login` | logs in at one host, with or without TLS |
//! | `dialer` | finds the primary server among the hosts |
//! | `session` | drives one connection, and cancels its abandoned statements |
//! | `pool` | chooses the connection for each statement |
//! | `inbox` | passes notifications to their waiters |
//! | `listener` | keeps the connection that receives notifications |
//! | `checkup` | finds settings that would break a promise |
//! | `balancer` | finds an address that leads to several servers |

pub(crate) mod balancer;
mod cancel;
pub(crate) mod checkup;
pub(crate) mod dialer;
pub(crate) mod inbox;
pub(crate) mod listener;
mod login;
pub(crate) mod pool;
mod session;
