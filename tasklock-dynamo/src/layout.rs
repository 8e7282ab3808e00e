//! The attributes of a lock's item, and the expressions that change them. Clients of different versions share a table,
//! so this format is frozen.

mod draft;
pub(crate) mod group;
pub(crate) mod value;

use std::{collections::HashMap, time::Duration};

use aws_sdk_dynamodb::types::AttributeValue;
use tasklock_core::{
    FencingToken,
    backend::{LeaseId, Request, wall_micros},
    inspect::{Holder, Owner},
};

use self::{
    draft::Draft,
    group::{GROUP, Group, WRITER, WaitingWriter},
};
use crate::error::DynamoError;

/// The format that this version writes. It reads no other.
pub(crate) const FORMAT: u64 = 1;
/// The partition key of the table.
pub(crate) const KEY: &str = "pk";
/// The time when DynamoDB deletes the item.
pub(crate) const PURGE_AT: &str = "purge_at";

/// The key for checks. No lock has it, because it contains a control character.
pub(crate) const UNUSED_KEY: &str = "\u{1}check";

/// The condition that only the items of held locks meet.
pub(crate) const IS_HELD: &str = "attribute_exists(own)";

/// The time from the last use of an item until DynamoDB deletes it. The clock of a client may be wrong by almost this
/// time. With a larger error, DynamoDB could delete the item of a held lock, and the next item could start with a lower
/// token.
const ITEM_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);
/// The end of the year 9999 in seconds since 1970: the purge time of an item whose lease never expires. Without a purge
/// time, the withdrawal of a waiter would set an earlier one.
const YEAR_9999: u64 = 253_402_300_799;
/// An item remembers a withdrawn lease ID for at least one such period. AWS rejects requests that are older, even if
/// clocks are wrong.
const WITHDRAWAL_PERIOD: Duration = Duration::from_secs(15 * 60);
/// The attributes with withdrawn lease IDs: those of the period `gone_at`, and earlier ones.
const WITHDRAWN: [&str; 2] = ["gone", "gone_before"];
/// The longest detail of a holder in bytes. DynamoDB charges extra for items above 1 KB.
const MAX_DETAIL_BYTES: usize = 80;

const NOT_WITHDRAWN: &str = "NOT contains(gone, :me) AND NOT contains(gone_before, :me)";
const FORMAT_IS_KNOWN: &str = "(attribute_not_exists(fmt) OR fmt = :fmt)";
/// The numbers of the item are valid. A comparison with an attribute of another type is false.
const NUMBERS_ARE_VALID: &str = "(attribute_not_exists(hb) OR hb BETWEEN :zero AND :most) AND \
                     (attribute_not_exists(tok) OR tok BETWEEN :zero AND :most) AND \
                     (attribute_not_exists(gone_at) OR gone_at BETWEEN :zero AND :most)";
/// The largest valid number. No counter comes near it.
const MAX_NUMBER: u64 = u64::MAX / 2;

pub(crate) type Item = HashMap<String, AttributeValue>;

/// A conditional change of one item.
#[derive(Debug, Clone)]
pub(crate) struct Change {
    pub(crate) update: String,
    pub(crate) condition: String,
    pub(crate) values: Item,
}

/// A lock, as its item describes it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct StoredLock {
    /// The only holder, or the stand-in of the group.
    pub(crate) lease: Option<StoredLease>,
    pub(crate) group: Option<Group>,
    pub(crate) writer: Option<WaitingWriter>,
    /// The token of the last grant.
    pub(crate) last_token: u64,
    withdrawn: Vec<String>,
}

/// The lease of a holder.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct StoredLease {
    pub(crate) heartbeat: Heartbeat,
    pub(crate) token: u64,
    /// `None` if the lease never expires.
    pub(crate) ttl: Option<Duration>,
    owner: Owner,
    /// In seconds since 1970.
    acquired_at: Option<u64>,
    /// The last write of the holder, by its clock, in seconds since 1970. No grant depends on it.
    written_at: u64,
}

/// Identifies one write of a holder. Every acquisition and every renewal changes it, and no value repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    pub(crate) lease_id: LeaseId,
    pub(crate) count: u64,
}

impl Change {
    /// Acquires the lock if it is free, or if `stale` is still the last heartbeat of its holder.
    pub(crate) fn acquire(request: &Request, stale: Option<Heartbeat>) -> Self {
        let mut draft = Draft::default();
        draft.set("own = :me").take_lock(request, stale).remove(GROUP).remove(WRITER);
        draft.finish()
    }

    /// Renews a lease. Waiters see the new heartbeat, and count the ttl anew.
    pub(crate) fn renew(lease_id: LeaseId, ttl: Option<Duration>) -> Self {
        let mut draft = Draft::default();
        draft.set("hb = hb + :one").store_ttl(ttl).require("own = :me");
        draft.value(":me", text(lease_id.to_string())).value(":one", number(1));
        draft.finish()
    }

    /// Releases the lock. The item keeps the last token.
    pub(crate) fn release(lease_id: LeaseId) -> Self {
        let values = values([(":me", text(lease_id.to_string())), (":purge", purge_at())]);
        let update = format!("SET {PURGE_AT} = :purge REMOVE own");
        Change { update, condition: "own = :me".to_owned(), values }
    }

    /// Withdraws a lease ID, if no other one was withdrawn in this period. Keeps the lease IDs of the last period that
    /// had a withdrawal, and removes older ones.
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

    /// A write whose condition is false for an item that does not exist.
    pub(crate) fn nothing() -> Self {
        Change::release(LeaseId::from_u128(0))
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
    /// The part of an acquisition that a single holder and a new group have in common.
    fn take_lock(&mut self, request: &Request, stale: Option<Heartbeat>) -> &mut Self {
        self.set("hb = if_not_exists(hb, :zero) + :one, tok = if_not_exists(tok, :seed) + :one, fmt = :fmt, holder = :holder");
        self.value(":one", number(1)).value(":seed", number(wall_micros()));
        self.value(":holder", AttributeValue::M(details(&request.owner)));
        if let Some(stale) = stale {
            self.require("(attribute_not_exists(own) OR (own = :seen AND hb = :beat))");
            self.value(":seen", text(stale.lease_id.to_string())).value(":beat", number(stale.count));
        } else {
            self.require("attribute_not_exists(own)");
        }
        self.may_grant(request.lease_id).store_ttl(request.ttl.duration())
    }

    fn may_grant(&mut self, lease_id: LeaseId) -> &mut Self {
        self.require(NOT_WITHDRAWN).value(":me", text(lease_id.to_string()));
        self.require(FORMAT_IS_KNOWN).value(":fmt", number(FORMAT));
        self.require(NUMBERS_ARE_VALID).value(":zero", number(0)).value(":most", number(MAX_NUMBER))
    }

    /// Stores the ttl and the purge time.
    fn store_ttl(&mut self, ttl: Option<Duration>) -> &mut Self {
        match ttl {
            Some(ttl) => self.set("ld = :ld").value(":ld", number(millis(ttl))).value(":purge", purge_at()),
            None => self.remove("ld").value(":purge", number(YEAR_9999)),
        };
        self.set(format!("{PURGE_AT} = :purge"))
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
        // Only a check: with another type, the conditions of all withdrawals would fail.
        number("gone_at")?;
        let withdrawn = WITHDRAWN.iter().filter_map(|name| item.get(*name)?.as_ss().ok()).flatten().cloned().collect();
        let free = StoredLock { lease: None, group: None, writer: WaitingWriter::read(item), last_token, withdrawn };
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
        let lease = StoredLease { heartbeat, token: last_token, ttl, owner, acquired_at, written_at };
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

impl StoredLease {
    /// Whether the last write is older than the ttl, by the clocks of two machines.
    pub(crate) fn is_overdue(&self) -> bool {
        let silent = Duration::from_micros(wall_micros()).saturating_sub(Duration::from_secs(self.written_at));
        self.ttl.is_some_and(|ttl| silent > ttl)
    }

    /// Describes the holder for errors and logs. Its times are wrong by the difference between the clocks of the two
    /// machines.
    pub(crate) fn describe_holder(&self, left: Option<Duration>) -> Holder {
        let holder = Holder::new(self.owner.clone()).remaining(left).token(FencingToken::new(self.token));
        let holder = holder.overdue(self.is_overdue());
        match self.acquired_at {
            Some(start) => holder.held(Duration::from_secs((wall_micros() / 1_000_000).saturating_sub(start))),
            None => holder,
        }
    }
}

/// Returns the attribute that identifies an item.
pub(crate) fn key(key: &str) -> AttributeValue {
    text(key)
}

fn check_format(table: &str, key: &str, item: &Item) -> Result<(), DynamoError> {
    match read_number(item, "fmt").map_err(|what| damaged(table, key, what))? {
        None | Some(FORMAT) => Ok(()),
        Some(found) => {
            let (table, key) = (table.to_owned(), key.to_owned());
            Err(DynamoError::NewerFormat { table, key, found, known: FORMAT })
        }
    }
}

fn damaged(table: &str, key: &str, what: String) -> DynamoError {
    DynamoError::Damaged { table: table.to_owned(), key: key.to_owned(), what }
}

/// Describes a holder that acquires a lock now.
fn details(owner: &Owner) -> Item {
    values([
        ("name", text(shorten(owner.name()))),
        ("host", text(shorten(owner.host()))),
        ("pid", number(owner.pid())),
        ("app", text(shorten(owner.application()))),
        ("since", number(wall_micros() / 1_000_000)),
    ])
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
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

/// Returns the purge time of an item that is used now, in seconds since 1970.
fn purge_at() -> AttributeValue {
    number(wall_micros() / 1_000_000 + ITEM_LIFETIME.as_secs())
}

fn values<const N: usize>(values: [(&str, AttributeValue); N]) -> Item {
    values.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn text(value: impl Into<String>) -> AttributeValue {
    AttributeValue::S(value.into())
}

fn number(value: impl ToString) -> AttributeValue {
    AttributeValue::N(value.to_string())
}

fn read_number(item: &Item, name: &str) -> Result<Option<u64>, String> {
    let Some(value) = item.get(name) else { return Ok(None) };
    let number = value.as_n().ok().and_then(|n| n.parse().ok()).filter(|n| *n <= MAX_NUMBER);
    number.map(Some).ok_or_else(|| format!("`{name}` is not a whole number of type N"))
}

fn parse_lease_id(text: &str) -> Option<LeaseId> {
    let is_hex = text.len() == 32 && text.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
    is_hex.then(|| u128::from_str_radix(text, 16).ok()).flatten().map(LeaseId::from_u128)
}

/// Reads the owner, and when it acquired the lock. Missing details are no error, because no lock depends on them.
fn read_owner(details: Option<&AttributeValue>) -> (Owner, Option<u64>) {
    let empty = HashMap::new();
    let details = details.and_then(|d| d.as_m().ok()).unwrap_or(&empty);
    let text = |name: &str| details.get(name).and_then(|v| v.as_s().ok()).map_or("unknown", String::as_str);
    let count = |name: &str| details.get(name).and_then(|v| v.as_n().ok()).and_then(|n| n.parse::<u64>().ok());
    let pid = count("pid").and_then(|pid| u32::try_from(pid).ok()).unwrap_or(0);
    let name = match details.contains_key("name") || details.is_empty() {
        true => text("name").to_owned(),
        false => format!("{}@{}:{pid}", text("app"), text("host")),
    };
    (Owner::recorded(name, text("host"), pid, text("app")), count("since"))
}

fn shorten(detail: &str) -> &str {
    let mut end = detail.len().min(MAX_DETAIL_BYTES);
    while !detail.is_char_boundary(end) {
        end -= 1;
    }
    &detail[..end]
}
