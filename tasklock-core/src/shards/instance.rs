//! [`Instance`]: the rounds of one process. Each round reads the store, lets [`decide`] make a plan, and carries it
//! out.

use std::{
    future::Future,
    mem::{self, Discriminant},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    select,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    failures::Trouble,
    owned::{Owned, WorkResult},
    plan::{Peer, ShardDemand, Standing, State, View, decide},
    roster::{Membership, Roster},
    settings::{Settings, round_of},
    shard::Shard,
    trust::Trust,
    vacancies::Vacancies,
};
use crate::{
    error::lock_error::LockError, jobs::retry_rule::RetryRule, kinds::keyed::KeyLock, report::observer::Observed,
};

/// While shards move, rounds are this many times as frequent.
const REBALANCE_SPEEDUP: u32 = 4;
/// An instance that stays below its share for this many rounds prompts the others to offer shards again.
const MAX_SHORTAGE_ROUNDS: u32 = 12;

pub(super) struct Instance<'a, F> {
    settings: &'a Settings,
    stop: &'a CancellationToken,
    /// The lock of each shard.
    locks: Vec<KeyLock>,
    round: Duration,
    roster: Roster<'a>,
    trust: Trust<'a>,
    owned: Owned<'a, F>,
    vacancies: Vacancies,
    trouble: Trouble,
    /// The number of instances in the last plan. `None` before the first one.
    fleet_size: Option<usize>,
    /// The `Membership` variant of the last round, so that the reason for taking no shards is logged only once.
    membership: Option<Discriminant<Membership>>,
    /// `None` while this instance has its share.
    shortage: Option<Shortage>,
}

#[derive(Clone, Copy)]
struct Shortage {
    since: Instant,
    last_gain: Option<Instant>,
}

impl<'a, F, Fut> Instance<'a, F>
where
    F: FnMut(Shard) -> Fut,
    Fut: Future<Output = WorkResult> + Send + 'static,
{
    pub(super) fn new(settings: &'a Settings, stop: &'a CancellationToken, work: F) -> Result<Self, LockError> {
        settings.lock.wanted()?.1.check()?;
        let ttl = settings.ttl()?;
        let round = round_of(ttl);
        Ok(Instance {
            settings,
            stop,
            locks: (0..settings.count).map(|index| settings.part(index)).collect::<Result<_, _>>()?,
            round,
            roster: Roster::new(settings)?,
            trust: Trust::new(settings, ttl),
            owned: Owned::new(settings, stop, work),
            vacancies: Vacancies::new(round),
            trouble: Trouble::new(round),
            fleet_size: None,
            membership: None,
            shortage: None,
        })
    }

    pub(super) async fn run(mut self) -> Result<(), LockError> {
        self.settings.observe(|key| Observed::ShardingStarted { key });
        let stop = self.stop;
        let ended = select! {
            biased;
            () = stop.cancelled() => Ok(()),
            error = self.rounds() => Err(error),
        };
        stop.cancel();
        // Leave the list while the work stops, so that the other instances take each shard as soon as it is released.
        tokio::join!(self.roster.leave_list(), self.owned.all_ended());
        self.roster.withdraw().await;
        match ended {
            Err(LockError::ShutDown) => Ok(()),
            ended => ended,
        }
    }

    async fn rounds(&mut self) -> LockError {
        let settings = self.settings;
        let warn = |text| settings.warn(text);
        let mut retries = RetryRule::at_start_of_service(&settings.lock, &warn).for_outage(Duration::MAX);
        let mut next_round = Instant::now();
        loop {
            let wake = self.owned.next_restart().map_or(next_round, |restart| restart.min(next_round));
            select! {
                biased;
                () = self.owned.ended() => continue,
                () = sleep_until(wake) => {}
            }
            // Restart the shards that are due. After an error, they count as ordinary free shards.
            _ = self.acquire(&self.owned.due(Instant::now())).await;
            if wake < next_round {
                continue;
            }
            match self.round().await {
                Ok(()) => retries.worked(),
                Err(error) if retries.allows(&error) => self.vacancies.forget_times(),
                Err(error) => return error,
            }
            next_round = Instant::now() + self.interval();
        }
    }

    async fn round(&mut self) -> Result<(), LockError> {
        let peers = self.read_peers().await?;
        self.roster.update_notice().await;
        let Some(peers) = peers else { return Ok(()) };
        let mut view = self.view(peers).await?;
        self.fleet_size = Some(view.peers.len());
        let lack = view.lack();

        // Another instance may win a shard. The next plan then chooses among the rest.
        loop {
            let plan = decide(&view);
            for index in plan.give {
                self.give_up(index, &view);
            }
            if plan.take.is_empty() && plan.rescue.is_empty() {
                break;
            }
            self.acquire(&plan.take).await?;
            self.rescue(&plan.rescue, &view).await?;
            view.free.retain(|shard| !plan.take.contains(&shard.index) && !plan.rescue.contains(&shard.index));
            view.owned = self.owned.shards(Instant::now());
            view.demand = ShardDemand::Missing;
        }
        self.note_shortage(lack, view.lack());
        Ok(())
    }

    /// Returns the instances that get a share, or `None` if this instance must take no shard.
    async fn read_peers(&mut self) -> Result<Option<Vec<Peer>>, LockError> {
        let limit = self.limit();
        let membership = self.roster.read(limit).await?;
        let kind = mem::discriminant(&membership);
        if self.membership.replace(kind) != Some(kind) {
            self.explain(&membership);
        }
        match membership {
            Membership::Listed { entries, own } if self.roster.was_admitted() => {
                let mut peers = self.trust.peers(&entries, own, Instant::now());
                // Use the current limit: the statements were read before this instance published it.
                for own in peers.iter_mut().filter(|peer| peer.standing == Standing::Own) {
                    own.limit = limit;
                }
                Ok(Some(peers))
            }
            // An instance that cannot rejoin the list keeps its shards, and still takes shards that stay free.
            Membership::ShutOut(_) if self.roster.was_admitted() => Ok(Some(Vec::new())),
            Membership::OtherCount(_) => {
                // Running instances can disagree on the count after an outage, or after an operator has broken
                // `key:fleet`.
                (0..self.settings.count).for_each(|index| self.owned.give_up(index));
                Ok(None)
            }
            Membership::Listed { .. } | Membership::ShutOut(_) | Membership::OtherShards(_) | Membership::Undecided => {
                Ok(None)
            }
        }
    }

    /// Returns the most shards that this instance wants.
    fn limit(&mut self) -> Option<usize> {
        let now = Instant::now();
        let equal_share = self.locks.len() / self.fleet_size.unwrap_or(1).max(1);
        let by_trouble = self.trouble.limit(&self.owned.shards(now), equal_share, now);
        by_trouble.into_iter().chain(self.settings.max_shards).min()
    }

    fn explain(&self, membership: &Membership) {
        let count = self.settings.count;
        let text = match membership {
            Membership::Listed { .. } | Membership::Undecided => return,
            Membership::ShutOut(error) => {
                format!("this instance gets no shards until it can join the list of instances: {error}")
            }
            Membership::OtherCount(other) => format!(
                "this instance is not taking any shards, because its count is {count}, but process {} on {} uses a count of {}; it \
                 will start once all instances with that count have stopped",
                other.holder.owner.pid(),
                other.holder.owner.host(),
                other.statement.count,
            ),
            Membership::OtherShards(other) => {
                format!(
                    "this instance will not take any shards until the locks of all {other} shards of the earlier count are free"
                )
            }
        };
        self.settings.warn(text);
    }

    async fn view(&mut self, peers: Vec<Peer>) -> Result<View, LockError> {
        let defers = self.trust.may_be_successor(&peers, self.fleet_size.is_none());
        let mut view = View {
            count: self.locks.len(),
            max_shards: self.settings.max_shards,
            peers,
            owned: self.owned.shards(Instant::now()),
            free: Vec::new(),
            demand: ShardDemand::Missing,
            defers,
        };
        let inspected = self.vacancies.choose_inspections(&view, Instant::now());
        let states = inspected.iter().zip(self.settings.inspect(&inspected).await?);
        let free: Vec<_> = states.filter(|(_, state)| state.is_free()).map(|(index, _)| *index).collect();

        let now = Instant::now();
        view.free = self.vacancies.record(&inspected, &free, &view, now);
        view.free.retain(|shard| !self.trouble.avoids(shard.index, now));
        view.demand = self.vacancies.demand(&view);
        Ok(view)
    }

    fn give_up(&mut self, index: u32, view: &View) {
        if view.owned.iter().any(|shard| shard.index == index && shard.state == State::Failing) {
            self.settings.warn(format!("shard {index} keeps failing, so this instance leaves it to the others"));
            self.trouble.avoid(index, Instant::now());
        }
        self.owned.give_up(index);
        self.vacancies.note_offer(index);
    }

    async fn rescue(&mut self, shards: &[u32], view: &View) -> Result<(), LockError> {
        let rescued = self.acquire(shards).await?;
        if !rescued.is_empty() {
            self.settings
                .warn(format!("this instance is taking over shards {rescued:?}, which were free for two rounds"));
            self.vacancies.note_refusal(view);
        }
        Ok(())
    }

    /// Tries to lock `shards`, and starts the work of each granted shard. Returns the granted shards.
    async fn acquire(&mut self, shards: &[u32]) -> Result<Vec<u32>, LockError> {
        let locks = &self.locks;
        let attempt = |index: u32| async move { (index, locks[index as usize].acquire_if_free().await) };
        let mut attempts: FuturesUnordered<_> = shards.iter().copied().map(attempt).collect();
        let since = Instant::now();
        let mut granted = Vec::new();
        let mut failure = None;
        while let Some((index, outcome)) = attempts.next().await {
            match outcome {
                Ok(Some(guard)) => {
                    self.owned.start(index, guard, since, self.trouble.new_streak());
                    self.vacancies.note_taken(index);
                    granted.push(index);
                }
                Ok(None) => self.owned.give_up(index),
                Err(error) => {
                    self.owned.give_up(index);
                    failure = Some(error);
                }
            }
        }
        granted.sort_unstable();
        failure.map_or(Ok(granted), Err)
    }

    /// Tracks how long this instance has been below its share. `before` and `after` count its missing shards before and
    /// after this round.
    fn note_shortage(&mut self, before: usize, after: usize) {
        if after == 0 {
            self.shortage = None;
            return;
        }
        let now = Instant::now();
        let shortage = self.shortage.get_or_insert(Shortage { since: now, last_gain: None });
        if after < before {
            *shortage = Shortage { since: now, last_gain: Some(now) };
        } else if now - shortage.since >= self.round * MAX_SHORTAGE_ROUNDS {
            // The others may have stopped their offers while this instance could not take them.
            shortage.since = now;
            self.roster.request_offers();
        }
    }

    /// Returns the time until the next round.
    fn interval(&self) -> Duration {
        let last_gain = self.shortage.and_then(|shortage| shortage.last_gain);
        let expects_more = last_gain.is_some_and(|gain| gain.elapsed() < self.round);
        if expects_more || self.vacancies.has_offers() { self.round / REBALANCE_SPEEDUP } else { self.round }
    }
}
