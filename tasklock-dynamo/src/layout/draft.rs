//! [`Draft`]: builds a change from parts, each with its values. DynamoDB rejects a value that no expression uses.

use std::time::Duration;

use aws_sdk_dynamodb::types::AttributeValue;
use tasklock_core::{
    __private::ceil_millis,
    backend::{LeaseId, Request, wall_micros},
};

use super::item::{
    Change, FORMAT, FORMAT_IS_KNOWN, Heartbeat, Item, MAX_NUMBER, NOT_WITHDRAWN, NUMBERS_ARE_VALID, PURGE_AT,
    YEAR_9999, number, purge_at, text,
};

#[derive(Default)]
pub(super) struct Draft {
    set: Vec<String>,
    remove: Vec<String>,
    conditions: Vec<String>,
    values: Item,
}

impl Draft {
    pub(super) fn set(&mut self, assignments: impl Into<String>) -> &mut Self {
        self.set.push(assignments.into());
        self
    }

    pub(super) fn remove(&mut self, paths: impl Into<String>) -> &mut Self {
        self.remove.push(paths.into());
        self
    }

    pub(super) fn require(&mut self, condition: impl Into<String>) -> &mut Self {
        self.conditions.push(condition.into());
        self
    }

    pub(super) fn value(&mut self, name: impl Into<String>, value: AttributeValue) -> &mut Self {
        self.values.insert(name.into(), value);
        self
    }

    /// The part of an acquisition that a single holder and a new group have in common. The caller adds the value
    /// `:holder`.
    pub(super) fn take_lock(&mut self, request: &Request, stale: Option<Heartbeat>) -> &mut Self {
        self.set("hb = if_not_exists(hb, :zero) + :one, tok = if_not_exists(tok, :seed) + :one, fmt = :fmt, holder = :holder");
        self.value(":one", number(1)).value(":seed", number(wall_micros()));
        if let Some(stale) = stale {
            self.require("(attribute_not_exists(own) OR (own = :seen AND hb = :beat))");
            self.value(":seen", text(stale.lease_id.to_string())).value(":beat", number(stale.count));
        } else {
            self.require("attribute_not_exists(own)");
        }
        self.may_grant(request.lease_id).store_ttl(request.ttl.duration())
    }

    pub(super) fn may_grant(&mut self, lease_id: LeaseId) -> &mut Self {
        self.require(NOT_WITHDRAWN).value(":me", text(lease_id.to_string()));
        self.require(FORMAT_IS_KNOWN).value(":fmt", number(FORMAT));
        self.require(NUMBERS_ARE_VALID).value(":zero", number(0)).value(":most", number(MAX_NUMBER))
    }

    /// Stores the ttl, and the time at which DynamoDB may delete the item.
    pub(super) fn store_ttl(&mut self, ttl: Option<Duration>) -> &mut Self {
        match ttl {
            Some(ttl) => self.set("ld = :ld").value(":ld", number(ceil_millis(ttl))).value(":purge", purge_at()),
            None => self.remove("ld").value(":purge", number(YEAR_9999)),
        };
        self.set(format!("{PURGE_AT} = :purge"))
    }

    pub(super) fn finish(self) -> Change {
        let clauses = [("SET", self.set), ("REMOVE", self.remove)].into_iter().filter(|(_, parts)| !parts.is_empty());
        let update: Vec<_> = clauses.map(|(verb, parts)| format!("{verb} {}", parts.join(", "))).collect();
        Change { update: update.join(" "), condition: self.conditions.join(" AND "), values: self.values }
    }
}
