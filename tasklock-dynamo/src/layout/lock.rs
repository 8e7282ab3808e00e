//! The item of a lock, and the changes that a single holder makes.

use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use tasklock_core::{
    FencingToken,
    backend::{Claim, LeaseId, Request, wall_micros},
};

use super::{
    draft::Draft,
    group::{GROUP, Group, WRITER, WaitingWriter},
    item::{
        Change, FORMAT, FORMAT_IS_KNOWN, Heartbeat, ITEM_LIFETIME, Item, PURGE_AT, StoredLease, check_format, damaged,
        details, number, parse_lease_id, purge_at, read_number, read_owner, text, values,
    },
    reply_time::ReplyTime,
    stamp::Stamp,
};
use crate::error::DynamoError;

/// An item remembers a withdrawn lease ID for at least one such period. AWS rejects requests that are older, even if
/// clocks are wrong.
const WITHDRAWAL_PERIOD: Duration = Duration::from_secs(15 * 60);
/// The attributes with withdrawn lease IDs: those of the period `gone_at`, and earlier ones.
const WITHDRAWN: [&str; 2] = ["gone", "gone_before"];

/// A lock, as its item describes it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct StoredLock {
    /// The exclusive holder's lease, or a placeholder lease that represents the whole group.
    pub(crate) lease: Option<StoredLease>,
    pub(crate) group: Option<Group>,
    pub(crate) writer: Option<WaitingWriter>,
    /// The token of the last grant.
    pub(crate) last_token: u64,
    withdrawn: Vec<String>,
}

impl Change {
    /// Acquires the lock if it is free, or if `stale` is still the last heartbeat of its holder.
    pub(crate) fn acquire(request: &Request, stale: Option<Heartbeat>, stamp: Stamp) -> Self {
        let mut draft = Draft::default();
        draft.set("own = :me").take_lock(request, stale).require_turn(request).remove(GROUP).remove(WRITER);
        draft.value(":holder", stamp.added_to(details(&request.owner)));
        draft.finish()
    }

    /// Renews a lease. Waiters see the new heartbeat, and restart their ttl countdown.
    pub(crate) fn renew(claim: &Claim, stamp: Stamp) -> Self {
        let mut draft = Draft::default();
        draft.set("hb = hb + :one").value(":one", number(1)).store_ttl(claim.ttl.duration());
        draft.raise_stamp("holder", stamp);
        draft.require_holder(claim.lease_id, claim.token);
        draft.finish()
    }

    /// Transfers the lock to `to`, if `from` has not written since it was read.
    pub(crate) fn transfer(from: &StoredLease, to: &Request, time: Option<ReplyTime>) -> Self {
        let Heartbeat { lease_id, count } = from.heartbeat;
        let stamp = Stamp::new(time.map(|time| time.latest));
        let mut draft = Draft::default();
        draft.set("own = :next, hb = hb + :one, tok = tok + :one, holder = :holder").store_ttl(to.ttl.duration());
        draft.value(":next", text(to.lease_id.to_string())).value(":one", number(1));
        draft.value(":holder", stamp.added_to(details(&to.owner)));
        draft.require("hb = :beat").value(":beat", number(count));
        draft.require_holder(lease_id, Some(FencingToken::new(from.token)));
        draft.finish()
    }

    /// Releases the lock. The item keeps the last token.
    pub(crate) fn release(lease_id: LeaseId, token: Option<FencingToken>) -> Self {
        let mut draft = Draft::default();
        draft.set(format!("{PURGE_AT} = :purge")).value(":purge", purge_at()).remove("own");
        draft.require_holder(lease_id, token);
        draft.finish()
    }

    /// Records the first withdrawn lease ID of the current `WITHDRAWAL_PERIOD`, and fails if the period already has a
    /// withdrawal. Keeps the IDs of the last period that had a withdrawal, and removes older IDs.
    pub(crate) fn withdraw_first(lease_id: LeaseId) -> Self {
        let mut values = withdrawal_values(lease_id);
        values.insert(":nobody".to_owned(), AttributeValue::Ss(vec!["nobody".to_owned()]));
        let update = format!(
            "SET gone_before = if_not_exists(gone, :nobody), gone = :gone, gone_at = :period, fmt = :fmt, \
             {PURGE_AT} = if_not_exists({PURGE_AT}, :purge)"
        );
        let condition = format!("(attribute_not_exists(gone_at) OR gone_at < :period) AND {FORMAT_IS_KNOWN}");
        Change { update, condition, values }
    }

    /// Withdraws a lease ID, if another one was already withdrawn in this period.
    pub(crate) fn withdraw_another(lease_id: LeaseId) -> Self {
        let update = format!("SET fmt = :fmt, {PURGE_AT} = if_not_exists({PURGE_AT}, :purge) ADD gone :gone");
        Change {
            update,
            condition: format!("gone_at >= :period AND {FORMAT_IS_KNOWN}"),
            values: withdrawal_values(lease_id),
        }
    }

    /// A no-op write that tests permissions. Its condition is false for an item that does not exist.
    pub(crate) fn nothing() -> Self {
        Change::release(LeaseId::from_u128(0), None)
    }

    /// Ends the lease with the ID `seen`, or any lease if it is `None`.
    pub(crate) fn revoke(seen: Option<LeaseId>) -> Self {
        let mut values = values([(":fmt", number(FORMAT)), (":purge", purge_at())]);
        let mut condition = format!("attribute_exists(own) AND {FORMAT_IS_KNOWN}");
        if let Some(seen) = seen {
            values.insert(":seen".to_owned(), text(seen.to_string()));
            condition.push_str(" AND own = :seen");
        }
        Change { update: format!("SET {PURGE_AT} = :purge REMOVE own, {GROUP}"), condition, values }
    }
}

impl Draft {
    /// Requires that this grant is the only holder.
    fn require_holder(&mut self, lease_id: LeaseId, token: Option<FencingToken>) {
        self.require("own = :me").value(":me", text(lease_id.to_string()));
        if let Some(token) = token {
            self.require("tok = :token").value(":token", number(token.get()));
        }
    }
}

impl StoredLock {
    /// Reads an item. A lock without an item is free.
    pub(crate) fn read(table: &str, key: &str, item: Option<&Item>) -> Result<Self, DynamoError> {
        let Some(item) = item else { return Ok(StoredLock::default()) };
        let damaged = |what: String| damaged(table, key, what);
        let number = |name: &str| read_number(item, name).map_err(damaged);
        check_format(table, key, item)?;
        let last_token = number("tok")?.unwrap_or(0);
        let count = number("hb")?;
        // Only validate `gone_at`: if it had the wrong type, the condition of every withdrawal would fail.
        number("gone_at")?;
        let withdrawn = WITHDRAWN.iter().filter_map(|name| item.get(*name)?.as_ss().ok()).flatten().cloned().collect();
        let free = StoredLock { writer: WaitingWriter::read(item), last_token, withdrawn, ..StoredLock::default() };
        let Some(own) = item.get("own") else { return Ok(free) };
        let lease_id = own.as_s().ok().and_then(|own| parse_lease_id(own));
        let lease_id = lease_id.ok_or_else(|| damaged("`own` is not 32 hexadecimal digits".to_owned()))?;
        let count = count.ok_or_else(|| damaged("`hb` is missing".to_owned()))?;
        if last_token == 0 {
            return Err(damaged("`tok` is missing".to_owned()));
        }
        let ttl = number("ld")?.map(Duration::from_millis);
        let (owner, acquired_at) = read_owner(item.get("holder"));
        let written_at = number(PURGE_AT).ok().flatten().unwrap_or(0).saturating_sub(ITEM_LIFETIME.as_secs());
        let heartbeat = Heartbeat { lease_id, count };
        let holder = item.get("holder").and_then(|holder| holder.as_m().ok());
        let stamp = holder.and_then(|holder| Stamp::read(holder).or_else(|| Stamp::read_note(holder, count)));
        let lease = StoredLease { heartbeat, token: last_token, ttl, owner, acquired_at, written_at, stamp };
        Ok(StoredLock { lease: Some(lease), group: Group::read(item, ttl).map_err(damaged)?, ..free })
    }

    /// Returns the only holder, or the members of the group.
    pub(crate) fn holders(&self) -> &[StoredLease] {
        self.group.as_ref().map_or(self.lease.as_slice(), |group| &group.members)
    }

    pub(crate) fn holder(&self, lease_id: LeaseId) -> Option<&StoredLease> {
        self.holders().iter().find(|holder| holder.heartbeat.lease_id == lease_id)
    }

    pub(crate) fn is_withdrawn(&self, lease_id: LeaseId) -> bool {
        !self.withdrawn.is_empty() && self.withdrawn.contains(&lease_id.to_string())
    }

    pub(crate) fn token(&self) -> FencingToken {
        FencingToken::new(self.last_token)
    }
}

fn withdrawal_values(lease_id: LeaseId) -> Item {
    let period = wall_micros() / u64::try_from(WITHDRAWAL_PERIOD.as_micros()).unwrap_or(u64::MAX);
    values([
        (":gone", AttributeValue::Ss(vec![lease_id.to_string()])),
        (":period", number(period)),
        (":fmt", number(FORMAT)),
        (":purge", purge_at()),
    ])
}

/// Reads an item as a lock and as a value. Each line is an attribute with its type, such as `holder.pid N 7`.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    fn insert(item: &mut Item, path: &[&str], value: AttributeValue) {
        let [name, rest @ ..] = path else { return };
        match item.entry((*name).to_owned()).or_insert_with(|| AttributeValue::M(Item::new())) {
            attribute if rest.is_empty() => *attribute = value,
            AttributeValue::M(inner) => insert(inner, rest, value),
            _ => {}
        }
    }

    let mut item = Item::new();
    for line in text.lines() {
        let [path, kind, value] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { continue };
        let value = match kind {
            "N" => AttributeValue::N(value.to_owned()),
            "SS" => AttributeValue::Ss(vec![value.to_owned()]),
            _ => AttributeValue::S(value.to_owned()),
        };
        insert(&mut item, &path.splitn(4, '.').collect::<Vec<_>>(), value);
    }
    _ = super::value::StoredValue::read("table", "key", Some(&item)).map(|value| value.text().is_some());
    let Ok(lock) = StoredLock::read("table", "key", Some(&item)) else { return };
    let now = ReplyTime::new(Duration::from_micros(wall_micros()), Duration::ZERO);
    for holder in lock.holders() {
        let left = holder.stamp.zip(holder.ttl).map(|(stamp, ttl)| stamp.time_left(ttl, now));
        _ = holder.describe_holder(left).to_string();
    }
}
