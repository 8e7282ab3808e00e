//! Executes the requests of `tasklock-core` ("core") on one server, a cluster, or a [`quorum`] of independent servers.
//!
//! Start with `lock.rs`, which turns each request into a step. `replies.rs` turns the answer into a reply to core.

mod findings;
mod history;
pub(crate) mod in_use;
pub(crate) mod inbox;
mod list;
pub(crate) mod lock;
pub(crate) mod members;
mod open;
pub(crate) mod quorum;
pub(crate) mod releases;
pub(crate) mod replies;
mod revoke;
mod several;
mod sweep;
mod transfer;
mod values;
