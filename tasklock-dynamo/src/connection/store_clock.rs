//! [`StoreClock`]: estimates DynamoDB's time from the last reply, for the stamps of the next writes.
//!
//! The reply to a write reveals a stamp that is too early, and another write repairs it. A stamp that is too late stays, and delays the
//! successor of a dead holder. So the estimate adds nothing for drift.

use std::time::Duration;

use tasklock_core::backend::{Mono, wall_micros};

use crate::layout::{
    note::{RESOLUTION, ReplyTime},
    stamp::Stamp,
};

/// After this time, drift may have made the estimate worse than the wall clock.
const MAX_AGE: Duration = Duration::from_secs(3600);
/// A longer round trip may include a freeze of this process, so it moves the estimate ahead by no more than this.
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
    /// At its arrival, DynamoDB's clock showed at most `latest`.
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

    /// No task relies on a grant before its reply has confirmed the stamp, so a guess is safe here.
    pub(crate) fn stamp_for_grant(&mut self, now: Mono) -> Stamp {
        let is_old = matches!(self.last_reply, LastReply::Dated { arrived, .. } if now.since(arrived) > MAX_AGE);
        let time = self.estimate(now).map(|time| if is_old { time.min(guess()) } else { time });
        self.stamp(time)
    }

    /// A renewal may shorten the ttl, and its holder relies on that ttl even without a reply. So the wall clock replaces no estimate here.
    pub(crate) fn stamp_for_renewal(&mut self, now: Mono) -> Stamp {
        self.stamp(self.estimate(now))
    }

    /// Returns by how much the wall clock differs from DynamoDB's, if the last reply had a date.
    pub(super) fn skew(&self, now: Mono) -> Option<Duration> {
        Some(self.estimate(now)?.abs_diff(guess()))
    }

    /// Returns `None` if the next reply will probably have no date that could confirm a stamp.
    fn estimate(&self, now: Mono) -> Option<Duration> {
        match self.last_reply {
            LastReply::None => Some(guess()),
            LastReply::Undated => None,
            LastReply::Dated { arrived, latest } => Some(latest + now.since(arrived)),
        }
    }

    /// Hides the jitter, because a renewal with a lower stamp is rejected, and costs another write.
    fn stamp(&mut self, time: Option<Duration>) -> Stamp {
        let Some(time) = time else { return Stamp::new(None) };
        if !(time..=time + JITTER).contains(&self.last_stamp) {
            self.last_stamp = time;
        }
        Stamp::new(Some(self.last_stamp))
    }
}

/// Returns the wall clock, with time for the request to arrive.
fn guess() -> Duration {
    Duration::from_micros(wall_micros()) + RESOLUTION
}
