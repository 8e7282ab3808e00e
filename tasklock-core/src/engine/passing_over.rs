//! *Passing over*: waiters that are near their callers' timeout let other waiters go first.
//!
//! In an overload, the first waiter is the nearest to its timeout. If it gets the lock, its body is cancelled halfway. The
//! lock delay makes the next waiter as old, and so on, until hardly any call succeeds. A detached body has no delay, but it ends
//! after its caller has left, so its work is wasted, too. Below, such a body counts as cancelled.
//!
//! 1. The engine cannot see a timeout. It infers one if a body is cancelled at about the age of the callers that gave up just
//!    before it. Disconnects come at any age, so they rarely agree.
//! 2. If the first waiter is near that age, the middle one of the waiters that are not gets the lock. The oldest of them has
//!    too little time left for a request that works on after the release. The newest is often a looping client that has just
//!    finished, so the others would wait out their timeout.
//! 3. If all waiters are near it, the process *gives way*: it releases the lease, and requests a new one. The waiters of
//!    other processes then go first; without a queue at the store, they get a moment to poll. The new grant is used in any
//!    case, so the lock never stays idle.
//! 4. A waiter that has outlived the timeout has a longer one, or none. It is served in order, so it cannot starve.
//!
//! Only a cancelled body begins or prolongs this. The waiters that are passed over give up, too. If that were enough, the
//! rule would keep itself alive on a key that has long recovered.
//!
//! The numbers come from `simulator/tests/workloads`, which compares the rule with FIFO. Run it after each change. Readers and
//! semaphores with several permits are left out: they have no lock delay, and there the rule harms more workloads than it helps.

use std::{collections::VecDeque, ops::RangeInclusive, time::Duration};

use super::{effect::Context, ids::TaskId, input::Waiter};
use crate::runtime::clock::Mono;

/// How many callers in a row must give up, and by which factor their ages may differ. The cancelled body is the last of
/// them. Timeouts that vary, such as a request's deadline, need more callers to tell them from disconnects.
const EVIDENCE: [(usize, f64); 2] = [(REMEMBERED_AGES, 3.0), (4, 1.15)];
const REMEMBERED_AGES: usize = 8;
/// For how long this process may hold the lock before it tries FIFO again. That may cost another lock delay. Time on the
/// clock would make this cost grow with the number of processes.
const FIFO_AFTER: Duration = Duration::from_secs(20);
/// With a long lock delay, that time is this many delays instead, so that they take the same share of the capacity.
const FIFO_AFTER_DELAYS: u32 = 40;
/// Everything is forgotten if no caller gives up for this time.
const MEMORY: Duration = Duration::from_secs(60);
/// Giving way takes a few round trips. A `wait` that ends within this time could fail meanwhile, although the lock is free.
const TIME_TO_GIVE_WAY: Duration = Duration::from_secs(1);

/// At which age the callers of one key give up. An age counts from the start of the acquisition.
#[derive(Debug)]
pub struct CallerTimeouts {
    /// When the last caller gave up.
    noted_at: Mono,
    /// The ages of the last callers that gave up, the latest first.
    ages: VecDeque<Duration>,
    inferred: Option<Inferred>,
    /// The newest waiter for which this process has given way, and when.
    gave_way: Option<(TaskId, Mono)>,
}

#[derive(Debug)]
struct Inferred {
    /// The shortest age at which those callers gave up.
    shortest: Duration,
    /// The ages at which a waiter is near its timeout.
    near_timeout: RangeInclusive<Duration>,
    /// What is left of [`FIFO_AFTER`].
    hold_left: Duration,
}

impl CallerTimeouts {
    /// Notes that the caller of a task has given up. Returns `None` if the order must not change.
    pub(super) fn note<'a>(known: &'a mut Option<Box<Self>>, cx: &Context<'_>, since: Mono) -> Option<&'a mut Self> {
        if cx.policy.keeps_order {
            return None;
        }
        known.take_if(|known| known.is_stale(cx.now));
        let empty = || CallerTimeouts { noted_at: cx.now, ages: VecDeque::new(), inferred: None, gave_way: None };
        let known = known.get_or_insert_with(|| Box::new(empty()));
        known.noted_at = cx.now;
        known.ages.truncate(REMEMBERED_AGES - 1);
        known.ages.push_front(cx.now.since(since));
        Some(known)
    }

    /// Infers a timeout if the last ages agree. The latest one must be that of a cancelled body.
    pub(super) fn infer(&mut self, lock_delay: Duration) {
        let Some((shortest, longest)) = EVIDENCE.iter().find_map(|(count, factor)| self.range(*count, *factor)) else {
            return;
        };
        let near_timeout = shortest - shortest / 4..=longest + longest / 8;
        let hold_left = FIFO_AFTER.max(lock_delay.saturating_mul(FIFO_AFTER_DELAYS));
        self.inferred = Some(Inferred { shortest, near_timeout, hold_left });
    }

    /// The shortest and the longest of the last `count` ages, if they differ by at most `factor`.
    fn range(&self, count: usize, factor: f64) -> Option<(Duration, Duration)> {
        let ages = self.ages.iter().take(count);
        let shortest = *ages.clone().min()?;
        let longest = *ages.max()?;
        let is_narrow = longest.as_secs_f64() <= shortest.as_secs_f64() * factor;
        (self.ages.len() >= count && is_narrow && !shortest.is_zero()).then_some((shortest, longest))
    }

    /// Notes that a task has held the lock for this time.
    pub(super) fn note_hold(&mut self, length: Duration) {
        self.inferred.take_if(|inferred| {
            inferred.hold_left = inferred.hold_left.saturating_sub(length);
            inferred.hold_left.is_zero()
        });
    }

    pub(crate) fn is_stale(&self, now: Mono) -> bool {
        now.since(self.noted_at) >= MEMORY
    }

    /// Whether a timeout is known, so that waiters may be passed over.
    pub(crate) fn is_inferred(&self) -> bool {
        self.inferred.is_some()
    }

    pub(super) fn is_near(&self, waiter: &Waiter, now: Mono) -> bool {
        let age = now.since(waiter.since);
        self.inferred.as_ref().is_some_and(|inferred| inferred.near_timeout.contains(&age)) && !self.is_stale(now)
    }

    /// Whether a `wait` could end while the process gives way. It does not count if its caller leaves at that age anyway.
    pub(super) fn risks_wait(&self, oldest: &Waiter, end: Mono, now: Mono) -> bool {
        let is_before_timeout =
            |inferred: &Inferred| end.since(oldest.since) < inferred.shortest - inferred.shortest / 20;
        end <= now.after(TIME_TO_GIVE_WAY) && self.inferred.as_ref().is_some_and(is_before_timeout)
    }

    /// Returns `false` if the process has already given way for the `newest` waiter.
    pub(super) fn give_way_for(&mut self, newest: TaskId, now: Mono) -> bool {
        let is_first_time = self.gave_way.is_none_or(|(former, _)| former < newest);
        if is_first_time {
            self.gave_way = Some((newest, now));
        }
        is_first_time
    }

    pub(super) fn gave_way_at(&self) -> Option<Mono> {
        self.gave_way.map(|(_, at)| at)
    }
}
