//! [`Instance`]: the rounds in which one process acquires and releases shards.
//!
//! 1. Each round reads the list of instances. Above its share, an instance lets shards move. Below it, the instance tries free shards.
//! 2. An instance may be listed and take no shard, for example because its process is stopped. So the two oldest instances inspect
//!    all shards once in six rounds, and *adopt* a shard that was free twice. They keep it until the list changes.
//! 3. An instance that finds no free shard for a long time joins the list again. That ends the adoptions.

use std::{future::Future, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    select,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    owned::Owned,
    roster::{Roster, Seen},
    settings::Settings,
    shard::Shard,
};
use crate::{
    error::LockError,
    jobs::{events::log, persistence::Persistence},
    locker::locker::Locker,
    locks::keyed::KeyLock,
    options::DEFAULT_TTL,
    report::observer::Observed,
};

/// A round takes a sixth of the ttl, within these limits.
const SHORTEST_ROUND: Duration = Duration::from_millis(250);
const LONGEST_ROUND: Duration = Duration::from_secs(5);
/// The number of instances that adopt shards.
const GUARDIANS: usize = 2;

pub(super) struct Instance<'a, F> {
    settings: &'a Settings,
    locker: &'a Locker,
    /// The lock of each shard.
    locks: Vec<KeyLock>,
    roster: Roster,
    owned: Owned<'a, F>,
    stop: &'a CancellationToken,
    round: Duration,
    /// The time between two searches for shards to adopt.
    patrol: Duration,
    seen: Option<Seen>,
    /// The shards that were free in the last search, and the time of the next one.
    orphans: (Vec<u32>, Instant),
    shortage: Shortage,
}

/// Whether this instance has fewer shards than its share.
#[derive(Clone, Copy)]
enum Shortage {
    None,
    Since(Instant),
    /// The instance has joined again, so no shard is adopted in its place.
    Announced,
}

impl<'a, F, Fut> Instance<'a, F>
where
    F: FnMut(Shard) -> Fut,
    Fut: Future<Output = ()> + Send + 'static,
{
    pub(super) fn new(settings: &'a Settings, stop: &'a CancellationToken, work: F) -> Result<Self, LockError> {
        let options = settings.lock.wanted()?.1;
        options.check()?;
        let ttl = options.ttl.duration().unwrap_or(DEFAULT_TTL);
        let round = (ttl / 6).clamp(SHORTEST_ROUND, LONGEST_ROUND);
        Ok(Instance {
            settings,
            locker: settings.lock.locker()?,
            locks: (0..settings.count).map(|index| settings.part(index)).collect::<Result<_, _>>()?,
            roster: Roster::new(settings.part("workers")?, ttl),
            owned: Owned::new(settings, settings.key()?, stop, work),
            stop,
            round,
            patrol: round * 6,
            seen: None,
            orphans: (Vec::new(), Instant::now()),
            shortage: Shortage::None,
        })
    }

    pub(super) async fn run(mut self) -> Result<(), LockError> {
        self.locker.driver().reporter().audience.observe(&Observed::ShardingStarted { key: self.settings.key()? });
        let stop = self.stop;
        let ended = select! { biased; () = stop.cancelled() => Ok(()), error = self.balance() => Err(error) };
        stop.cancel();
        // The other instances take each shard as soon as its work has ended.
        tokio::join!(self.roster.leave(), self.owned.all_ended());
        ended.or_else(|error| if matches!(error, LockError::ShutDown) { Ok(()) } else { Err(error) })
    }

    async fn balance(&mut self) -> LockError {
        let settings = self.settings;
        let warn = |text| log(&settings.lock, text, true);
        let (mut persistence, mut next_round, mut is_shut_out) =
            (Persistence::new(false, &warn), Instant::now(), false);
        loop {
            let wake = self.owned.next_restart().map_or(next_round, |restart| restart.min(next_round));
            select! {
                biased;
                () = self.owned.ended() => continue,
                () = sleep_until(wake) => {}
            }
            let due = self.owned.take_due();
            // After an error, the next round tries these shards again.
            _ = self.acquire(due).await;
            if wake < next_round {
                continue;
            }
            let outcome = self.round().await;
            next_round = Instant::now() + self.round;
            match outcome {
                Ok(()) => {
                    persistence.worked();
                    is_shut_out = false;
                }
                Err(error @ LockError::Held { .. }) if !is_shut_out => {
                    warn(format!(
                        "this instance takes no further shards while it cannot join the list of instances: {error}"
                    ));
                    is_shut_out = true;
                }
                Err(error) if persistence.outlasts(&error) => self.orphans.0.clear(),
                Err(error) => return error,
            }
        }
    }

    async fn round(&mut self) -> Result<(), LockError> {
        let Some(seen) = self.roster.read().await? else { return Ok(()) };
        let (count, is_guardian) = (self.locks.len(), seen.rank < GUARDIANS);
        let (share, first) = (seen.share(count), seen.first_choice(count));
        if self.seen.as_ref() != Some(&seen) {
            self.owned.end_adoptions();
            (self.seen, self.orphans) = (Some(seen), (Vec::new(), Instant::now() + self.round));
        }
        self.owned.shrink_to(share);
        if self.owned.count() < share {
            let mut free = self.free_shards(first).await?.into_iter();
            while self.owned.count() < share && free.len() > 0 {
                let tries = free.by_ref().take(share - self.owned.count());
                self.acquire(tries.map(|index| (index, false)).collect()).await?;
            }
        }
        self.note_shortage(self.owned.count() < share).await;
        if is_guardian && self.orphans.1 <= Instant::now() {
            let free = self.free_shards(first).await?;
            let twice =
                free.iter().filter(|index| self.orphans.0.contains(index)).map(|index| (*index, true)).collect();
            self.acquire(twice).await?;
            self.orphans =
                (free.into_iter().filter(|index| !self.owned.has(*index)).collect(), Instant::now() + self.patrol);
        }
        Ok(())
    }

    async fn note_shortage(&mut self, is_short: bool) {
        self.shortage = match self.shortage {
            _ if !is_short => Shortage::None,
            Shortage::None => Shortage::Since(Instant::now()),
            Shortage::Since(since) if since.elapsed() >= self.patrol * 2 => {
                self.roster.leave().await;
                Shortage::Announced
            }
            shortage => shortage,
        };
    }

    /// Returns the shards without an owner, beginning at `first`.
    async fn free_shards(&mut self, first: usize) -> Result<Vec<u32>, LockError> {
        let indices = (0..self.settings.count).cycle().skip(first).take(self.locks.len());
        let others: Vec<_> = indices.filter(|index| !self.owned.has(*index)).collect();
        if others.is_empty() {
            return Ok(others);
        }
        let keys = others.iter().map(|index| Ok(self.locks[*index as usize].wanted()?.0.clone()));
        let states = self.locker.inspect_all(keys.collect::<Result<Vec<_>, LockError>>()?).await?;
        Ok(others.into_iter().zip(states).filter(|(_, (_, state))| state.is_free()).map(|(index, _)| index).collect())
    }

    /// Tries these shards, each with whether it is adopted. Starts the work of each shard that is granted.
    async fn acquire(&mut self, shards: Vec<(u32, bool)>) -> Result<(), LockError> {
        let locks = &self.locks;
        let attempt = |(index, is_adopted): (u32, bool)| async move {
            (index, is_adopted, locks[index as usize].try_acquire().await)
        };
        let mut attempts: FuturesUnordered<_> = shards.into_iter().map(attempt).collect();
        let mut outcome = Ok(());
        while let Some((index, is_adopted, guard)) = attempts.next().await {
            match guard {
                Ok(Some(guard)) => self.owned.start(index, guard, is_adopted),
                Ok(None) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }
}
