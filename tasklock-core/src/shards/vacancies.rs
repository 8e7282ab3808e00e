//! [`Vacancies`]: tracks the free shards, and whether other instances take the shards that this instance gives up.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use super::plan::{FreeShard, PeerId, ShardDemand, View};

pub(super) struct Vacancies {
    round: Duration,
    /// For each free shard, the time since which every inspection has found it free.
    free_since: BTreeMap<u32, Instant>,
    /// Given up by this instance, and not yet seen with another owner.
    offered: BTreeSet<u32>,
    response: Response,
    patrol: Patrol,
}

/// What the other instances have done with the offered shards.
enum Response {
    Unknown,
    Accepted,
    /// A shard has stayed free although these instances were proven. Offers resume only for a new instance or a
    /// replaced statement.
    Refused(BTreeSet<PeerId>),
}

/// The instances take turns to inspect all shards, so that the fleet does that once in a round.
#[derive(Default)]
struct Patrol {
    /// The rank of this instance, and the number of instances.
    position: (usize, usize),
    last: Option<Instant>,
    /// When this instance first inspects all shards after its position has changed.
    turn: Option<Instant>,
}

impl Vacancies {
    pub(super) fn new(round: Duration) -> Self {
        Vacancies {
            round,
            free_since: BTreeMap::new(),
            offered: BTreeSet::new(),
            response: Response::Unknown,
            patrol: Patrol::default(),
        }
    }

    /// Returns the shards to inspect in this round.
    pub(super) fn choose_inspections(&mut self, view: &View, now: Instant) -> Vec<u32> {
        let is_patrol = self.patrol.is_due((view.rank().unwrap_or(0), view.peers.len()), self.round, now);
        let inspects_all = is_patrol || view.lack() > 0;
        let is_wanted = |index: &u32| {
            let may_be_taken = inspects_all || self.free_since.contains_key(index);
            (may_be_taken && view.room() > 0) || self.offered.contains(index)
        };
        let is_owned = |index: &u32| view.owned.iter().any(|shard| shard.index == *index);
        (0..).take(view.count).filter(|index| !is_owned(index)).filter(is_wanted).collect()
    }

    /// Notes which of the inspected shards are free, and returns those.
    pub(super) fn record(&mut self, inspected: &[u32], free: &[u32], view: &View, now: Instant) -> Vec<FreeShard> {
        let since = |index: &u32| self.free_since.get(index).copied().unwrap_or(now);
        self.free_since = free.iter().map(|index| (*index, since(index))).collect();
        let shard = |(index, since): (&u32, &Instant)| FreeShard {
            index: *index,
            rounds: (now - *since).div_duration_f64(self.round) as u32,
        };
        let free: Vec<_> = self.free_since.iter().map(shard).collect();

        for index in inspected.iter().filter(|index| !self.free_since.contains_key(index)) {
            if self.offered.remove(index) && matches!(self.response, Response::Unknown) {
                self.response = Response::Accepted;
            }
        }
        for orphan in free.iter().filter(|shard| shard.is_orphan()) {
            if self.offered.remove(&orphan.index) {
                self.note_refusal(view);
            }
        }
        free
    }

    /// Forgets how long the shards have been free. After an error, it is unknown whether they have stayed free.
    pub(super) fn forget_times(&mut self) {
        self.free_since.clear();
    }

    pub(super) fn demand(&mut self, view: &View) -> ShardDemand {
        let is_balanced = self.offered.is_empty() && view.surplus().is_empty();
        let has_new_taker =
            matches!(&self.response, Response::Refused(by) if view.proven().any(|peer| !by.contains(&peer.id)));
        if is_balanced || has_new_taker {
            self.response = Response::Unknown;
        }
        // Only an offered shard that is already free delays the next batch. A shard that is still in its grace period
        // does not.
        let is_offer_free = self.offered.iter().any(|index| self.free_since.contains_key(index));
        match self.response {
            Response::Unknown if self.offered.is_empty() => ShardDemand::Untested,
            Response::Accepted if !is_offer_free => ShardDemand::Shown,
            Response::Unknown | Response::Accepted | Response::Refused(_) => ShardDemand::Missing,
        }
    }

    pub(super) fn note_offer(&mut self, index: u32) {
        self.offered.insert(index);
    }

    /// Records that this instance has taken a shard. Taking back its own offer says nothing about the demand of other
    /// instances.
    pub(super) fn note_taken(&mut self, index: u32) {
        self.offered.remove(&index);
        self.free_since.remove(&index);
    }

    /// Records that the proven instances have left a shard free, which stops further offers to them.
    pub(super) fn note_refusal(&mut self, view: &View) {
        self.response = Response::Refused(view.proven().map(|peer| peer.id).collect());
    }

    pub(super) fn has_offers(&self) -> bool {
        !self.offered.is_empty()
    }
}

impl Patrol {
    fn is_due(&mut self, position: (usize, usize), round: Duration, now: Instant) -> bool {
        let rounds = |rounds: usize| round * u32::try_from(rounds).unwrap_or(u32::MAX);
        let (rank, instances) = position;
        if self.position != position {
            self.position = position;
            self.turn = Some(now + rounds(rank));
        }
        // A list that changes all the time must not postpone the patrol for ever.
        let is_overdue = self.last.is_none_or(|last| now - last >= rounds(instances));
        let is_due = self.turn.take_if(|turn| *turn <= now).is_some() || is_overdue;
        if is_due {
            self.last = Some(now);
        }
        is_due
    }
}
