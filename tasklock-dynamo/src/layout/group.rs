//! A *group* consists of the readers or permit holders of a lock, called its *members*.
//!
//! The format also describes a group as one holder, with an ID (`own`), a heartbeat (`hb`) and a ttl (`ld`). So each
//! grant and renewal raises `hb`, and `ld` never falls below the ttl of a member. A stored item may have the attributes
//! of a group that has ended, so a group exists only while `own` equals the group's ID (`grp`).

use std::{collections::HashMap, time::Duration};

use aws_sdk_dynamodb::types::AttributeValue;
use tasklock_core::{
    __private::ceil_millis,
    FencingToken,
    backend::{Claim, Intent, LeaseId, Mode, Request, wall_micros},
    inspect::Owner,
};

use super::{
    draft::Draft,
    item::{
        Change, Heartbeat, Item, PURGE_AT, StoredLease, details, number, parse_lease_id, purge_at, read_number,
        read_owner, text,
    },
    stamp::Stamp,
};

/// The maximum size of a group. It is limited because each write is billed for the entries of all members.
pub(crate) const MAX_MEMBERS: usize = 100;
/// The maximum number of dead members that one write removes. DynamoDB limits a condition expression to 4 KB.
pub(crate) const MAX_REMOVED_PER_WRITE: usize = 8;
/// How long the mark of a waiting writer blocks new members and other waiting writers.
pub(crate) const WRITER_MARK_TTL: Duration = Duration::from_secs(4);
/// Other writers ignore a mark that lasts longer, because it comes from a wrong clock.
const LONGEST_MARK: Duration = WRITER_MARK_TTL.saturating_mul(2);

/// The attributes of a group.
pub(super) const GROUP: &str = "grp, gm, gt, hs, ht";
/// The attributes of a waiting writer.
pub(super) const WRITER: &str = "ww, wr";
const EXISTS: &str = "own = grp";

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Group {
    /// Whether the members hold permits. Otherwise, they are readers.
    has_permits: bool,
    /// In the order of their tokens. Never empty.
    pub(crate) members: Vec<StoredLease>,
    /// The token at the start of the group.
    first_token: u64,
    /// The attribute `ld`. `None` if the group never expires.
    longest_ttl: Option<Duration>,
}

/// The mark of a waiting writer. It only affects the order of grants.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct WaitingWriter {
    pub(crate) lease_id: LeaseId,
    /// When the mark expires, in microseconds since 1970.
    until: u64,
    /// Whether the last grant was exclusive: only then does `holder` have a stamp. A mark behind a group blocks no writer.
    blocks_writers: bool,
}

impl Group {
    /// Parses the group in an item. Returns `None` if the holder is not a group.
    pub(super) fn read(item: &Item, longest_ttl: Option<Duration>) -> Result<Option<Self>, String> {
        if item.get("grp") != item.get("own") {
            return Ok(None);
        }
        let map = |name| item.get(name).and_then(|map| map.as_m().ok()).filter(|map| !map.is_empty());
        let (Some(entries), Some(tokens), Some(first_token)) = (map("hs"), map("ht"), read_number(item, "gt")?) else {
            return Err("`hs`, `ht` or `gt` is missing".to_owned());
        };
        let member = |(name, entry): (&String, &AttributeValue)| {
            let lease_id = parse_lease_id(name.strip_prefix('m')?)?;
            let fields = entry.as_m().ok()?;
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
        let has_permits = item.get("gm") == Some(&mode_name(true));
        Ok(Some(Group { has_permits, members, first_token, longest_ttl }))
    }

    /// Returns the group size that a request in `mode` allows, or 0 if `mode` conflicts with the group's mode.
    pub(crate) fn capacity_for(&self, mode: Mode) -> usize {
        if matches!(mode, Mode::Permit { .. }) == self.has_permits { capacity_of(mode) } else { 0 }
    }

    /// Whether this group already existed when `token` was issued.
    pub(crate) fn existed_at_token(&self, token: u64) -> bool {
        self.first_token <= token
    }
}

impl WaitingWriter {
    /// Parses the mark in an item. Returns `None` if it is missing or has expired.
    pub(super) fn read(item: &Item) -> Option<Self> {
        let until = read_number(item, "ww").ok()?.filter(|until| *until >= wall_micros())?;
        let blocks_writers = item.get("holder").and_then(|holder| holder.as_m().ok()?.get("st")).is_some();
        Some(WaitingWriter { lease_id: parse_lease_id(item.get("wr")?.as_s().ok()?)?, until, blocks_writers })
    }

    pub(crate) fn left(self) -> Duration {
        Duration::from_micros(self.until.saturating_sub(wall_micros()))
    }

    /// Whether this request must leave the next turn to the marked writer. `Draft::require_turn` has the same rule.
    pub(crate) fn precedes(self, request: &Request) -> bool {
        let is_current = (Duration::from_micros(1)..=LONGEST_MARK).contains(&self.left());
        self.blocks_writers && is_current && request.intent != Intent::Try && self.lease_id != request.lease_id
    }
}

impl Change {
    /// Begins a group with one member, if the lock is free, or if `stale` is still the last heartbeat of its holder.
    pub(crate) fn open(request: &Request, stale: Option<Heartbeat>, stamp: Stamp) -> Self {
        let mut draft = Draft::default();
        draft
            .set("own = :group, gt = if_not_exists(tok, :seed) + :one")
            .take_lock(request, stale)
            .require_no_waiting_writer();
        let entry = entry(&request.owner, Some(wall_micros() / 1_000_000), request.ttl.duration(), stamp);
        draft.value(":holder", AttributeValue::M(details(&request.owner)));
        draft.begin_group(request.lease_id, request.mode, entry);
        draft.finish()
    }

    /// Adds a member, and removes the `dead` ones.
    pub(crate) fn join(request: &Request, seen: &Group, dead: &[&StoredLease], stamp: Stamp) -> Self {
        let mut draft = Draft::default();
        let me = name_of(request.lease_id);
        let ttl = request.ttl.duration();
        draft
            .set(format!("hs.{me} = :entry, ht.{me} = tok + :one, tok = tok + :one, hb = hb + :one, holder = :holder"));
        draft.require(EXISTS).require(format!("gm = :mode AND size(hs) < :room AND attribute_not_exists(hs.{me})"));
        draft.value(":entry", entry(&request.owner, Some(wall_micros() / 1_000_000), ttl, stamp));
        draft.value(":holder", AttributeValue::M(details(&request.owner)));
        draft
            .value(":mode", mode_name(seen.has_permits))
            .value(":room", number(capacity_of(request.mode) + dead.len()));
        draft.value(":one", number(1)).may_grant(request.lease_id).require_no_waiting_writer();
        draft.cover(ttl, Some(seen)).remove_dead(seen, dead);
        draft.finish()
    }

    /// Renews the lease of a member. If the group was `seen`, removes its `dead` members.
    pub(crate) fn renew_member(claim: &Claim, seen: Option<(&Group, &[&StoredLease])>, stamp: Stamp) -> Self {
        let mut draft = Draft::default();
        let me = name_of(claim.lease_id);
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
        let mut draft = Draft::default();
        let me = name_of(lease_id);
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
        let mut draft = Draft::default();
        let lease_id = writer.heartbeat.lease_id;
        draft.set("hb = hb + :one, own = :group, gt = tok").require("own = :me AND tok = :token").store_ttl(ttl);
        draft.value(":one", number(1)).value(":me", text(lease_id.to_string())).value(":token", number(writer.token));
        draft.begin_group(lease_id, Mode::Shared, entry(&writer.owner, writer.acquired_at, ttl, stamp));
        draft.require_no_later_stamp("holder", stamp);
        draft.finish()
    }

    /// Keeps new members and other waiting writers out for [`WRITER_MARK_TTL`].
    pub(crate) fn mark_writer(lease_id: LeaseId) -> Self {
        let mut draft = Draft::default();
        draft.set("ww = :until, wr = :me").require("attribute_exists(own)");
        draft.value(":me", text(lease_id.to_string()));
        draft.value(":until", number(wall_micros() + 1_000 * ceil_millis(WRITER_MARK_TTL)));
        draft.finish()
    }

    pub(crate) fn unmark_writer(lease_id: LeaseId) -> Self {
        let mut draft = Draft::default();
        draft.remove(WRITER).require("wr = :me").value(":me", text(lease_id.to_string()));
        draft.finish()
    }
}

impl Draft {
    /// Creates a group with one member.
    ///
    /// The group's ID (`:group`) is random, because `hb` restarts if the item is deleted, and an old observation must
    /// not match then.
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

    /// Requires that no other writer has marked the item, unless the request is a try.
    pub(super) fn require_turn(&mut self, request: &Request) -> &mut Self {
        if request.intent == Intent::Try {
            return self;
        }
        let now = wall_micros();
        self.require("(attribute_not_exists(holder.st) OR wr = :me OR NOT ww BETWEEN :now AND :latest)");
        self.value(":now", number(now)).value(":latest", number(now + 1_000 * ceil_millis(LONGEST_MARK)))
    }

    fn require_no_waiting_writer(&mut self) -> &mut Self {
        self.require("(attribute_not_exists(ww) OR ww < :now)").value(":now", number(wall_micros()))
    }

    /// Ensures that the group's ttl (`ld`) is at least `ttl`. Update expressions have no `max`, so the write is chosen
    /// from `seen`, and a condition verifies that choice.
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

    /// Requires that these members have not written since `seen`. Compares tokens too, because a delayed request can
    /// add a member again, which restarts its write count `b` but gives it a new token.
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

/// Returns the group size that a request in this mode allows, including the requester.
pub(crate) fn capacity_of(mode: Mode) -> usize {
    match mode {
        Mode::Shared => MAX_MEMBERS,
        Mode::Permit { of } => of.get() as usize,
        _ => 0,
    }
}

/// Returns a member's key in the maps `hs` and `ht`. It has a prefix because a name in an expression must begin with a
/// letter.
fn name_of(member: LeaseId) -> String {
    format!("m{member}")
}

fn mode_name(has_permits: bool) -> AttributeValue {
    text(if has_permits { "permit" } else { "shared" })
}

/// Builds a member's entry in `hs`. Omits an owner name that can be derived from the other fields, because every write
/// to the group is billed for each byte.
fn entry(owner: &Owner, acquired_at: Option<u64>, ttl: Option<Duration>, stamp: Stamp) -> AttributeValue {
    let mut entry = details(owner);
    let now = wall_micros() / 1_000_000;
    if owner.name() == format!("{}@{}:{}", owner.application(), owner.host(), owner.pid()) {
        entry.remove("name");
    }
    let numbers = [("b", 1), ("ld", ttl.map_or(0, ceil_millis)), ("since", acquired_at.unwrap_or(now))];
    entry.extend(numbers.map(|(name, value)| (name.to_owned(), number(value))));
    stamp.added_to(entry)
}
