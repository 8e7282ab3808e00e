//! The last attempt of a polling request, shortly before its last waiter gives up. Otherwise a wait that ends during a
//! backoff would time out on a lock that has been free for most of that backoff.
//!
//! This attempt is *early*: it precedes the regular poll at `next_call`, and neither moves nor counts as that poll.
//! Unless it is granted or fails permanently, the waiters fare as if it had not been made. A request has only one, so
//! waits that overlap share it.

use std::time::Duration;

use super::{call::Call, effect::Context, lease::StoreLease, wait_queue::WaitQueue};
use crate::runtime::clock::Mono;

/// An attempt that finds the lock free may need a read and a write, so it takes longer than one that finds it held.
const ROUND_TRIPS: u32 = 3;
/// The timer may be late by this time and one round trip, before the attempt is skipped.
const TIMER_MARGIN: Duration = Duration::from_millis(50);
/// A long wait has a margin of a tenth of its length, up to this time. A write may be much slower than the polls, and a
/// program that exits after its timeout would leave a late grant behind.
const LONGEST_MARGIN: Duration = Duration::from_millis(500);

impl StoreLease {
    /// Returns when the last attempt is due, if this request backs off and should make one.
    pub(super) fn last_attempt_at(&self, cx: &Context<'_>, queue: &WaitQueue) -> Option<Mono> {
        let is_backing_off = self.is_early(cx.now) && self.call.is_none() && !self.is_queued;
        if cx.policy.notifies || !is_backing_off || self.has_made_last_attempt {
            return None;
        }
        let found = self.found_held.as_ref()?;
        let end = queue.last_gives_up()?;
        let latest = end.before(found.round_trip * ROUND_TRIPS);
        let margin = (end.since(self.requested_at) / 10).clamp(TIMER_MARGIN, LONGEST_MARGIN);
        let due = latest.before(found.round_trip + margin);
        let is_needed = self.next_call > latest.before(TIMER_MARGIN);
        let fits = found.answered < due && cx.now <= latest;
        (is_needed && fits).then_some(due)
    }

    /// Whether an attempt at this time precedes the regular poll for a held lock.
    pub(super) fn is_early(&self, time: Mono) -> bool {
        self.is_busy() && time < self.next_call
    }

    /// Whether this call is the last attempt, and no try has begun to wait for its answer.
    pub(super) fn is_last_attempt(&self, call: Call, sent: Mono) -> bool {
        matches!(call, Call::TryAcquire { .. }) && self.is_early(sent)
    }
}
