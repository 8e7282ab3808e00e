//! The item of a value.
//!
//! A value is not part of the item of its lock. After a release, DynamoDB may delete that item after 30 days, and a
//! value may have to live longer.

use aws_sdk_dynamodb::types::AttributeValue;
use tasklock_core::{
    __private::ceil_micros,
    Ttl,
    backend::{LeaseId, wall_micros},
    keys::Key,
};

use super::item::{
    Change, FORMAT, FORMAT_IS_KNOWN, Item, PURGE_AT, YEAR_9999, check_format, damaged, number, purge_at, read_number,
    text, values,
};
use crate::error::DynamoError;

/// A value, as its item describes it.
#[derive(Debug, Default)]
pub(crate) struct StoredValue {
    text: Option<String>,
    /// When the value expires, in microseconds since 1970.
    ends_at: u64,
    /// Identifies the last write.
    revision: Option<String>,
}

/// Returns the key of the item. No lock has this key, because it contains a control character.
pub(crate) fn key(key: &Key) -> String {
    format!("{}\u{1}value", key.as_str())
}

impl StoredValue {
    pub(crate) fn read(table: &str, key: &str, item: Option<&Item>) -> Result<Self, DynamoError> {
        let Some(item) = item else { return Ok(Self::default()) };
        check_format(table, key, item)?;
        let string = |name: &str| match item.get(name) {
            Some(AttributeValue::S(text)) => Ok(Some(text.clone())),
            Some(_) => Err(damaged(table, key, format!("`{name}` is not of type S"))),
            None => Ok(None),
        };
        let ends_at = read_number(item, "ends_at").map_err(|what| damaged(table, key, what))?;
        Ok(StoredValue { text: string("val")?, ends_at: ends_at.unwrap_or(0), revision: string("rev")? })
    }

    /// Returns the value, unless it has expired.
    pub(crate) fn text(&self) -> Option<&str> {
        self.text.as_deref().filter(|_| self.ends_at > wall_micros())
    }

    pub(crate) fn was_written_as(&self, revision: LeaseId) -> bool {
        self.revision.as_ref().is_some_and(|last| *last == revision.to_string())
    }
}

impl Change {
    /// Sets a value, whatever it was before.
    pub(crate) fn set_value(value: &str, keep: Ttl, revision: LeaseId) -> Self {
        let (ends_at, purge) = match keep.duration() {
            Some(keep) => (wall_micros().saturating_add(ceil_micros(keep)), purge_at()),
            None => (YEAR_9999 * 1_000_000, number(YEAR_9999)),
        };
        let values = values([
            (":val", text(value)),
            (":ends", number(ends_at)),
            (":rev", text(revision.to_string())),
            (":fmt", number(FORMAT)),
            (":purge", purge),
        ]);
        let update = format!("SET val = :val, ends_at = :ends, rev = :rev, fmt = :fmt, {PURGE_AT} = :purge");
        Change { update, condition: FORMAT_IS_KNOWN.to_owned(), values }
    }

    /// Deletes a value. Its item remains until DynamoDB deletes it, so a service does not need the `DeleteItem`
    /// permission.
    pub(crate) fn delete_value(revision: LeaseId) -> Self {
        let values = values([(":rev", text(revision.to_string())), (":fmt", number(FORMAT)), (":purge", purge_at())]);
        let update = format!("SET rev = :rev, fmt = :fmt, {PURGE_AT} = :purge REMOVE val, ends_at");
        Change { update, condition: FORMAT_IS_KNOWN.to_owned(), values }
    }

    /// Adds the condition that nobody has changed the value since it was read.
    pub(crate) fn if_unchanged(mut self, seen: &StoredValue) -> Self {
        match &seen.revision {
            Some(revision) => {
                self.values.insert(":seen".to_owned(), text(revision));
                self.condition.push_str(" AND rev = :seen");
            }
            None => self.condition.push_str(" AND attribute_not_exists(rev)"),
        }
        self
    }
}
