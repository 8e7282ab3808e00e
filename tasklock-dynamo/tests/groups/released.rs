//! [`Released`]: the protocol of the releases, which know no groups. Never change its expressions.

use std::time::Duration;

use serde_json::{Value, json};
use tasklock_core::backend::{LeaseId, wall_micros};
use tokio::time::Instant;

use crate::table::{Table, address};

pub(crate) struct Released {
    table: Table,
    /// `own` and `hb` as last seen, and since when.
    seen: Option<((Value, Value), Instant)>,
}

impl Released {
    pub(crate) fn new(table: &Table) -> Self {
        Released { table: table.clone(), seen: None }
    }

    /// Returns the token of a new grant.
    pub(crate) fn try_acquire(&mut self, me: LeaseId, ttl: Duration) -> Option<u64> {
        let mut values =
            json!({":me": text(me), ":zero": number(0), ":one": number(1), ":seed": number(wall_micros())});
        values[":ld"] = number(ttl.as_millis());
        values[":holder"] = json!({"M": {"name": {"S": "released"}}});
        let mut free = "attribute_not_exists(own)";
        if let Some((own, beat)) = self.stale_heartbeat() {
            free = "(attribute_not_exists(own) OR (own = :seen AND hb = :beat))";
            (values[":seen"], values[":beat"]) = (own, beat);
        }
        let update = "SET own = :me, hb = if_not_exists(hb, :zero) + :one, tok = if_not_exists(tok, :seed) + :one, \
                      holder = :holder, ld = :ld";
        let condition = format!("{free} AND NOT contains(gone, :me) AND NOT contains(gone_before, :me)");
        read_number(&self.write(update, &condition, values)?["Attributes"]["tok"])
    }

    pub(crate) fn renew(&self, me: LeaseId, ttl: Duration) -> bool {
        let values = json!({":me": text(me), ":one": number(1), ":ld": number(ttl.as_millis())});
        self.write("SET hb = hb + :one, ld = :ld", "own = :me", values).is_some()
    }

    pub(crate) fn release(&self, me: LeaseId) {
        self.write("REMOVE own", "own = :me", json!({":me": text(me)}));
    }

    pub(crate) fn break_lock(&self) {
        self.write("REMOVE own", "attribute_exists(own)", Value::Null);
    }

    /// Reads the item, with the checks of the releases.
    fn stale_heartbeat(&mut self) -> Option<(Value, Value)> {
        let item = self.table.item();
        let Some(own) = item["own"]["S"].as_str() else {
            self.seen = None;
            return None;
        };
        let is_id = own.len() == 32 && own.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        let has_numbers = read_number(&item["hb"]).is_some() && read_number(&item["tok"]) > Some(0);
        assert!(is_id && has_numbers && item["fmt"]["N"].as_str().is_none_or(|format| format == "1"), "{item}");
        let heartbeat = (item["own"].clone(), item["hb"].clone());
        let since =
            self.seen.take().filter(|(seen, _)| *seen == heartbeat).map_or_else(Instant::now, |(_, since)| since);
        self.seen = Some((heartbeat.clone(), since));
        (since.elapsed() >= Duration::from_millis(read_number(&item["ld"])?)).then_some(heartbeat)
    }

    /// Returns `None` if the write is refused, or has no reply.
    fn write(&self, update: &str, condition: &str, values: Value) -> Option<Value> {
        let mut request = address();
        (request["UpdateExpression"], request["ConditionExpression"]) = (update.into(), condition.into());
        request["ReturnValues"] = "ALL_NEW".into();
        if !values.is_null() {
            request["ExpressionAttributeValues"] = values;
        }
        let reply = self.table.send(request)?;
        reply.inspect_err(|error| assert!(error.to_json().contains("ConditionalCheckFailed"), "{error}")).ok()
    }
}

fn text(lease_id: LeaseId) -> Value {
    json!({"S": lease_id.to_string()})
}

fn number(value: impl ToString) -> Value {
    json!({"N": value.to_string()})
}

fn read_number(value: &Value) -> Option<u64> {
    value["N"].as_str()?.parse().ok()
}
