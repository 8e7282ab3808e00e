//! [`Trust`]: which instances have run long enough to be given shards.
//!
//! A shard that moves to an instance shortly before it crashes has no worker for a ttl. So an instance is *proven* only
//! after its second renewal. An instance in a crash loop may survive longer than that. Such a loop is detected when an
//! instance that started after a crash also crashes. From then on, a newcomer gets a share only after it has run longer
//! than the crashed instance.
//!
//! An instance that stops cleanly releases its entry, whereas the entry of a crashed instance is overdue for half a ttl
//! before it expires. On stores whose locks end with their process, a crash looks like a clean stop, and costs no more.

use std::{collections::BTreeMap, mem, time::Duration};

use tokio::time::Instant;

use super::{
    entry::{Entry, MAX_INSTANCES},
    plan::{Peer, Standing},
    settings::Settings,
};
use crate::model::token::FencingToken;

/// An instance that lives for this many ttls is worth its share, even if it crashes then.
const LONG_LIFE: u32 = 10;
/// A crash is remembered for this many ttls.
const CRASH_MEMORY_TTLS: u32 = 20;

pub(super) struct Trust<'a> {
    settings: &'a Settings,
    ttl: Duration,
    /// The token of this instance's own entry when `lives` was last updated.
    own: Option<FencingToken>,
    lives: BTreeMap<FencingToken, Life>,
    crashes: Vec<Crash>,
    has_seen_a_crash: bool,
}

/// What this instance has seen of one entry.
#[derive(Clone, Copy)]
struct Life {
    first_seen: Instant,
    age_when_first_seen: Duration,
    /// The age at the last renewal.
    lived: Duration,
    /// Whether the entry had missed its renewal in the last round.
    is_silent: bool,
}

struct Crash {
    life: Life,
    noticed: Instant,
    /// For how long a newcomer must live because of this crash.
    probation: Duration,
}

impl<'a> Trust<'a> {
    pub(super) fn new(settings: &'a Settings, ttl: Duration) -> Self {
        Trust { settings, ttl, own: None, lives: BTreeMap::new(), crashes: Vec::new(), has_seen_a_crash: false }
    }

    /// Returns the instances that get a share, the oldest first.
    pub(super) fn peers(&mut self, entries: &[Entry], own: FencingToken, now: Instant) -> Vec<Peer> {
        self.observe(entries, own, now);
        let probation = self.probation();
        let peer = |entry: &Entry| {
            let lived = self.lives.get(&entry.token)?.lived;
            let standing = if entry.token == own {
                Standing::Own
            } else if !entry.is_living() || lived < probation {
                return None;
            } else if lived >= entry.ttl * 3 / 5 {
                Standing::Proven
            } else {
                Standing::New
            };
            let id = (entry.token, entry.stated.as_ref().map(|stated| stated.token));
            Some(Peer { id, standing, limit: entry.limit() })
        };
        entries.iter().filter_map(peer).take(MAX_INSTANCES).collect()
    }

    /// Whether this instance may have replaced one that has crashed, while instances that are clearly older could take
    /// its shards.
    pub(super) fn may_be_successor(&self, peers: &[Peer], is_first_round: bool) -> bool {
        let lived = |token| self.lives.get(&token).map_or(Duration::ZERO, |life| life.lived);
        let own = self.own.map_or(Duration::ZERO, lived);
        let has_elder =
            peers.iter().any(|peer| peer.standing == Standing::Proven && lived(peer.id.0) >= own + self.ttl / 2);
        // Assume a crash in the first round, because the predecessor's entry may already have expired. On DynamoDB, the
        // predecessor's shards take up to two ttls to become free.
        let has_sign = is_first_round || (self.has_seen_a_crash && own < self.ttl * 2);
        has_elder && has_sign
    }

    fn observe(&mut self, entries: &[Entry], own: FencingToken, now: Instant) {
        let mut earlier = mem::take(&mut self.lives);
        for entry in entries {
            let age_when_first_seen = entry.holder.held.unwrap_or_default();
            let new = Life { first_seen: now, age_when_first_seen, lived: Duration::ZERO, is_silent: false };
            let mut life = earlier.remove(&entry.token).unwrap_or(new);
            life.is_silent = !entry.is_living();
            if entry.is_living() {
                // If the time of the last renewal is unknown, assume a full ttl ago: an older entry would have expired.
                life.lived = life.lived.max(life.age(now).saturating_sub(entry.silence.unwrap_or(entry.ttl)));
            } else if entry.token < own {
                self.has_seen_a_crash = true;
            }
            self.lives.insert(entry.token, life);
        }

        self.crashes.retain(|crash| now - crash.noticed < self.ttl * CRASH_MEMORY_TTLS);
        // Count crashes only if this instance has kept its own entry. Otherwise, an outage or an operator probably
        // removed all entries.
        if self.own.replace(own) == Some(own) {
            for life in earlier.into_values().filter(|life| life.is_silent) {
                self.note_crash(life, now);
            }
        }
    }

    fn note_crash(&mut self, life: Life, now: Instant) {
        let was_restarted = self.crashes.iter().any(|crash| life.age(now) <= crash.life.since_last_renewal(now));
        let is_loop = was_restarted && life.lived < self.ttl * LONG_LIFE;
        // Add a margin, because the instance may have run for up to a third of the ttl after its last renewal.
        let probation = if is_loop { life.lived + self.ttl / 2 } else { Duration::ZERO };
        if is_loop && self.probation().is_zero() {
            self.settings.warn(format!(
                "an instance seems to be restarting in a loop, so new instances get shards only after they have run for {probation:.0?}"
            ));
        }
        self.crashes.push(Crash { life, noticed: now, probation });
    }

    fn probation(&self) -> Duration {
        self.crashes.iter().map(|crash| crash.probation).max().unwrap_or_default()
    }
}

impl Life {
    fn age(self, now: Instant) -> Duration {
        self.age_when_first_seen.saturating_add(now - self.first_seen)
    }

    fn since_last_renewal(self, now: Instant) -> Duration {
        self.age(now).saturating_sub(self.lived)
    }
}
