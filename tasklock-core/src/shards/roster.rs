//! [`Roster`]: joins the list of instances, unless they use a different shard count.
//!
//! A newcomer first publishes its count in a *statement*, and then reads all statements again. So of two newcomers with
//! different counts, at least one sees the other. Only then does the newcomer join the list, so that no instance gives up
//! shards for one that cannot take them because its count differs.
//!
//! A statement outlasts the work of its instance: it is released last, and it has a longer ttl than the shards.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    entry::{ENTRIES, Entry, MAX_INSTANCES, MAX_NOTICES, Notice, STATEMENTS, Stated, Statement},
    settings::{Settings, round_of},
};
use crate::{
    backend::Expiry,
    error::lock_error::{InvalidOption, LockError},
    kinds::keyed::KeyLock,
    locker::guard::Guard,
    model::{
        holder::{LockState, Owner},
        token::FencingToken,
    },
    policy::{
        options::{Options, Renew, TTL},
        time_limits::QUERY_TIMEOUT,
    },
};

pub(super) struct Roster<'a> {
    settings: &'a Settings,
    ttl: Duration,
    entry: Reader,
    statement: Reader,
    /// The published content of `statement`, or `None` if the next round must publish it.
    stated: Option<Statement>,
    notice: Reader,
    /// How many notices preceded this instance's at the last read (all of them, if it has none). A [`Notice`] tells
    /// operators that an instance is waiting because its shard count differs. Only the oldest `MAX_NOTICES` stay
    /// published.
    older_notices: usize,
    /// The instances with a different count that this instance is waiting for. Cleared once their shards are free.
    predecessors: Option<Predecessors>,
    room: Room,
}

/// What an instance may do in this round.
pub(super) enum Membership {
    Listed {
        /// All entries, including those of dead instances, oldest first.
        entries: Vec<Entry>,
        own: FencingToken,
    },
    /// This instance cannot join: another program holds `key:workers` or `key:fleet`, or the store allows no more
    /// readers.
    ShutOut(LockError),
    /// An older instance uses another count.
    OtherCount(Stated),
    /// The instances with this other count have gone, but some of their shards are still locked.
    OtherShards(u32),
    /// A newcomer with another count is about to withdraw, or instances with another count may return.
    Undecided,
}

/// Earlier instances that use a different shard count.
#[derive(Clone, Copy)]
struct Predecessors {
    count: u32,
    /// How long to wait for these instances to publish their count again. They may only have lost their statements in
    /// an outage.
    may_return_until: Option<Instant>,
}

/// Whether this instance is among the first 64.
#[derive(Clone, Copy)]
enum Room {
    Unknown,
    LacksSince(Instant),
    Found,
}

/// A lease of this instance as a reader.
struct Reader {
    lock: KeyLock,
    guard: Option<Guard>,
}

impl<'a> Roster<'a> {
    pub(super) fn new(settings: &'a Settings) -> Result<Self, LockError> {
        let ttl = settings.ttl()?;
        let longest = settings.lock.locker()?.capabilities().max_ttl.map_or(TTL.1, |longest| longest.min(TTL.1));
        let owner = Notice::owner(&settings.lock.wanted()?.1.owner, settings.count, ttl);
        Ok(Roster {
            settings,
            ttl,
            entry: Reader::new(settings.part(ENTRIES)?, ttl),
            statement: Reader::new(settings.part(STATEMENTS)?, (ttl * 3 / 2).min(longest)),
            stated: None,
            notice: Reader::new(settings.part(STATEMENTS)?.set(|options| options.owner = owner.clone()), ttl),
            older_notices: 0,
            predecessors: None,
            room: Room::Unknown,
        })
    }

    /// Joins the list if necessary, publishes `limit`, and reads the list.
    pub(super) async fn read(&mut self, limit: Option<usize>) -> Result<Membership, LockError> {
        match self.join_and_read(limit).await {
            Err(error @ LockError::Held { .. }) => Ok(Membership::ShutOut(error)),
            Err(error) => {
                // Give the predecessors more time to return, because their calls may still hang when the store answers
                // again.
                if let Some(predecessors) = &mut self.predecessors {
                    predecessors.may_return_until = Some(Instant::now() + QUERY_TIMEOUT * 2 + round_of(self.ttl) * 2);
                }
                Err(error)
            }
            membership => membership,
        }
    }

    /// Republishes the statement in the next round, which gives it a new fencing token. Instances that have stopped
    /// offering shards to this one then see a new `PeerId`, and resume their offers.
    pub(super) fn request_offers(&mut self) {
        self.stated = None;
    }

    /// Whether this instance has ever been among those that share the shards.
    pub(super) fn was_admitted(&self) -> bool {
        matches!(self.room, Room::Found)
    }

    pub(super) async fn leave_list(&mut self) {
        self.entry.release().await;
    }

    /// Releases the statement and the notice. Call this last, after the work has ended.
    pub(super) async fn withdraw(&mut self) {
        tokio::join!(self.statement.release(), self.notice.release());
    }

    /// Keeps a notice at the store while this instance waits for its predecessors to stop. After an error, the next
    /// round tries again.
    pub(super) async fn update_notice(&mut self) {
        if self.predecessors.is_none() || self.older_notices >= MAX_NOTICES {
            self.notice.release().await;
        } else if self.notice.token().is_none() {
            _ = self.notice.replace(self.notice.lock.clone()).await;
        }
    }

    async fn read_statements(&mut self) -> Result<Vec<Stated>, LockError> {
        let state = self.statement.read().await?;
        self.notice.release_unless_in(&state).await;
        let notices = Notice::all(&state, self.expiry()?);
        self.older_notices = notices.iter().take_while(|notice| notice.holder.token != self.notice.token()).count();
        Ok(Stated::all(&state))
    }

    fn expiry(&self) -> Result<Expiry, LockError> {
        Ok(self.settings.lock.locker()?.capabilities().expiry)
    }

    async fn join_and_read(&mut self, limit: Option<usize>) -> Result<Membership, LockError> {
        let wanted = Statement { count: self.settings.count, ttl: self.ttl, entry: None, limit };
        let mut statements = self.read_statements().await?;
        if let Some(obstacle) = self.find_obstacle(&statements).await? {
            return Ok(obstacle);
        }
        if self.statement.token().is_none() {
            self.publish_statement(wanted).await?;
            statements = self.read_statements().await?;
            if let Some(obstacle) = self.find_obstacle(&statements).await? {
                return Ok(obstacle);
            }
        }

        let mut list = self.entry.read().await?;
        if self.entry.token().is_none() {
            self.entry.replace(self.entry.lock.clone()).await?;
            list = self.entry.read().await?;
        }
        // An operator may have broken the lock just now.
        let Some(own) = self.entry.token() else { return Ok(Membership::Undecided) };

        let wanted = Statement { entry: Some(own.get()), ..wanted };
        if self.stated != Some(wanted) {
            // Ignore an error: the earlier statement still publishes the count, and the next round tries again.
            _ = self.publish_statement(wanted).await;
        }

        let entries = Entry::all(&list, &statements, self.ttl, self.expiry()?);
        self.check_room(&entries, own)?;
        Ok(Membership::Listed { entries, own })
    }

    /// Returns why this instance must not work with its count now.
    async fn find_obstacle(&mut self, statements: &[Stated]) -> Result<Option<Membership>, LockError> {
        let count = self.settings.count;
        if let Some(first) = statements.first() {
            if first.statement.count != count {
                self.predecessors = Some(Predecessors { count: first.statement.count, may_return_until: None });
                self.leave_list().await;
                self.statement.release().await;
                return Ok(Some(Membership::OtherCount(first.clone())));
            }
            if first.statement.entry.is_some() {
                // The oldest instance has joined with the same count, so it has passed the checks below, and may
                // already hold shards.
                self.predecessors = None;
                return Ok(None);
            }
        }
        // A newcomer with a different count may not have seen this instance's statement, and may be about to join.
        if statements.iter().any(|other| other.statement.count != count) {
            return Ok(Some(Membership::Undecided));
        }
        if let Some(predecessors) = &mut self.predecessors {
            let until = *predecessors.may_return_until.get_or_insert(Instant::now() + round_of(self.ttl) * 2);
            if Instant::now() < until {
                return Ok(Some(Membership::Undecided));
            }
            let count = predecessors.count;
            if !self.settings.inspect(0..count).await?.iter().all(LockState::is_free) {
                return Ok(Some(Membership::OtherShards(count)));
            }
            self.predecessors = None;
        }
        Ok(None)
    }

    async fn publish_statement(&mut self, statement: Statement) -> Result<(), LockError> {
        let owner = Owner::named(statement.to_string());
        let lock = self.statement.lock.clone().set(|options| options.owner = owner.clone());
        self.statement.replace(lock).await?;
        self.stated = Some(statement);
        Ok(())
    }

    /// Fails if 64 older instances stay alive for a whole ttl. The delay is needed because an instance that has just
    /// died seems alive.
    fn check_room(&mut self, entries: &[Entry], own: FencingToken) -> Result<(), LockError> {
        let older = entries.iter().filter(|entry| entry.token < own && entry.is_living()).count();
        match self.room {
            _ if older < MAX_INSTANCES => self.room = Room::Found,
            Room::Unknown => self.room = Room::LacksSince(Instant::now()),
            Room::LacksSince(since) if since.elapsed() >= self.ttl => {
                let limit = format!(
                    "at most {MAX_INSTANCES} instances can share the shards of one key: run fewer, or use several keys"
                );
                return Err(InvalidOption::new("instances", older + 1, limit).into());
            }
            Room::LacksSince(_) | Room::Found => {}
        }
        Ok(())
    }
}

impl Reader {
    fn new(lock: KeyLock, ttl: Duration) -> Self {
        let renew_forever = |options: &mut Options| {
            options.renew = Renew::Auto;
            options.max_hold = None;
        };
        Reader { lock: lock.for_reader().ttl(ttl).set(renew_forever), guard: None }
    }

    fn token(&self) -> Option<FencingToken> {
        self.guard.as_ref().map(|guard| guard.fencing_token())
    }

    async fn read(&mut self) -> Result<LockState, LockError> {
        let state = self.lock.locker()?.inspect(self.lock.wanted()?.0).await?;
        self.release_unless_in(&state).await;
        Ok(state)
    }

    /// Gives up a lease that is lost, or that is missing at the store because an operator has broken the lock.
    async fn release_unless_in(&mut self, state: &LockState) {
        let is_held = self.guard.as_ref().is_some_and(|guard| guard.is_held());
        if !is_held || !state.holders().any(|holder| holder.token == self.token()) {
            self.release().await;
        }
    }

    /// Acquires the new lease before it releases the old one, so that other instances always see one.
    async fn replace(&mut self, lock: KeyLock) -> Result<(), LockError> {
        let new = lock.acquire().await?;
        if let Some(old) = self.guard.replace(new) {
            _ = old.release().await;
        }
        Ok(())
    }

    /// Releases the lease, if any. A failed release is retried in the background.
    async fn release(&mut self) {
        if let Some(guard) = self.guard.take() {
            _ = guard.release().await;
        }
    }
}
