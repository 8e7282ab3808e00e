//! The master of each slot of a cluster.

use std::sync::Arc;

use redis::Value;

use crate::layout::slot::{COUNT, Slot};

/// The master of each slot, as far as known.
#[derive(Clone, Debug)]
pub(crate) struct Map {
    /// Indices into `masters`, from 1; 0 for a slot without a master.
    slots: Box<[u16]>,
    masters: Vec<Arc<str>>,
    replicas: Vec<Arc<str>>,
}

impl Map {
    pub(crate) fn new() -> Self {
        Map { slots: vec![0; COUNT].into(), masters: Vec::new(), replicas: Vec::new() }
    }

    /// Parses the reply to `CLUSTER SLOTS` from the node at `asked`. An entry without a host gets the host of that
    /// address.
    pub(crate) fn parse(answer: &Value, asked: &str) -> Option<Self> {
        let Value::Array(ranges) = answer else { return None };
        let mut map = Self::new();
        for range in ranges {
            let Value::Array(range) = range else { return None };
            let [Value::Int(first), Value::Int(last), master, replicas @ ..] = range.as_slice() else { return None };
            let first = usize::try_from(*first).ok()?;
            let last = usize::try_from(*last).ok()?;
            if first > last || last >= COUNT {
                return None;
            }
            let place = map.place(&address(master, asked)?);
            map.slots[first..=last].fill(place);
            map.replicas.extend(replicas.iter().filter_map(|replica| address(replica, asked)).map(Arc::from));
        }
        map.replicas.sort_unstable();
        map.replicas.dedup();
        Some(map)
    }

    pub(crate) fn master(&self, slot: Slot) -> Option<&Arc<str>> {
        self.masters.get(usize::from(self.slots[slot.number()]).checked_sub(1)?)
    }

    /// Returns the same number for all slots of one master.
    pub(crate) fn number_of_master(&self, slot: Slot) -> usize {
        self.slots[slot.number()].into()
    }

    /// Notes the new master of a slot.
    pub(crate) fn moved(&mut self, slot: Slot, to: &str) {
        let place = self.place(to);
        self.slots[slot.number()] = place;
    }

    /// Returns every master, with one of its slots.
    pub(crate) fn masters(&self) -> Vec<(Arc<str>, Slot)> {
        let first = |place| self.slots.iter().position(|other| *other == place);
        let masters = (1..).zip(&self.masters);
        masters.filter_map(|(place, master)| Some((master.clone(), Slot::at(first(place)?)?))).collect()
    }

    /// Returns all masters and replicas.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Arc<str>> {
        self.masters.iter().chain(&self.replicas)
    }

    /// Returns the number of slots with a master.
    pub(crate) fn known(&self) -> usize {
        self.slots.iter().filter(|place| **place > 0).count()
    }

    fn place(&mut self, address: &str) -> u16 {
        let at = self.masters.iter().position(|known| **known == *address).unwrap_or_else(|| {
            self.masters.push(address.into());
            self.masters.len() - 1
        });
        // The index fits, because there are no more masters than slots.
        u16::try_from(at + 1).unwrap_or_default()
    }
}

/// Returns a node's `host:port`. A missing host defaults to the host of the queried node, `asked`.
fn address(node: &Value, asked: &str) -> Option<String> {
    let Value::Array(node) = node else { return None };
    let [host, Value::Int(port), ..] = node.as_slice() else { return None };
    let named = match host {
        Value::BulkString(host) => String::from_utf8_lossy(host).into_owned(),
        Value::SimpleString(host) => host.clone(),
        _ => String::new(),
    };
    let host = if named.is_empty() || named == "?" { host_of(asked) } else { &named };
    Some(format!("{host}:{port}"))
}

pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Parses the bytes as a RESP reply to `CLUSTER SLOTS`, and checks that each master serves the slot that is listed with
/// it.
#[cfg(any(test, fuzzing))]
pub fn fuzz(reply: &[u8]) {
    let Some(map) = redis::parse_redis_value(reply).ok().and_then(|answer| Map::parse(&answer, "seed:1")) else {
        return;
    };
    assert!(map.masters().iter().all(|(master, slot)| map.master(*slot) == Some(master)));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: i64, last: i64, host: &str, port: i64) -> Value {
        let node = Value::Array(vec![Value::BulkString(host.into()), Value::Int(port), Value::BulkString("id".into())]);
        Value::Array(vec![Value::Int(first), Value::Int(last), node.clone(), node])
    }

    fn at(number: usize) -> Slot {
        Slot::at(number).unwrap()
    }

    #[test]
    fn maps_are_read() {
        let answer = Value::Array(vec![range(0, 99, "a", 1), range(100, 200, "", 2), range(300, 300, "a", 1)]);
        let mut map = Map::parse(&answer, "asked.example:7").unwrap();
        let of = |map: &Map, slot| map.master(at(slot)).map(|master| master.to_string());
        assert_eq!(of(&map, 0), Some("a:1".to_owned()));
        assert_eq!(of(&map, 150), Some("asked.example:2".to_owned()));
        assert_eq!(of(&map, 250), None);
        assert_eq!(map.known(), 202);
        map.moved(at(250), "c:3");
        map.moved(at(300), "c:3");
        assert_eq!((of(&map, 250), of(&map, 300)), (Some("c:3".to_owned()), Some("c:3".to_owned())));
        let masters: Vec<_> =
            map.masters().into_iter().map(|(master, slot)| (master.to_string(), slot.number())).collect();
        assert_eq!(masters, [("a:1".to_owned(), 0), ("asked.example:2".to_owned(), 100), ("c:3".to_owned(), 250)]);
    }

    #[test]
    fn unexpected_answers_cause_no_panic() {
        for answer in [
            Value::Nil,
            Value::Array(vec![Value::Nil]),
            Value::Array(vec![range(5, 2, "a", 1)]),
            Value::Array(vec![range(0, 16_384, "a", 1)]),
            Value::Array(vec![range(-1, 1, "a", 1)]),
        ] {
            assert!(Map::parse(&answer, "h:1").is_none());
        }
        assert_eq!(Map::parse(&Value::Array(Vec::new()), "h:1").map(|map| map.known()), Some(0));
    }
}
