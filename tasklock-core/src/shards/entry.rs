//! What the store knows about an instance: its [`Entry`] and its [`Statement`].
//!
//! Both are stored as read leases, because every store that supports shards can list the readers of a lock, and expires
//! their leases.
//!
//! | lock | owner name of the reader | ttl |
//! |---|---|---|
//! | `key:workers` | the name of the instance | the ttl of the shards |
//! | `key:fleet` | a statement, such as `count=16 ttl_ms=30000 entry=7 limit=4` | 1.5 times the ttl of the shards |
//! | `key:fleet` | a [`Notice`], such as `count=pending wanted=8 ttl_ms=30000 name=web-1` | the ttl of the shards |
//!
//! A stored entry may lack its statement. A notice is no statement, because its count is not a number.

use std::{fmt, sync::Arc, time::Duration};

use super::settings::MAX_SHARD_COUNT;
use crate::{
    backend::Expiry,
    model::{
        holder::{Holder, LockState, Owner},
        token::FencingToken,
    },
};

pub(super) const ENTRIES: &str = "workers";
pub(super) const STATEMENTS: &str = "fleet";
/// The maximum number of instances per key. Every store allows more readers, so entries of dead instances do not block
/// replacements.
pub(super) const MAX_INSTANCES: usize = 64;
/// The maximum number of instances that publish a notice. DynamoDB allows only 100 readers per lock.
pub(super) const MAX_NOTICES: usize = 32;
const NOTICE: &str = "count=pending ";

/// The settings of an instance that the others must know.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Statement {
    pub(super) count: u32,
    pub(super) ttl: Duration,
    /// The token of the entry. `None` until the instance has joined the list.
    pub(super) entry: Option<u64>,
    /// The most shards that the instance wants.
    pub(super) limit: Option<usize>,
}

/// A statement as read from the store, with the lease that carries it.
#[derive(Clone, Debug)]
pub(super) struct Stated {
    pub(super) statement: Statement,
    pub(super) token: FencingToken,
    pub(super) holder: Arc<Holder>,
}

/// An instance in the list.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) token: FencingToken,
    pub(super) holder: Arc<Holder>,
    pub(super) stated: Option<Stated>,
    pub(super) ttl: Duration,
    /// The time since the last renewal, if the store shows it.
    pub(super) silence: Option<Duration>,
}

/// Tells operators that an instance is waiting because its shard count differs. No decision depends on a notice.
#[derive(Debug)]
pub struct Notice {
    /// The holder of the notice, with the instance's name as its owner name.
    pub holder: Holder,
    /// The shard count that the instance wants.
    pub count: u64,
}

/// Returns the number from the word `name=NUMBER` in `text`. Ignores unknown words, so that later versions can add
/// fields.
fn number_in(text: &str, name: &str) -> Option<u64> {
    text.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='))?.parse().ok()
}

impl Notice {
    /// Encodes a notice for `instance` as an owner name. The instance's name comes last, because it may contain any
    /// word.
    pub(super) fn owner(instance: &Owner, count: u32, ttl: Duration) -> Owner {
        instance.renamed(format!("{NOTICE}wanted={count} ttl_ms={} name={}", ttl.as_millis(), instance.name()))
    }

    /// Returns the notices of living instances in the lock `key:fleet`, the oldest first.
    pub(super) fn all(state: &LockState, expiry: Expiry) -> Vec<Notice> {
        let read = |holder: &Arc<Holder>| {
            let (words, name) = holder.owner.name().strip_prefix(NOTICE)?.split_once(" name=")?;
            let ttl = Duration::from_millis(number_in(words, "ttl_ms")?);
            let count = number_in(words, "wanted")?;
            let is_living = Entry::new(holder, None, ttl, expiry)?.is_living();
            is_living
                .then(|| Notice { holder: Holder { owner: holder.owner.renamed(name), ..(**holder).clone() }, count })
        };
        let mut all: Vec<_> = state.holders().filter_map(read).collect();
        all.sort_unstable_by_key(|notice| notice.holder.token);
        all
    }
}

impl Statement {
    fn parse(text: &str) -> Option<Self> {
        let number = |name: &str| number_in(text, name);
        let count = u32::try_from(number("count")?).ok().filter(|count| (1..=MAX_SHARD_COUNT).contains(count))?;
        let ttl = Duration::from_millis(number("ttl_ms")?);
        let limit = number("limit").and_then(|limit| usize::try_from(limit).ok());
        Some(Statement { count, ttl, entry: number("entry"), limit })
    }
}

impl fmt::Display for Statement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "count={} ttl_ms={}", self.count, self.ttl.as_millis())?;
        if let Some(entry) = self.entry {
            write!(f, " entry={entry}")?;
        }
        if let Some(limit) = self.limit {
            write!(f, " limit={limit}")?;
        }
        Ok(())
    }
}

impl Stated {
    /// Returns the statements in the lock `key:fleet`. The first one sets the count: it belongs to the oldest instance
    /// that has joined the list, or else to the first instance that is about to join.
    pub(super) fn all(state: &LockState) -> Vec<Stated> {
        let read = |holder: &Arc<Holder>| {
            let statement = Statement::parse(holder.owner.name())?;
            Some(Stated { statement, token: holder.token?, holder: holder.clone() })
        };
        let mut all: Vec<_> = state.holders().filter_map(read).collect();
        all.sort_unstable_by_key(|stated| (stated.statement.entry.unwrap_or(u64::MAX), stated.token));
        all
    }
}

impl Entry {
    fn new(holder: &Arc<Holder>, stated: Option<Stated>, ttl: Duration, expiry: Expiry) -> Option<Self> {
        let silence = match expiry {
            Expiry::Server => holder.remaining.map(|remaining| ttl.saturating_sub(remaining)),
            // On this store an entry disappears with its process, so the instance is alive.
            Expiry::Process => Some(Duration::ZERO),
        };
        Some(Entry { token: holder.token?, holder: holder.clone(), stated, ttl, silence })
    }

    /// Returns the entries in the lock `key:workers`, the oldest first. `assumed_ttl` applies to an entry without a
    /// statement.
    pub(super) fn all(state: &LockState, statements: &[Stated], assumed_ttl: Duration, expiry: Expiry) -> Vec<Entry> {
        let read = |holder: &Arc<Holder>| {
            let token = holder.token?;
            // Use the newest statement: an instance briefly has two while it replaces the old one.
            let stated = statements.iter().rfind(|stated| stated.statement.entry == Some(token.get()));
            let ttl = stated.map_or(assumed_ttl, |stated| stated.statement.ttl);
            Entry::new(holder, stated.cloned(), ttl, expiry)
        };
        let mut all: Vec<_> = state.holders().filter_map(read).collect();
        all.sort_unstable_by_key(|entry| entry.token);
        all
    }

    /// Whether the instance seems alive. It renews its entry every third of the ttl, so a crash shows long before the
    /// entry expires.
    pub(super) fn is_living(&self) -> bool {
        !self.holder.overdue && self.silence.is_none_or(|silence| silence < self.ttl / 2)
    }

    pub(super) fn limit(&self) -> Option<usize> {
        self.stated.as_ref()?.statement.limit
    }
}

/// Parses `text` as an owner name, both as a statement and as a notice. Checks that a statement survives a round trip.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    let holder = Holder::new(Owner::recorded(text, "", 0, "")).remaining(Some(Duration::from_secs(1)));
    let state = LockState::new(Some(Arc::new(holder.token(FencingToken::new(1)))), None);
    let statements = Stated::all(&state);
    for Stated { statement, .. } in &statements {
        assert_eq!(Statement::parse(&statement.to_string()), Some(*statement));
    }
    Entry::all(&state, &statements, Duration::ZERO, Expiry::Server);
    Notice::all(&state, Expiry::Server);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_a_statement_is_stable() {
        let statement = Statement { count: 16, ttl: Duration::from_secs(30), entry: Some(7), limit: Some(4) };
        assert_eq!(statement.to_string(), "count=16 ttl_ms=30000 entry=7 limit=4");
        assert_eq!(Statement::parse("limit=4 counts=2 count=16 zone=b entry=7 ttl_ms=30000"), Some(statement));
        for other in ["backup@host:17", "count=16", "count=0 ttl_ms=1", "count=257 ttl_ms=1", "count=x ttl_ms=1"] {
            assert_eq!(Statement::parse(other), None, "{other}");
        }
    }

    #[test]
    fn the_text_of_a_notice_is_stable_and_no_statement() {
        let owner = Notice::owner(&Owner::named("web count=4"), 8, Duration::from_secs(30));
        assert_eq!(owner.name(), "count=pending wanted=8 ttl_ms=30000 name=web count=4");
        assert_eq!(Statement::parse(owner.name()), None);
    }
}
