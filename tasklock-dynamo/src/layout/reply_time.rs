//! [`ReplyTime`]: the clocks at the arrival of a reply.
//!
//! The time is measured twice: by DynamoDB's header `Date`, and by the wall clocks of the clients. Both must show that
//! the ttl has passed. So neither a wrong clock of a client nor a proxy with a wrong `Date` can end a lease alone.

use std::time::Duration;

use tasklock_core::backend::wall_micros;

/// The tolerated clock skew between DynamoDB's servers.
const MARGIN: Duration = Duration::from_secs(5);
/// The header `Date` and the attribute `wt` are rounded down to whole seconds.
pub(crate) const RESOLUTION: Duration = Duration::from_secs(1);

/// The clocks at the arrival of a reply, as times since 1970.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplyTime {
    /// DynamoDB's clock shows at least this time.
    earliest: Duration,
    /// DynamoDB's clock shows at most this time.
    pub(crate) latest: Duration,
    pub(crate) round_trip: Duration,
    /// The wall clock of this client.
    wall: Duration,
}

impl ReplyTime {
    /// Computes the bounds for a reply that has just arrived. The server may have read its clock at any moment of the
    /// round trip, also before it read the item.
    pub(crate) fn new(date: Duration, round_trip: Duration) -> Self {
        let latest = date.saturating_add(RESOLUTION).saturating_add(round_trip);
        ReplyTime { earliest: date, latest, round_trip, wall: Duration::from_micros(wall_micros()) }
    }

    /// When the request was sent, DynamoDB's clock showed at most this time.
    pub(crate) fn sent_by(self) -> Duration {
        self.earliest.saturating_add(RESOLUTION)
    }

    /// Returns the time from this reply until both clocks show that the ttl and the margin have passed since a write.
    pub(super) fn left_by_both_clocks(self, ttl: Duration, by_store: Duration, by_client: Duration) -> Duration {
        let lifetime = ttl.saturating_add(MARGIN);
        let left_by_store = by_store.saturating_add(lifetime).saturating_sub(self.earliest);
        let left_by_clients = by_client.saturating_add(lifetime).saturating_sub(self.wall);
        left_by_store.max(left_by_clients)
    }
}

pub(crate) fn ceil_seconds(time: Duration) -> u64 {
    time.as_secs() + u64::from(time.subsec_nanos() > 0)
}
