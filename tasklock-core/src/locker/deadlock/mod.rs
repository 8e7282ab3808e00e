//! Finds bodies that wait for each other.
//!
//! The nodes of the graph are locks. An [`Edge`](edge::Edge) leads from a lock that a body holds to the lock that this body waits
//! for. It exists only while neither the wait nor the lease can end by itself, so a cycle is a deadlock.
//!
//! 1. A wait inside a body gets a [`Watch`](watch::Watch). After 2 s, its task enters the [`Wait`](waits::Wait) into the table of
//!    this process, and [searches](search) that table. The last wait of a cycle within one process finds the cycle at once.
//! 2. If the search reaches a lock that this process does not hold, the task writes its edges to the store as [`values`], and
//!    continues with the values of other processes. It repeats that with growing pauses.
//! 3. A value may be old, so a cycle from the store is only a [`Suspicion`](suspicion::Suspicion) until its counters have risen.
//! 4. All processes find the same cycle. The wait with the highest ID among those with `OnDeadlock::Fail` ends.

mod edge;
mod search;
mod suspicion;
mod values;
mod waits;
pub(super) mod watch;
