//! [`decide`]: which shards an instance takes and gives up. A pure function of what the instance sees.
//!
//! Work comes before balance:
//!
//! 1. An instance takes free shards up to its share.
//! 2. It *rescues* a shard that stays free for two rounds, whatever the list of instances says.
//! 3. It gives up shards only for *proven* instances (see `trust`). It offers one shard first, and batches once that
//!    shard is taken.

use std::cmp::Reverse;

use tokio::time::Instant;

use crate::model::token::FencingToken;

/// An instance gives up `count / BATCHES` shards at a time, but at least `SMALLEST_BATCH`.
const BATCHES: usize = 16;
const SMALLEST_BATCH: usize = 2;

/// What an instance sees in one round.
#[derive(Debug)]
pub(super) struct View {
    pub(super) count: usize,
    pub(super) max_shards: Option<usize>,
    /// The instances that get a share, oldest first. Empty if this instance cannot join the list.
    pub(super) peers: Vec<Peer>,
    pub(super) owned: Vec<OwnedShard>,
    /// The free shards, except those that this instance avoids because their work has failed here.
    pub(super) free: Vec<FreeShard>,
    pub(super) demand: ShardDemand,
    /// Whether older instances get free shards first, because this instance may have replaced a crashed instance, and
    /// may crash too.
    pub(super) defers: bool,
}

/// An instance that gets a share.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) id: PeerId,
    pub(super) standing: Standing,
    pub(super) limit: Option<usize>,
}

/// Identifies a peer by the fencing tokens of its entry and its statement.
pub(super) type PeerId = (FencingToken, Option<FencingToken>);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Standing {
    Own,
    /// Has run long enough that other instances give up shards for it.
    Proven,
    /// May take free shards, but nobody gives up a shard for it.
    New,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct OwnedShard {
    pub(super) index: u32,
    /// When the shard came to this instance.
    pub(super) since: Instant,
    pub(super) state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    Working,
    /// The work has failed once or twice, or has not yet shown that it works again on this instance.
    Doubtful,
    /// The work keeps failing, and backs off now.
    Failing,
    /// The work kept failing, and runs now. It is not interrupted, because the cause may have gone.
    Retrying,
    /// The shard is given up, and its work has not ended yet.
    Leaving,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct FreeShard {
    pub(super) index: u32,
    /// For how many whole rounds the shard has been free.
    pub(super) rounds: u32,
}

impl FreeShard {
    pub(super) fn is_orphan(self) -> bool {
        self.rounds >= 2
    }
}

/// Whether other instances take the shards that this one gives up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ShardDemand {
    Untested,
    Shown,
    /// An offered shard has not been taken yet, or has stayed free for two rounds.
    Missing,
}

#[derive(Default, PartialEq, Eq, Debug)]
pub(super) struct Moves {
    pub(super) take: Vec<u32>,
    pub(super) rescue: Vec<u32>,
    pub(super) give: Vec<u32>,
}

pub(super) fn decide(view: &View) -> Moves {
    let mut room = view.room();
    let mut lack = view.lack();

    // Each instance begins at another shard, so that instances seldom try the same one.
    let first_choice = view.rank().unwrap_or(0) * view.count / view.peers.len().max(1);
    let mut free = view.free.clone();
    free.sort_by_key(|shard| ((shard.index as usize) < first_choice, shard.index));

    // Defer only for the first shard. Once the older instances have left a shard to this instance, deferring would only
    // keep each further shard idle for a round.
    let defers = view.defers && view.owned.is_empty();

    let mut plan = Moves::default();
    for shard in free {
        if room == 0 {
            break;
        }
        let is_due = shard.rounds > 0 || !defers;
        if lack > 0 && is_due {
            plan.take.push(shard.index);
            lack -= 1;
            room -= 1;
        } else if shard.is_orphan() {
            plan.rescue.push(shard.index);
            room -= 1;
        }
    }

    if plan.rescue.is_empty() {
        let at_a_time = match view.demand {
            ShardDemand::Missing => 0,
            ShardDemand::Untested => 1,
            ShardDemand::Shown => SMALLEST_BATCH.max(view.count / BATCHES),
        };
        plan.give = view.surplus();
        plan.give.truncate(at_a_time);
    }
    plan
}

/// Returns the share of each instance. Distributes `count` shards round-robin, and skips instances that have reached
/// their limit. The oldest instances get the remainder, so a new instance moves no shard between the others.
pub(super) fn deal(count: usize, limits: &[Option<usize>]) -> Vec<usize> {
    let below_limit = |level| (0..limits.len()).filter(move |rank| limits[*rank].is_none_or(|limit| level < limit));
    let mut shares = vec![0; limits.len()];
    for rank in (0..count).flat_map(below_limit).take(count) {
        shares[rank] += 1;
    }
    shares
}

impl View {
    pub(super) fn rank(&self) -> Option<usize> {
        self.peers.iter().position(|peer| peer.standing == Standing::Own)
    }

    pub(super) fn proven(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| peer.standing == Standing::Proven)
    }

    /// Returns how many more shards `max_shards` allows.
    pub(super) fn room(&self) -> usize {
        self.max_shards.unwrap_or(self.count).saturating_sub(self.owned.len())
    }

    /// Returns how many shards this instance is below its share.
    pub(super) fn lack(&self) -> usize {
        self.shares_of(Standing::Own).saturating_sub(self.kept().count())
    }

    /// Returns the shards that belong to other instances, in the order in which they are to move.
    pub(super) fn surplus(&self) -> Vec<u32> {
        let kept = self.kept().count();
        let in_state = |state| self.kept().filter(|shard| shard.state == state).count();
        // The shares of new instances stay here until those instances are proven.
        let to_keep = self.count - self.shares_of(Standing::Proven);
        let for_balance = kept.saturating_sub(to_keep + in_state(State::Retrying));

        // A failing shard moves even if the shares are equal, unless all other instances are at their limits.
        let capacity: usize = self.proven().map(|peer| peer.limit.unwrap_or(self.count).min(self.count)).sum();
        let for_failure = in_state(State::Failing).min(capacity.saturating_sub(self.count - kept));

        // The shard that has been here longest moves first. So a restart loop does not hit the same shard again and
        // again.
        let mut shards: Vec<_> = self.kept().filter(|shard| shard.state != State::Retrying).collect();
        shards.sort_by_key(|shard| (shard.state != State::Failing, shard.since, Reverse(shard.index)));
        shards.iter().take(for_balance.max(for_failure)).map(|shard| shard.index).collect()
    }

    fn kept(&self) -> impl Iterator<Item = &OwnedShard> {
        self.owned.iter().filter(|shard| shard.state != State::Leaving)
    }

    fn shares_of(&self, standing: Standing) -> usize {
        let limits: Vec<_> = self.peers.iter().map(|peer| peer.limit).collect();
        let shares = self.peers.iter().zip(deal(self.count, &limits));
        shares.filter(|(peer, _)| peer.standing == standing).map(|(_, share)| share).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::{Standing::*, *};

    /// This instance owns the first `owned` of 12 shards.
    fn view(standings: &[Standing], owned: u32) -> View {
        let peer = |standing: &Standing| Peer { id: (FencingToken::new(1), None), standing: *standing, limit: None };
        let since = Instant::now();
        View {
            count: 12,
            max_shards: None,
            peers: standings.iter().map(peer).collect(),
            owned: (0..owned).map(|index| OwnedShard { index, since, state: State::Working }).collect(),
            free: Vec::new(),
            demand: ShardDemand::Shown,
            defers: false,
        }
    }

    #[test]
    fn shares_are_equal_within_the_limits() {
        assert_eq!(deal(16, &[None; 3]), [6, 5, 5]);
        assert_eq!(deal(16, &[Some(2), None, Some(0), Some(9)]), [2, 7, 0, 7]);
        assert_eq!(deal(16, &[Some(2), Some(3)]), [2, 3]);
        assert_eq!(deal(16, &[]), [0; 0]);
    }

    #[test]
    fn shards_are_given_only_to_proven_instances_that_take_them() {
        assert_eq!(decide(&view(&[Own, New], 12)), Moves::default());
        assert_eq!(view(&[Own, Proven, New], 12).surplus().len(), 4);
        let gifts = |demand| decide(&View { demand, ..view(&[Own, Proven], 12) }).give;
        assert_eq!(
            [ShardDemand::Missing, ShardDemand::Untested, ShardDemand::Shown].map(gifts),
            [vec![], vec![11], vec![11, 10]]
        );
    }

    #[test]
    fn only_max_shards_keeps_an_instance_from_an_orphan() {
        let free = vec![FreeShard { index: 7, rounds: 1 }, FreeShard { index: 8, rounds: 2 }];
        for standings in [&[Own, Proven][..], &[]] {
            let view = View { free: free.clone(), ..view(standings, 6) };
            assert_eq!(decide(&view), Moves { rescue: vec![8], ..Moves::default() });
            assert_eq!(decide(&View { max_shards: Some(6), ..view }), Moves::default());
        }
    }
}
