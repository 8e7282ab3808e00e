//! Tracks failing work: per shard in [`Streak`], and for the whole instance in [`Trouble`].
//!
//! An instance cannot know whether its machine or the shard is at fault. So it states a lower limit, and the others
//! take the shard if their own limits allow that. If the work fails everywhere, all instances have a limit, and the
//! shard stays where it is.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use super::plan::{OwnedShard, State};
use crate::leaders::term::BETWEEN_TERMS;

/// After this many consecutive failures, the shard should move to another instance.
const FAILURE_THRESHOLD: u32 = 3;
const LONGEST_RESTART_BACKOFF: Duration = Duration::from_secs(60);
/// Work that runs for this time has recovered.
const RECOVERY_TIME: Duration = Duration::from_secs(60);
/// After this time, an instance with failing work tries one more shard. The time doubles with each trial that fails.
const FIRST_BACKOFF: Duration = Duration::from_secs(60);
const LONGEST_BACKOFF: Duration = Duration::from_secs(16 * 60);
/// After giving up a failing shard, an instance does not take it back for this many rounds.
const AVOIDED_ROUNDS: u32 = 6;

/// The failures in a row of one shard on this instance.
#[derive(Clone, Copy, Debug)]
pub(super) struct Streak {
    failures: u32,
    running_since: Option<Instant>,
}

/// The shards whose work has kept failing on this instance.
pub(super) struct Trouble {
    round: Duration,
    /// The shards that have kept failing here since the last successful trial. Empty while the instance is healthy.
    failed: BTreeSet<u32>,
    /// The shards that were failing in the last round.
    failing: BTreeSet<u32>,
    /// The lowest number of working shards since the last failure. A trial has succeeded when more shards than this are
    /// working.
    fewest_working: usize,
    /// The start of the next trial, and the backoff before it.
    trial: Option<(Instant, Duration)>,
    /// The shards that this instance must not take back, and until when.
    avoided: BTreeMap<u32, Instant>,
}

impl Streak {
    pub(super) fn start(&mut self, now: Instant) {
        self.running_since = Some(now);
    }

    /// Records a success. Returns the backoff before the restart.
    pub(super) fn succeed(&mut self) -> Duration {
        *self = Streak { failures: 0, running_since: None };
        BETWEEN_TERMS
    }

    /// Records a failure. Returns the backoff before the restart.
    pub(super) fn fail(&mut self, now: Instant) -> Duration {
        let earlier = self.failures(now);
        *self = Streak { failures: earlier.saturating_add(1), running_since: None };
        BETWEEN_TERMS.saturating_mul(2u32.saturating_pow(earlier)).min(LONGEST_RESTART_BACKOFF)
    }

    /// The work was cancelled, which is neither a success nor a failure.
    pub(super) fn interrupt(&mut self, now: Instant) {
        *self = Streak { failures: self.failures(now), running_since: None };
    }

    pub(super) fn state(self, now: Instant) -> State {
        match self.failures(now) {
            0 => State::Working,
            1..FAILURE_THRESHOLD => State::Doubtful,
            _ if self.running_since.is_some() => State::Retrying,
            _ => State::Failing,
        }
    }

    fn failures(self, now: Instant) -> u32 {
        let is_steady = self.running_since.is_some_and(|since| now - since >= RECOVERY_TIME);
        if is_steady { 0 } else { self.failures }
    }
}

impl Trouble {
    pub(super) fn new(round: Duration) -> Self {
        Trouble {
            round,
            failed: BTreeSet::new(),
            failing: BTreeSet::new(),
            fewest_working: 0,
            trial: None,
            avoided: BTreeMap::new(),
        }
    }

    /// Returns the initial streak of a newly acquired shard. While `failed` is not empty, one failure is enough to give
    /// the shard up.
    pub(super) fn new_streak(&self) -> Streak {
        let failures = if self.failed.is_empty() { 0 } else { FAILURE_THRESHOLD - 1 };
        Streak { failures, running_since: None }
    }

    /// Records the state of the shards. Returns the maximum number of shards that this instance wants, or `None` if it
    /// is healthy.
    pub(super) fn limit(&mut self, owned: &[OwnedShard], equal_share: usize, now: Instant) -> Option<usize> {
        let working = owned.iter().filter(|shard| shard.state == State::Working).count();
        let is_failing = |shard: &&OwnedShard| matches!(shard.state, State::Failing | State::Retrying);
        let failing: BTreeSet<_> = owned.iter().filter(is_failing).map(|shard| shard.index).collect();

        if !failing.is_subset(&self.failing) {
            self.failed.extend(&failing);
            self.fewest_working = working;
            self.back_off(now);
        } else if self.is_on_trial(now) && working > self.fewest_working {
            self.failed.clone_from(&failing);
        }
        self.fewest_working = self.fewest_working.min(working);
        self.failing = failing;

        if self.failed.is_empty() {
            return None;
        }
        // A newcomer whose first shard is at fault has no working shard yet, but should get others.
        let limit = working.max(equal_share.saturating_sub(self.failed.len()));
        Some(limit + usize::from(self.is_on_trial(now)))
    }

    pub(super) fn avoid(&mut self, index: u32, now: Instant) {
        self.avoided.insert(index, now + self.round * AVOIDED_ROUNDS);
    }

    pub(super) fn avoids(&self, index: u32, now: Instant) -> bool {
        self.avoided.get(&index).is_some_and(|until| now < *until)
    }

    fn is_on_trial(&self, now: Instant) -> bool {
        self.trial.is_some_and(|(start, _)| start <= now)
    }

    fn back_off(&mut self, now: Instant) {
        let backoff = match self.trial {
            // Several shards that fail together are one event.
            Some((start, _)) if now < start => return,
            Some((start, backoff)) if now < start + LONGEST_BACKOFF => (backoff * 2).min(LONGEST_BACKOFF),
            _ => FIRST_BACKOFF,
        };
        self.trial = Some((now + backoff, backoff));
    }
}
