//! Finds bodies that wait for each other.
//!
//! The nodes of the graph are locks. An [`Edge`](edge::Edge) leads from a lock that a body holds to the lock that this
//! body waits for. So a cycle is a deadlock: it lasts for ever, or until a [`Limit`](edge::Limit) makes one of its
//! bodies fail.
//!
//! 1. A wait inside a body gets a [`Watch`](watch::Watch). After 2 s, its task enters the [`Wait`](waits::BodyWait)
//!    into the table of this process, and notifies the [`searcher`] of its locker.
//! 2. The searcher builds a [`graph`] from that table, starting at the new waits. The last wait of a cycle within one
//!    process finds the cycle at once.
//! 3. If the graph reaches a lock that this process does not hold, a [`search`] at the store follows. It reads the
//!    edges of other processes from [`values`], and writes its own. The [`schedule`] repeats that with growing intervals.
//! 4. A locker with many edges writes only those that another process needs. The [`board`] names them.
//! 5. A value may be old, so a cycle from the store is only a [`Suspicion`](suspicion::Suspicion) until its counters
//!    have risen.
//! 6. All processes find the same cycle, and reach the same [`conclusion`] about which wait ends.

pub(crate) mod board;
mod conclusion;
mod edge;
mod graph;
mod schedule;
mod search;
mod searcher;
mod suspicion;
pub(crate) mod values;
mod waits;
pub(super) mod watch;
