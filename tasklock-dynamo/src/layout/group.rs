//! A *group*: the readers or the permits of a lock. To clients that know no groups, it looks like one holder.
//!
//! These clients replace a holder if `own` and `hb` have not changed for `ld`. So each grant and each renewal raises `hb`, and
//! `ld` never falls below the ttl of a member. They keep the attributes of a group when they replace or break it. So a group exists
//! only while `own` equals `grp`.

use std::{collections::HashMap, time::Duration};

use aws_sdk_dynamodb::types::AttributeValue;
use tasklock_core::{
    __private::ceil_millis,
    FencingToken,
    backend::{Claim, LeaseId, Mode, Request, wall_micros},
    inspect::Owner,
};

use super::{
    draft::Draft,
    item::{
        Change, Heartbeat, Item, PURGE_AT, StoredLease, details, number, parse_lease_id, purge_at, read_number,
        read_owner, text,
    },
    note::{NOTE, Note},
    stamp::Stamp,
};

/// Each write of a member pays for the entries of all members.
pub(crate) const MOST_MEMBERS: usize = 100;
/// How many dead members one write removes. A condition has at most 4 KB.
pub(crate) const MOST_REMOVED: usize = 8;
/// How many members get a note in one write, within the same limit.
pub(crate) const MOST_NOTED: usize = 25;
/// For this time, the mark of a waiting writer keeps new members out.
pub(crate) const WRITER_MARK: Duration = Duration::from_secs(4);

/// The attributes of a group.
pub(super) const GROUP: &str = "grp, gm, gt, hs, ht";
/// The attributes of a waiting writer.
pub(super) const WRITER: &str = "ww, wr";
const EXISTS: &str = "own = grp";

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Group {
    /// Permits, or readers.
    has_permits: bool,
    /// In the order of their tokens. Never empty.
    pub(crate) members: Vec<StoredLease>,
    /// The notes of the members that have not renewed their leases since.
    pub(crate) notes: HashMap<LeaseId, Note>,
    /// The token at the start of the group.
    first_token: u64,
    /// The attribute `ld`. `None` if the group never expires.
    longest_ttl: Option<Duration>,
}

/// The mark of a waiting writer. It only affects the order of grants.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct WaitingWriter {
    pub(crate) lease_id: LeaseId,
    /// In microseconds since 1970.
    until: u64,
}

impl Group {
    /// Returns `None` unless the holder of the item is a group.
    pub(super) fn read(item: &Item, longest_ttl: Option<Duration>) -> Result<Option<Self>, String> {
        if item.get("grp") != item.get("own") {
            return Ok(None);
        }
        let map = |name| item.get(name).and_then(|map| map.as_m().ok()).filter(|map| !map.is_empty());
        let (Some(entries), Some(tokens), Some(first_token)) = (map("hs"), map("ht"), read_number(item, "gt")?) else {
            return Err("`hs`, `ht` or `gt` is missing".to_owned());
        };
        let member = |(name, entry): (&String, &AttributeValue)| {
            let (lease_id, fields) = (parse_lease_id(name.strip_prefix('m')?)?, entry.as_m().ok()?);
            let (owner, acquired_at) = read_owner(Some(entry));
            Some(StoredLease {
                heartbeat: Heartbeat { lease_id, count: read_number(fields, "b").ok()?? },
                token: Some(read_number(tokens, name).ok()??).filter(|token| *token > 0).unwrap_or(first_token),
                ttl: Some(read_number(fields, "ld").ok()??).filter(|ttl| *ttl > 0).map(Duration::from_millis),
                owner,
                acquired_at,
                written_at: read_number(fields, "wt").ok()??,
                stamp: Stamp::read(fields),
            })
        };
        let mut members: Vec<_> =
            entries.iter().map(member).collect::<Option<_>>().ok_or("an entry of `hs` is incomplete")?;
        members.sort_unstable_by_key(|member| member.token);
        let note = |member: &StoredLease| {
            let Heartbeat { lease_id, count } = member.heartbeat;
            let entry = entries.get(&name_of(lease_id))?.as_m().ok()?;
            Some((lease_id, Note::read(entry, count)?))
        };
        let notes = members.iter().filter_map(note).collect();
        let has_permits = item.get("gm") == Some(&mode_name(true));
        Ok(Some(Group { has_permits, members, notes, first_token, longest_ttl }))
    }

    /// Returns how many members the group may have with a request in this mode. 0: the modes exclude each other.
    pub(crate) fn room_for(&self, mode: Mode) -> usize {
        if matches!(mode, Mode::Permit { .. }) == self.has_permits { room_of(mode) } else { 0 }
    }

    /// Whether this group has given out the token.
    pub(crate) fn began_by(&self, token: u64) -> bool {
        self.first_token <= token
    }
}

impl WaitingWriter {
    /// Returns `None` if the mark has ended.
    pub(super) fn read(item: &Item) -> Option<Self> {
        let until = read_number(item, "ww").ok()?.filter(|until| *until >= wall_micros())?;
        Some(WaitingWriter { lease_id: parse_lease_id(item.get("wr")?.as_s().ok()?)?, until })
    }

    pub(crate) fn left(self) -> Duration {
        Duration::from_micros(self.until.saturating_sub(wall_micros()))
    }
}

impl Change {
    /// Begins a group with one member, if the lock is free, or if `stale` is still the last heartbeat of its holder.
    pub(crate) fn open(request: &Request, stale: Option<Heartbeat>, stamp: Stamp) -> Self {
        let mut draft = Draft::default();
        draft.set("own = :group, gt = if_not_exists(tok, :seed) + :one").take_lock(request, stale).pass_no_writer();
        let entry = entry(&request.owner, Some(wall_micros() / 1_000_000), request.ttl.duration(), stamp);
        draft.value(":holder", AttributeValue::M(details(&request.owner)));
        draft.begin_group(request.lease_id, request.mode, entry);
        draft.finish()
    }

    /// Adds a member, and removes the `dead` ones.
    pub(crate) fn join(request: &Request, seen: &Group, dead: &[&StoredLease], stamp: Stamp) -> Self {
        let (mut draft, me, ttl) = (Draft::default(), name_of(request.lease_id), request.ttl.duration());
        draft
            .set(format!("hs.{me} = :entry, ht.{me} = tok + :one, tok = tok + :one, hb = hb + :one, holder = :holder"));
        draft.require(EXISTS).require(format!("gm = :mode AND size(hs) < :room AND attribute_not_exists(hs.{me})"));
        draft.value(":entry", entry(&request.owner, Some(wall_micros() / 1_000_000), ttl, stamp));
        draft.value(":holder", AttributeValue::M(details(&request.owner)));
        draft.value(":mode", mode_name(seen.has_permits)).value(":room", number(room_of(request.mode) + dead.len()));
        draft.value(":one", number(1)).may_grant(request.lease_id).pass_no_writer();
        draft.cover(ttl, Some(seen)).remove_dead(seen, dead);
        draft.finish()
    }

    /// Renews the lease of a member. If the group was `seen`, removes its `dead` members.
    pub(crate) fn renew_member(claim: &Claim, seen: Option<(&Group, &[&StoredLease])>, stamp: Stamp) -> Self {
        let (mut draft, me) = (Draft::default(), name_of(claim.lease_id));
        let ttl = claim.ttl.duration();
        draft.set("hb = hb + :one");
        draft.set(format!("hs.{me}.b = hs.{me}.b + :one, hs.{me}.ld = :ttl"));
        draft.raise_stamp(&format!("hs.{me}"), stamp);
        draft.require_member(claim.lease_id, claim.token);
        draft.value(":one", number(1)).value(":ttl", number(ttl.map_or(0, ceil_millis)));
        draft.cover(ttl, seen.map(|(group, _)| group));
        if let Some((group, dead)) = seen {
            draft.remove_dead(group, dead);
        }
        draft.finish()
    }

    /// Removes a member. The last member frees the lock.
    pub(crate) fn leave(lease_id: LeaseId, token: Option<FencingToken>, is_last: bool) -> Self {
        let (mut draft, me) = (Draft::default(), name_of(lease_id));
        draft.require_member(lease_id, token).value(":one", number(1));
        if is_last {
            draft.require("size(hs) = :one").remove("own").remove(GROUP);
            draft.set(format!("{PURGE_AT} = :purge")).value(":purge", purge_at());
        } else {
            draft.require("size(hs) > :one").remove(format!("hs.{me}, ht.{me}"));
        }
        draft.finish()
    }

    /// Turns a writer into the only member of a group of readers. It keeps its token.
    pub(crate) fn downgrade(writer: &StoredLease, ttl: Option<Duration>, stamp: Stamp) -> Self {
        let (mut draft, lease_id) = (Draft::default(), writer.heartbeat.lease_id);
        draft.set("hb = hb + :one, own = :group, gt = tok").require("own = :me AND tok = :token").store_ttl(ttl);
        draft.value(":one", number(1)).value(":me", text(lease_id.to_string())).value(":token", number(writer.token));
        draft.begin_group(lease_id, Mode::Shared, entry(&writer.owner, writer.acquired_at, ttl, stamp));
        draft.require_no_later_stamp("holder", stamp);
        draft.finish()
    }

    /// Gives these members a note. A note is no sign of life, so `hb` stays.
    pub(crate) fn note_members(seen: &Group, members: &[&StoredLease], note: Note) -> Self {
        let mut draft = Draft::default();
        draft.require(EXISTS).require_unchanged(seen, members);
        for (n, member) in members.iter().enumerate() {
            let name = name_of(member.heartbeat.lease_id);
            draft.set(format!("hs.{name}.{NOTE} = :note{n}"));
            draft.value(format!(":note{n}"), note.stored(member.heartbeat.count));
        }
        draft.finish()
    }

    /// Keeps new members out for [`WRITER_MARK`].
    pub(crate) fn mark_writer(lease_id: LeaseId) -> Self {
        let mut draft = Draft::default();
        draft.set("ww = :until, wr = :me").require(EXISTS).value(":me", text(lease_id.to_string()));
        draft.value(":until", number(wall_micros() + 1_000 * ceil_millis(WRITER_MARK)));
        draft.finish()
    }

    pub(crate) fn unmark_writer(lease_id: LeaseId) -> Self {
        let mut draft = Draft::default();
        draft.remove(WRITER).require("wr = :me").value(":me", text(lease_id.to_string()));
        draft.finish()
    }
}

impl Draft {
    /// The stand-in `:group` is random. `hb` starts anew if the item is deleted, and an old observation must not match then.
    fn begin_group(&mut self, member: LeaseId, mode: Mode, entry: AttributeValue) -> &mut Self {
        let only = |value| AttributeValue::M(HashMap::from([(name_of(member), value)]));
        self.set("grp = :group, gm = :mode, hs = :entries, ht = :tokens");
        self.value(":group", text(LeaseId::fresh().to_string()));
        self.value(":mode", mode_name(matches!(mode, Mode::Permit { .. })));
        // An update cannot calculate a field of a new map, so 0 stands for `gt`.
        self.value(":entries", only(entry)).value(":tokens", only(number(0)))
    }

    /// Requires that this grant is a member of the group.
    fn require_member(&mut self, lease_id: LeaseId, token: Option<FencingToken>) -> &mut Self {
        let me = name_of(lease_id);
        self.require(EXISTS).require(format!("attribute_exists(hs.{me})"));
        if let Some(token) = token {
            self.require(format!("(ht.{me} = :token OR (ht.{me} = :zero AND gt = :token))"));
            self.value(":token", number(token.get())).value(":zero", number(0));
        }
        self
    }

    fn pass_no_writer(&mut self) -> &mut Self {
        self.require("(attribute_not_exists(ww) OR ww < :now)").value(":now", number(wall_micros()))
    }

    /// Lets `ld` be at least `ttl`. An update has no maximum, so the condition checks what was seen.
    fn cover(&mut self, ttl: Option<Duration>, seen: Option<&Group>) -> &mut Self {
        // The item has whole milliseconds. A finer comparison would choose a condition that is never true.
        let longest = seen.map_or(ttl, |group| group.longest_ttl);
        match (ttl.map(ceil_millis), longest.map(ceil_millis)) {
            (None, _) => self.store_ttl(None),
            (Some(_), None) => self.require("attribute_not_exists(ld)"),
            (Some(own), Some(longest)) if own > longest => self.require("ld < :ld").store_ttl(ttl),
            (Some(own), Some(_)) => {
                self.require("ld >= :ld").value(":ld", number(own));
                self.set(format!("{PURGE_AT} = :purge")).value(":purge", purge_at())
            }
        }
    }

    fn remove_dead(&mut self, seen: &Group, dead: &[&StoredLease]) -> &mut Self {
        for member in dead {
            let name = name_of(member.heartbeat.lease_id);
            self.remove(format!("hs.{name}, ht.{name}"));
        }
        self.require_unchanged(seen, dead)
    }

    /// `b` starts anew if a late request adds a member again. Its token is then another one.
    fn require_unchanged(&mut self, seen: &Group, members: &[&StoredLease]) -> &mut Self {
        for (n, member) in members.iter().enumerate() {
            let name = name_of(member.heartbeat.lease_id);
            let token = if member.token == seen.first_token { 0 } else { member.token };
            self.require(format!("hs.{name}.b = :b{n}")).value(format!(":b{n}"), number(member.heartbeat.count));
            self.require(format!("ht.{name} = :t{n}")).value(format!(":t{n}"), number(token));
        }
        if !members.is_empty() {
            self.require("gt = :first").value(":first", number(seen.first_token));
        }
        self
    }
}

/// Returns how many members a request in this mode allows, with itself.
pub(crate) fn room_of(mode: Mode) -> usize {
    match mode {
        Mode::Shared => MOST_MEMBERS,
        Mode::Permit { of } => of.get() as usize,
        _ => 0,
    }
}

/// A name in an expression must begin with a letter.
fn name_of(member: LeaseId) -> String {
    format!("m{member}")
}

fn mode_name(has_permits: bool) -> AttributeValue {
    text(if has_permits { "permit" } else { "shared" })
}

/// Each byte is paid for in each write of the group, so the entry leaves out a name that follows from the other details.
fn entry(owner: &Owner, acquired_at: Option<u64>, ttl: Option<Duration>, stamp: Stamp) -> AttributeValue {
    let (mut entry, now) = (details(owner), wall_micros() / 1_000_000);
    if owner.name() == format!("{}@{}:{}", owner.application(), owner.host(), owner.pid()) {
        entry.remove("name");
    }
    let numbers = [("b", 1), ("ld", ttl.map_or(0, ceil_millis)), ("since", acquired_at.unwrap_or(now))];
    entry.extend(numbers.map(|(name, value)| (name.to_owned(), number(value))));
    stamp.added_to(entry)
}
