//! [`StoreClock`]: estimates DynamoDB's time from the last reply, for the stamps of the next writes.
//!
//! A *stamp* is the timestamp that a holder stores with each grant or renewal. If it is too early, the reply reveals
//! that and another write repairs it. If it is too late, it stays and delays the takeover from a dead holder. So the
//! estimate adds no margin for drift.

use std::time::Duration;

use tasklock_core::backend::{Mono, wall_micros};

use crate::layout::{
    reply_time::{RESOLUTION, ReplyTime},
    stamp::Stamp,
};

/// After this time, drift may have made the estimate worse than the wall clock.
const MAX_AGE: Duration = Duration::from_secs(3600);
/// The most that a round trip can add to the estimate. A longer round trip may include a pause of this process.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(10);
/// Dates are coarse, so a new reply can move the estimate back by about this time.
const JITTER: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct StoreClock {
    last_reply: LastReply,
    /// DynamoDB's time in the last stamp.
    last_stamp: Duration,
}

#[derive(Debug, Default, Clone, Copy)]
enum LastReply {
    #[default]
    None,
    Undated,
    /// When the reply arrived, DynamoDB's clock showed at most `latest`.
    Dated {
        arrived: Mono,
        latest: Duration,
    },
}

impl StoreClock {
    /// Records the time of a reply that has just arrived.
    pub(super) fn record(&mut self, reply: Option<ReplyTime>, now: Mono) {
        self.last_reply = reply.map_or(LastReply::Undated, |reply| {
            let at_least = reply.sent_by() + reply.round_trip.min(MAX_ROUND_TRIP);
            let latest = self.estimate(now).unwrap_or_default().max(at_least).min(reply.latest);
            LastReply::Dated { arrived: now, latest }
        });
    }

    /// Returns the stamp for a grant, capped by the wall clock if the estimate is old. That guess is safe, because no
    /// task relies on a grant until the reply has confirmed its stamp.
    pub(crate) fn stamp_for_grant(&mut self, now: Mono) -> Stamp {
        let is_old = matches!(self.last_reply, LastReply::Dated { arrived, .. } if now.since(arrived) > MAX_AGE);
        let time = self.estimate(now).map(|time| if is_old { time.min(guess()) } else { time });
        self.stamp(time)
    }

    /// Returns the stamp for a renewal. The wall clock never replaces an old estimate here, because a renewal may
    /// shorten the ttl, and the holder relies on that ttl even without a reply.
    pub(crate) fn stamp_for_renewal(&mut self, now: Mono) -> Stamp {
        self.stamp(self.estimate(now))
    }

    /// Returns by how much the wall clock differs from DynamoDB's, if the last reply had a date.
    pub(super) fn skew(&self, now: Mono) -> Option<Duration> {
        Some(self.estimate(now)?.abs_diff(guess()))
    }

    /// Estimates DynamoDB's current time. Returns `None` after a reply without a `Date`, because the next reply
    /// probably cannot confirm a stamp either.
    fn estimate(&self, now: Mono) -> Option<Duration> {
        match self.last_reply {
            LastReply::None => Some(guess()),
            LastReply::Undated => None,
            LastReply::Dated { arrived, latest } => Some(latest + now.since(arrived)),
        }
    }

    /// Builds a stamp, ignoring backward steps of up to `JITTER`. A renewal with a lower stamp would be rejected and
    /// cost another write.
    fn stamp(&mut self, time: Option<Duration>) -> Stamp {
        let Some(time) = time else { return Stamp::new(None) };
        if !(time..=time + JITTER).contains(&self.last_stamp) {
            self.last_stamp = time;
        }
        Stamp::new(Some(self.last_stamp))
    }
}

/// Guesses DynamoDB's time from the local wall clock, plus an allowance for the request to arrive.
fn guess() -> Duration {
    Duration::from_micros(wall_micros()) + RESOLUTION
}
