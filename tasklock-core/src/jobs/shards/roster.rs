//! [`Roster`]: the instances of a key are the readers of the lock `key:workers`.

use std::time::Duration;

use crate::{
    error::{InvalidOption, LockError},
    locker::guard::Guard,
    locks::keyed::KeyLock,
    options::{Options, Renew},
    token::FencingToken,
};

/// Every store allows more readers, so dead instances leave room for their successors.
const MOST_INSTANCES: usize = 64;

pub(super) struct Roster {
    lock: KeyLock,
    entry: Option<Guard>,
    was_listed: bool,
}

/// The instances, as one of them has seen them.
#[derive(PartialEq, Debug)]
pub(super) struct Seen {
    /// The oldest instance comes first.
    tokens: Vec<FencingToken>,
    /// The position of this instance.
    pub(super) rank: usize,
}

impl Roster {
    pub(super) fn new(lock: KeyLock, ttl: Duration) -> Self {
        let set = |options: &mut Options| (options.renew, options.max_hold) = (Renew::Auto, None);
        Roster { lock: lock.for_reader().ttl(ttl).set(set), entry: None, was_listed: false }
    }

    /// Joins the list if necessary, and reads it. Returns `None` if this instance is missing in it.
    pub(super) async fn read(&mut self) -> Result<Option<Seen>, LockError> {
        if !self.entry.as_ref().is_some_and(|entry| entry.is_held()) {
            self.leave().await;
            self.entry = Some(self.lock.acquire().await?);
        }
        let state = self.lock.locker()?.inspect(self.lock.wanted()?.0).await?;
        let own = self.entry.as_ref().map(|entry| entry.fencing_token());
        let mut tokens: Vec<_> = state.holders().filter_map(|holder| holder.token).collect();
        tokens.sort_unstable();
        let Some(rank) = tokens.iter().position(|token| Some(*token) == own) else {
            // An operator has broken the lock, and the next renewal would find that out.
            self.leave().await;
            return Ok(None);
        };
        let before = state.holders().filter(|holder| holder.token < own && !holder.overdue).count();
        if !self.was_listed && before >= MOST_INSTANCES {
            let limit = format!(
                "at most {MOST_INSTANCES} instances share the shards of one key: run fewer, or use several keys"
            );
            return Err(InvalidOption::new("instances", before + 1, limit).into());
        }
        self.was_listed = true;
        Ok(Some(Seen { tokens, rank }))
    }

    /// If the release fails, it continues in the background.
    pub(super) async fn leave(&mut self) {
        if let Some(entry) = self.entry.take() {
            _ = entry.release().await;
        }
    }
}

impl Seen {
    /// The oldest instances take the remainder, so a new instance moves no shard between the others.
    pub(super) fn share(&self, shards: usize) -> usize {
        shards / self.tokens.len() + usize::from(self.rank < shards % self.tokens.len())
    }

    /// Returns the shard that this instance tries first, so that instances seldom try the same one.
    pub(super) fn first_choice(&self, shards: usize) -> usize {
        self.rank * shards / self.tokens.len()
    }
}
