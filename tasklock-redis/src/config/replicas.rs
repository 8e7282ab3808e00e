//! The setting `replicas`, and the time limits that follow from it.

use std::time::Duration;

use tasklock_core::__private::ceil_millis;

/// `WAIT` may take `timeout` divided by this number, which leaves the rest for a request that is queued behind it.
const WAIT_TIMEOUT_DIVISOR: u32 = 10;
/// Upper limit for one `WAIT`. While a replica is missing, each release may be delayed by this long.
const LONGEST_WAIT: Duration = Duration::from_secs(1);
/// Minimum `timeout` with `replicas`. An idle server ends a `WAIT` up to 100 ms late, so with a shorter timeout a
/// missing replica would look like a dead master.
pub(super) const SHORTEST_TIMEOUT: Duration = Duration::from_millis(500);

/// The arguments of `WAIT`. Neither is 0: a limit of 0 would block the connection for ever.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replicas {
    pub(crate) count: u32,
    pub(crate) limit_ms: u64,
}

impl Replicas {
    /// Returns `None` if no replica has to confirm anything.
    pub(super) fn new(count: u32, timeout: Duration) -> Option<Self> {
        let limit_ms = ceil_millis(LONGEST_WAIT.min(timeout / WAIT_TIMEOUT_DIVISOR));
        (count > 0).then_some(Replicas { count, limit_ms })
    }
}
