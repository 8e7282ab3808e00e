//! [`Client`]: the calls of one client in one contest. Each call goes on the scoreboard.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{contest::Contest, scoreboard::Scoreboard, seat::Seat};
use crate::{
    backend::value_store::When,
    error::lock_error::LockError,
    locker::{guard::Guard, locker::Locker},
    policy::options::DEFAULT_TTL,
    runtime::mutex::lock,
};

/// How long the store keeps the value that `Contest::Value` writes.
pub(super) const VALUE_TTL: Duration = Duration::from_secs(60);
const PERMITS: u32 = 2;

pub(super) struct Client {
    pub(super) seat: Seat,
    locker: Locker,
    scoreboard: Arc<Mutex<Scoreboard>>,
}

impl Client {
    pub(super) fn new(seat: Seat, locker: Locker, scoreboard: Arc<Mutex<Scoreboard>>) -> Self {
        Client { seat, locker, scoreboard }
    }

    pub(super) fn scoreboard(&self) -> MutexGuard<'_, Scoreboard> {
        lock(&self.scoreboard)
    }

    /// Makes the client ready for its next attempt.
    pub(super) async fn prepare(&self) {
        self.scoreboard().attempt_begins(self.seat);
        let key = self.seat.key();
        let prepared = match self.seat.contest {
            // A backend may cache the last record. After this read, all clients write on the same version at once.
            Contest::Lock => self.locker.inspect(key).await.map(drop),
            Contest::Value => self.locker.value(key).get().await.map(drop),
            // The store may have lost the members, or another race may have removed them.
            Contest::Pool => self.locker.pool(key).extend(["a", "b"]).await,
            _ => Ok(()),
        };
        self.note(prepared);
    }

    /// Makes one attempt and records its result. Returns no guards if the lock is held or the call fails. `turn`
    /// selects the order of the keys, and whether to read or write.
    pub(super) async fn acquire(&self, turn: usize) -> Vec<Guard> {
        let start = Instant::now();
        let acquired = match self.attempt(turn + self.seat.client).await {
            Err(error) if error.is_contended() => Ok(Vec::new()),
            acquired => acquired,
        };
        let outcome = acquired.as_ref().map(|guards| !guards.is_empty()).map_err(Clone::clone);
        let guards = acquired.unwrap_or_default();

        let mut scoreboard = self.scoreboard();
        scoreboard.attempt_ends(self.seat, outcome, start.elapsed());
        for guard in &guards {
            scoreboard.hold_begins(self.seat, guard);
        }
        guards
    }

    async fn attempt(&self, turn: usize) -> Result<Vec<Guard>, LockError> {
        let locker = &self.locker;
        let ttl = self.ttl();
        let key = self.seat.key();
        let wait = self.seat.contest.wait();
        let mut pair = [format!("{key}-a"), format!("{key}-b")];
        pair.rotate_left(turn % 2);
        let guard = match self.seat.contest {
            Contest::Lock | Contest::Value | Contest::Held | Contest::Fresh => {
                return Ok(Vec::from_iter(locker.key(key).ttl(ttl).acquire_if_free().await?));
            }
            Contest::All => return Ok(Vec::from_iter(locker.all(pair).ttl(ttl).wait(wait).acquire().await?)),
            Contest::Queue => locker.key(key).ttl(ttl).wait(wait).acquire().await?,
            Contest::ReadWrite if turn.is_multiple_of(3) => locker.rw(key).ttl(ttl).wait(wait).write().await?,
            Contest::ReadWrite => locker.rw(key).ttl(ttl).wait(wait).read().await?,
            Contest::Semaphore => locker.semaphore(key, PERMITS).ttl(ttl).wait(wait).acquire().await?,
            Contest::Any => locker.any(pair).ttl(ttl).wait(wait).acquire().await?,
            Contest::Pool => locker.pool(key).ttl(ttl).wait(wait).acquire().await?.into_guard(),
        };
        Ok(vec![guard])
    }

    /// Returns the ttl for leases. It is always finite, because all races use the same keys, and a killed race must not
    /// block them.
    fn ttl(&self) -> Duration {
        self.locker.options().ttl.duration().unwrap_or(DEFAULT_TTL)
    }

    /// Returns when the store has confirmed that it still has this lease, or when the lease is lost.
    pub(super) async fn confirm(&self, guard: &Guard) {
        while let Err(error) = guard.extend(self.ttl()).await {
            if !guard.is_held() {
                return;
            }
            self.note(Err(error));
            sleep(self.seat.contest.interval()).await;
        }
    }

    pub(super) async fn release(&self, guards: Vec<Guard>) {
        for guard in &guards {
            self.scoreboard().hold_ends(self.seat, guard);
        }
        for released in join_all(guards.into_iter().map(Guard::release)).await {
            self.note(released.map(drop));
        }
    }

    /// Raises the value to `number`. Returns whether this client has done so.
    pub(super) async fn write(&self, number: i64) -> bool {
        let start = Instant::now();
        let value = self.locker.value(self.seat.key());
        let written = value.set_if(When::Less(number), number.to_string(), VALUE_TTL).await;
        let has_won = matches!(written, Ok(true));
        self.scoreboard().attempt_ends(self.seat, written, start.elapsed());
        has_won
    }

    /// Removes the pool's members, which never expire. The value of `Contest::Value` is left to expire, because
    /// deleting it could give a concurrent race a second winner.
    pub(super) async fn tidy_up(&self) {
        if self.seat.contest == Contest::Pool {
            self.note(self.locker.pool(self.seat.key()).clear().await);
        }
    }

    fn note(&self, result: Result<(), LockError>) {
        if let Err(error) = result {
            self.scoreboard().call_failed(self.seat, error);
        }
    }
}
