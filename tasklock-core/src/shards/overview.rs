//! [`Overview`]: the fleet of one key, as an operator sees it.

use std::{sync::Arc, time::Duration};

use super::{
    entry::{ENTRIES, Entry, MAX_INSTANCES, Notice, STATEMENTS, Stated},
    plan::deal,
    settings::{Settings, round_of},
};
use crate::{
    error::lock_error::LockError,
    kinds::keyed::KeyLock,
    model::holder::{Holder, LockState},
};

/// The shards and instances of one key.
#[derive(Debug)]
pub struct Overview {
    /// The shard count of the oldest instance. `None` if no instance has published a count.
    pub stated_count: Option<u32>,
    /// The owner of each shard. Empty if the count is unknown.
    pub shards: Vec<Option<Arc<Holder>>>,
    /// The listed instances, oldest first.
    pub instances: Vec<Listed>,
    /// The instances that are waiting because their shard count differs, oldest first.
    pub waiting: Vec<Notice>,
    /// The length of a round. A shard that moves is free for up to this time.
    pub round: Duration,
}

/// An instance in the list.
#[derive(Debug)]
pub struct Listed {
    /// Its entry in the list.
    pub holder: Arc<Holder>,
    /// Whether it renews its entry in time.
    pub is_living: bool,
    /// The shards that it owns.
    pub shards: Vec<usize>,
    /// The number of shards that it should own.
    pub share: usize,
    /// The most shards that it wants: by `max_shards`, or because its work fails.
    pub limit: Option<usize>,
}

impl Overview {
    /// Reads the shards and instances for the key of `lock`. `assumed_count` applies if no instance has published a
    /// shard count.
    ///
    /// # Errors
    ///
    /// As [`Locker::inspect`](crate::Locker::inspect).
    pub async fn read(lock: KeyLock, assumed_count: Option<u32>) -> Result<Self, LockError> {
        let settings = Settings::checked(lock, assumed_count.unwrap_or(1));
        let expiry = settings.lock.locker()?.capabilities().expiry;
        let lists = settings.inspect([STATEMENTS, ENTRIES]).await?;
        let statements = Stated::all(&lists[0]);
        let entries = Entry::all(&lists[1], &statements, settings.ttl()?, expiry);

        let stated_count = statements.first().map(|stated| stated.statement.count);
        let count = stated_count.or(assumed_count).unwrap_or(0);
        let owner = |state: LockState| state.holder.filter(|holder| !holder.overdue);
        let shards: Vec<_> = settings.inspect(0..count).await?.into_iter().map(owner).collect();

        // Without a statement, the ttl of an instance is unknown, and so is the time of its last renewal.
        let is_living = |entry: &Entry| if entry.stated.is_some() { entry.is_living() } else { !entry.holder.overdue };
        let limits: Vec<_> =
            entries.iter().filter(|entry| is_living(entry)).map(Entry::limit).take(MAX_INSTANCES).collect();
        let mut shares = deal(shards.len(), &limits).into_iter();
        let listed = |entry: &Entry| {
            let is_living = is_living(entry);
            let share = if is_living { shares.next().unwrap_or(0) } else { 0 };
            Listed { holder: entry.holder.clone(), is_living, shards: Vec::new(), share, limit: entry.limit() }
        };
        let mut instances: Vec<_> = entries.iter().map(listed).collect();
        attribute(&shards, &mut instances);
        let round = round_of(entries.iter().map(|entry| entry.ttl).max().unwrap_or_default());
        Ok(Overview { stated_count, shards, instances, waiting: Notice::all(&lists[0], expiry), round })
    }
}

/// Assigns each held shard to one instance. Instances with the same owner are indistinguishable, so their shares are
/// filled in turn.
fn attribute(shards: &[Option<Arc<Holder>>], instances: &mut [Listed]) {
    for (shard, holder) in shards.iter().enumerate() {
        let Some(holder) = holder else { continue };
        let candidates = instances.iter_mut().filter(|instance| instance.holder.owner == holder.owner);
        let chosen = candidates.min_by_key(|instance| (instance.shards.len() >= instance.share, !instance.is_living));
        if let Some(instance) = chosen {
            instance.shards.push(shard);
        }
    }
}
