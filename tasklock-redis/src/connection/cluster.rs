//! Finds the master of each slot of a Redis Cluster, and follows slots that move.
//!
//! The client connects to each master on first use. It routes requests by its slot map until a node replies that a slot
//! has moved, and then retries the request at the new node. This is safe, because the first node did not execute the
//! request.
//!
//! The cluster client of the crate `redis` reports a lost connection, but names no node. Waiters could not know whose
//! notifications are lost, so this module does the work itself.
//!
//! Grants arrive on one channel for each slot, from the master of that slot. If the master changes, all waiters in the
//! slot poll, which also subscribes them again.

mod discovery;
mod lazy_node;
pub(crate) mod map;
mod routing;
mod steps;
mod survey;

pub(crate) use self::routing::Cluster;
