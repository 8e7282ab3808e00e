//! [`Note`]: a stored observation of a group member, so that one process can start timing its ttl and another process
//! can finish.
//!
//! A note says that the member had made its write number `b` by a certain time. The member's deadline counts from
//! before that write. So if `b` is unchanged one ttl after the time of the note, the member no longer relies on its
//! lease.
//!
//! A transfer writes such a note for its new holder, so that no process has to observe a parked lock. The note's time
//! is just before that write, but after the moment from which the caller computes its deadline.
//!
//! The time is measured twice: by DynamoDB's header `Date`, and by the wall clocks of the clients. Both must show that
//! the ttl has passed. So neither a wrong clock of a client nor a proxy with a wrong `Date` can end a lease alone.

use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use tasklock_core::backend::wall_micros;

use super::item::{Item, StoredLease, number, read_number, values};

/// The attribute that stores a note, in a member's entry or in `holder`. Every version removes the entry with its
/// member, so no note is left behind.
pub(super) const NOTE: &str = "nt";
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

/// Upper bounds for the time of a member's last write, by two clocks, as durations since 1970.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Note {
    by_store: Duration,
    /// By the wall clock of the client that has written the note.
    by_client: Duration,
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

    /// Whether the member has gone without a renewal for long enough to justify a note. A healthy member renews after a
    /// third of its ttl.
    pub(crate) fn suspects(self, member: &StoredLease) -> bool {
        // A time in the future counts, too: it comes from a wrong clock, and could hide a long silence.
        let silence = self.wall.abs_diff(Duration::from_secs(member.written_at));
        member.ttl.is_some_and(|ttl| silence > ttl / 2 + RESOLUTION)
    }
}

impl Note {
    /// Returns the note for the members in a reply.
    pub(crate) fn at(time: ReplyTime) -> Self {
        Note { by_store: time.latest, by_client: time.wall }
    }

    /// Reads the note in the entry of a member with `count` writes. A damaged note is ignored, because a new one
    /// replaces it.
    pub(super) fn read(entry: &Item, count: u64) -> Option<Self> {
        let fields = entry.get(NOTE)?.as_m().ok()?;
        let field = |name| read_number(fields, name).ok().flatten();
        // A renewal does not remove the note, so ignore a note about an earlier write.
        if field("b")? != count {
            return None;
        }
        Some(Note { by_store: Duration::from_secs(field("s")?), by_client: Duration::from_secs(field("c")?) })
    }

    /// Returns the attribute for a member with `count` writes.
    pub(super) fn stored(self, count: u64) -> AttributeValue {
        let rounded_up = |time| number(ceil_seconds(time));
        let fields = [("b", number(count)), ("s", rounded_up(self.by_store)), ("c", rounded_up(self.by_client))];
        AttributeValue::M(values(fields))
    }

    /// Returns the time from a reply until the member is dead, unless it renews. Returns `None` if the note is
    /// implausible or the lease never expires.
    pub(crate) fn time_left(self, member: &StoredLease, now: ReplyTime) -> Option<Duration> {
        // The note is from the future, so its `Date` header or the current one was wrong. Trusting it could keep a dead
        // member forever.
        if self.by_store > now.latest.saturating_add(MARGIN) {
            return None;
        }
        // With correct clocks, both times are upper bounds for the write. Use the earlier time, so that one fast clock
        // cannot delay expiry.
        let written_by = self.by_client.min(Duration::from_secs(member.written_at) + RESOLUTION);
        Some(now.left_by_both_clocks(member.ttl?, self.by_store, written_by))
    }
}

pub(crate) fn ceil_seconds(time: Duration) -> u64 {
    time.as_secs() + u64::from(time.subsec_nanos() > 0)
}
