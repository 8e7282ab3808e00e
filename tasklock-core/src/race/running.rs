//! [`Race`]: runs the contests.
//!
//! A store with a race condition fails only if requests arrive together. So the contests `Lock` and `Value` run in
//! *rounds*, in which all clients send at the same moment. In the other contests, each client acquires and releases
//! independently, in a loop.

use std::{
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    client::{Client, VALUE_TTL},
    contest::Contest,
    report::{Report, ViolationKind},
    scoreboard::{Errors, Scoreboard},
    seat::Seat,
};
use crate::{
    error::lock_error::{InvalidOption, LockError},
    locker::{guard::Guard, locker::Locker},
    runtime::{
        clock::{Clock, wall_micros},
        mutex::lock,
    },
};

/// How long a client holds each lock, so that a second holder would overlap with it.
const HOLD: Duration = Duration::from_millis(20);
/// How long a client in [`Contest::Fresh`] holds its lock before it checks that the store still has the lease.
const FRESH_HOLD: Duration = Duration::from_millis(500);
/// How long the calls in flight may take at the end. An attempt waits for up to 5 s, and SeaweedFS takes 8 s for
/// contended writes.
const GRACE: Duration = Duration::from_secs(15);

/// A running check of a store: see [the module](crate::race). Dropping it ends the check, and releases its locks.
#[must_use = "dropping the race ends it: call `finish` for its report"]
pub struct Race {
    scoreboard: Arc<Mutex<Scoreboard>>,
    stop: CancellationToken,
    tasks: JoinSet<()>,
}

impl Race {
    /// Starts a short race of [`Contest::Lock`] and [`Contest::Value`]. Let it run for a second or two. If a call
    /// fails, for example because the store throttles, the verdict is at best [`Unchecked`](super::Verdict::Unchecked).
    ///
    /// Connect each client separately to the same store. Clones of one backend may share a connection or a cache, which
    /// hides a race in the server. Four clients are enough. The leases have the ttl of their locker, or 30 s instead of
    /// `Ttl::Never`.
    ///
    /// # Errors
    ///
    /// [`LockError::InvalidOption`] for fewer than three clients, for clones of one locker, and for different prefixes.
    pub fn start(clients: impl IntoIterator<Item = Locker>) -> Result<Self, LockError> {
        Self::of(&Vec::from_iter(clients), Contest::SHORT, Errors::SpoilTheRace)
    }

    /// Starts a race with every [`Contest`] that the store supports. While it runs, you can restart the store, or cause
    /// a failover. Failed calls then count as an outage, and do not make the verdict `Unchecked` if the store recovers
    /// before the end.
    ///
    /// # Errors
    ///
    /// As [`start`](Race::start), which also says how to connect the clients.
    #[doc(hidden)]
    pub fn start_stress(clients: impl IntoIterator<Item = Locker>) -> Result<Self, LockError> {
        Self::of(&Vec::from_iter(clients), Contest::ALL, Errors::AreExpected)
    }

    fn of(lockers: &[Locker], contests: &[Contest], errors: Errors) -> Result<Self, LockError> {
        let first = check(lockers)?;
        let contests: Vec<_> = contests.iter().copied().filter(|contest| contest.is_supported_by(first)).collect();
        let scoreboard = Scoreboard::new(&contests, lockers.len(), first.capabilities().fencing, errors);
        let mut race = Race {
            scoreboard: Arc::new(Mutex::new(scoreboard)),
            stop: CancellationToken::new(),
            tasks: JoinSet::new(),
        };
        for contest in contests {
            let seated = |seat: Seat| Client::new(seat, lockers[seat.client].clone(), race.scoreboard.clone());
            let clients = Seat::all_of(contest, lockers.len(), first).into_iter().map(seated).collect();
            race.tasks.spawn_on(compete(contest, clients, race.stop.clone()), first.driver().runtime());
        }
        Ok(race)
    }

    /// Returns what the race has seen so far, for example to show its progress.
    #[must_use]
    pub fn report(&self) -> Report {
        lock(&self.scoreboard).report()
    }

    /// Ends the race, and returns its report. Calls in flight get up to 15 s.
    ///
    /// # Cancel safety
    ///
    /// If this future is dropped, the race ends at once, and its locks are released in the background.
    pub async fn finish(mut self) -> Report {
        self.stop.cancel();
        let all_ended = async { while self.tasks.join_next().await.is_some() {} };
        // The report shows a call that is still in flight as an outage.
        _ = timeout(GRACE, all_ended).await;
        self.report()
    }
}

impl fmt::Debug for Race {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Race").field("contests", &self.tasks.len()).finish_non_exhaustive()
    }
}

/// Rejects sets of clients for which the verdict would not depend on the store. Returns the first client.
fn check(lockers: &[Locker]) -> Result<&Locker, InvalidOption> {
    let invalid = |limit| InvalidOption::new("clients", lockers.len(), limit);
    // Two clients could never exceed the permits of the semaphore.
    let [first, _, _, ..] = lockers else { return Err(invalid("a race needs at least three clients")) };
    for (index, locker) in lockers.iter().enumerate() {
        if lockers[..index].iter().any(|other| Arc::ptr_eq(other.driver(), locker.driver())) {
            return Err(invalid("clones of one locker never compete at the store: connect each client separately"));
        }
        if locker.prefix().as_str() != first.prefix().as_str() {
            return Err(invalid("clients with different prefixes share no lock: give all of them the same prefix"));
        }
    }
    Ok(first)
}

async fn compete(contest: Contest, clients: Vec<Client>, stop: CancellationToken) {
    if !matches!(contest, Contest::Lock | Contest::Value) {
        join_all(clients.iter().map(|client| take_turns(client, &stop))).await;
        return clients[0].tidy_up().await;
    }
    let mut number = 0;
    while !stop.is_cancelled() {
        join_all(clients.iter().map(Client::prepare)).await;
        if contest == Contest::Lock {
            round_for_the_lock(&clients).await;
        } else {
            // Use the current time, because it is higher than any value that an earlier race has written.
            number = i64::try_from(wall_micros()).unwrap_or(0).max(number + 1);
            round_for_the_value(&clients, number).await;
        }
        sleep(contest.interval()).await;
    }
}

/// Lets all clients try the lock at once. A winner holds it until all attempts have returned, so two winners always
/// overlap.
async fn round_for_the_lock(clients: &[Client]) {
    let guards = join_all(clients.iter().map(|client| client.acquire(0))).await;
    join_all(clients.iter().zip(guards).map(|(client, guards)| client.release(guards))).await;
}

async fn round_for_the_value(clients: &[Client], number: i64) {
    let clock = Clock::current();
    let start = clock.now();
    let outcomes = join_all(clients.iter().map(|client| client.write(number))).await;
    let winners = outcomes.into_iter().filter(|has_won| *has_won).count();
    // If the first value has expired meanwhile, a second write may succeed.
    let may_have_expired = clock.now().since(start) > VALUE_TTL / 2;
    if winners > 1 && !may_have_expired {
        let key = clients[0].seat.key();
        let description = format!("{winners} of {} conditional writes to {key:?} succeeded", clients.len());
        clients[0].scoreboard().violation(Contest::Value, ViolationKind::SecondWriter, description);
    }
}

async fn take_turns(client: &Client, stop: &CancellationToken) {
    let contest = client.seat.contest;
    let mut turn = 0;
    while !stop.is_cancelled() {
        client.prepare().await;
        // Do not cancel the attempt when the race stops, because an unanswered attempt counts as an outage.
        let guards = client.acquire(turn).await;
        match guards.first() {
            Some(guard) if contest == Contest::Held => _ = stop.run_until_cancelled(guard.lost()).await,
            Some(guard) if contest == Contest::Fresh => _ = stop.run_until_cancelled(hold_fresh(client, guard)).await,
            Some(_) => sleep(HOLD).await,
            None => {}
        }
        client.release(guards).await;
        stop.run_until_cancelled(sleep(client.seat.vary(contest.interval()))).await;
        turn += 1;
    }
}

async fn hold_fresh(client: &Client, guard: &Guard) {
    sleep(client.seat.vary(FRESH_HOLD)).await;
    client.confirm(guard).await;
}
