//! The names of the keys of locks, pools and servers.

use std::{borrow::Cow, fmt};

use tasklock_core::{__private::stored_key, backend::LeaseId, keys::Key};

use super::{
    escaping::{escape, unescape},
    slot::Slot,
};

/// The suffix of the first key of each lock, with the version of the format. The script replaces `owner` by `queue`,
/// `leases`, `names`, `holders` or `records` to get the other keys.
const OWNER: &str = ":1:owner";
const OTHERS: [&str; 6] = ["queue", "leases", "names", "holders", "records", "value"];
/// The suffix of the first key of each pool. The script replaces `members` by `queue`, `leases`, `wants` or `stages`.
/// It also appends a text to `queue:`, `lock:`, `hold:`, `had:`, `stage:` and `slot:`.
const MEMBERS: &str = ":1:pool:members";

/// The first key of a lock. The braces keep all keys of the lock in one slot of a cluster.
///
/// The key is formatted only when the command is built, so thousands of queued renewals allocate no strings for their
/// keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct OwnerKey(Key);

impl OwnerKey {
    pub(crate) fn of(key: &Key) -> Self {
        OwnerKey(key.clone())
    }

    /// Returns a pattern for `SCAN` that matches the keys of all locks whose name begins with `begin`.
    pub(crate) fn pattern(begin: &str) -> String {
        pattern(begin, OWNER)
    }

    /// Returns the name of the lock with this key.
    pub(crate) fn name_in(key: &str) -> Option<String> {
        name_in(key, OWNER)
    }

    /// Parses the key `owner` that a notification contains.
    pub(crate) fn pushed(owner: &str) -> Option<Self> {
        Self::name_in(owner).map(|name| OwnerKey(stored_key(&name)))
    }

    /// Returns the name of the lock, with its prefix.
    pub(crate) fn name(&self) -> &str {
        self.0.as_str()
    }

    pub(crate) fn prefix(&self) -> &str {
        prefix_of(&self.0)
    }

    pub(crate) fn tag(&self) -> Cow<'_, str> {
        tag_of(&self.0)
    }

    /// Returns the slot of all keys of this lock.
    pub(crate) fn slot(&self) -> Slot {
        slot_of(&self.0)
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = String> {
        OTHERS.into_iter().map(|end| self.other(end))
    }

    /// Returns the keys `holders` and `records`, which store the holders of a shared lock or of permits.
    pub(crate) fn of_holders(&self) -> [String; 2] {
        ["holders", "records"].map(|end| self.other(end))
    }

    fn other(&self, end: &str) -> String {
        format!("{{{}}}:1:{end}", self.tag())
    }
}

impl fmt::Display for OwnerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        ["{", &self.tag(), "}", OWNER].into_iter().try_for_each(|part| f.write_str(part))
    }
}

/// Returns a key that nothing else uses, and that matches the same ACL patterns as `next_to`.
pub(crate) fn probe_key(next_to: &str, id: LeaseId) -> String {
    format!("{{{}}}:1:probe:{id}", tag_in(next_to))
}

/// The key that only a later format writes, for one prefix. Its name matches the same ACL patterns as the keys of
/// locks.
#[derive(Debug)]
pub(crate) struct Marker(String);

impl Marker {
    pub(crate) fn of(prefix: &str) -> Self {
        Marker(format!("{{{prefix}:}}:1:later-format"))
    }

    pub(crate) fn slot(&self) -> Slot {
        Slot::of_tag(tag_in(&self.0))
    }

    /// Returns a key with the same prefix, which nothing else uses.
    pub(crate) fn probe(&self, id: LeaseId) -> String {
        probe_key(&self.0, id)
    }

    /// Returns the command that reads the marker. Uses `GET`, because the ACL rules for a quorum do not allow `EXISTS`.
    pub(crate) fn read(&self) -> redis::Cmd {
        let mut command = redis::cmd("GET");
        command.arg(&self.0);
        command
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns the key of the last fencing token for one prefix in one slot of a cluster. `tag` belongs to any lock or pool
/// there. On a single server, the key has no number, and the script builds it.
pub(crate) fn fence_of(tag: &str, slot: Slot) -> String {
    format!("{}:1:fence", tag_in_slot(tag, slot))
}

/// Returns the key of a master's mark. In a cluster, `slot` is the lowest slot of that master.
pub(crate) fn mark_of(prefix: &str, slot: Option<Slot>) -> String {
    match slot {
        None => format!("{{{prefix}:}}:1:server"),
        Some(slot) => format!("{}:1:server", tag_in_slot(&format!("{prefix}:"), slot)),
    }
}

/// Returns a hash tag, with its braces, that has the prefix of `tag` and belongs to `slot`.
fn tag_in_slot(tag: &str, slot: Slot) -> String {
    let prefix = tag.split_once(':').map_or("", |(prefix, _)| &tag[..=prefix.len()]);
    format!("{{{prefix}{:06}}}", slot.suffix_for_prefix(prefix))
}

/// Returns the hash tag of a key: the text in its braces.
pub(crate) fn tag_in(key: &str) -> &str {
    key.strip_prefix('{').and_then(|key| key.split_once('}')).map_or("", |(tag, _)| tag)
}

/// Returns the prefix of a lock or a pool, without its colon.
pub(crate) fn prefix_of(key: &Key) -> &str {
    key.as_str().strip_suffix(key.name()).unwrap_or_default().trim_end_matches(':')
}

/// Returns the first key of a pool.
pub(crate) fn members_of(pool: &Key) -> String {
    tagged(pool, MEMBERS)
}

/// Returns a key that never exists. A step on a pool in a cluster names this key, so that no node runs the step while
/// the slot moves.
pub(crate) fn migration_guard_key(members: &str, slot: Slot) -> String {
    format!("{}slot:{}", members.strip_suffix("members").unwrap_or(members), slot.tag())
}

/// Returns the slot of a lock or a pool, by its name.
pub(crate) fn slot_of(key: &Key) -> Slot {
    Slot::of_tag(&tag_of(key))
}

/// Returns the text in the braces of all keys of a lock or a pool. Braces in a name would end that text early, so they
/// are escaped.
fn tag_of(key: &Key) -> Cow<'_, str> {
    without_braces(key.as_str())
}

fn without_braces(name: &str) -> Cow<'_, str> {
    if !name.bytes().any(|byte| matches!(byte, b'{' | b'}' | b'%')) {
        return name.into();
    }
    let mut tag = String::with_capacity(name.len() + 2);
    for c in name.chars() {
        match c {
            '{' | '}' | '%' => escape(&mut tag, c),
            _ => tag.push(c),
        }
    }
    tag.into()
}

/// Returns the key with the suffix `end` for a lock or a pool.
pub(crate) fn tagged(key: &Key, end: &str) -> String {
    format!("{{{}}}{end}", tag_of(key))
}

/// Returns a pattern for `SCAN` that matches all keys with the suffix `end` whose name begins with `begin`.
pub(crate) fn pattern(begin: &str, end: &str) -> String {
    let mut pattern = String::from("{");
    for c in without_braces(begin).chars() {
        if matches!(c, '*' | '?' | '[' | '\\') {
            pattern.push('\\');
        }
        pattern.push(c);
    }
    pattern + "*}" + end
}

/// Returns a pattern that matches all keys of the locks and pools whose name begins with `begin`.
pub(crate) fn pattern_of_all(begin: &str) -> String {
    pattern(begin, ":1:*")
}

/// Returns the name of a pool, if this is its first key.
pub(crate) fn pool_in(key: &str) -> Option<String> {
    name_in(key, MEMBERS)
}

/// Returns the name in a key, if the key has the suffix `end`. A `SCAN` pattern also matches other keys, such as the
/// keys of pools.
pub(crate) fn name_in(key: &str, end: &str) -> Option<String> {
    let (tag, found) = key.strip_prefix('{')?.split_once('}')?;
    (found == end).then(|| unescape(tag))
}
