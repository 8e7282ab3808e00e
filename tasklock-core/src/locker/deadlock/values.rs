//! The edges at the store: one short-lived value for each lock whose holder waits.
//!
//! A value has one line for each wait under that lock. Tabs separate the fields:
//!
//! ```text
//! ID of the wait    counter    fail or log    wanted key without the prefix    holder
//! ```
//!
//! Readers skip further fields, and lines that they do not understand.

use std::{collections::HashMap, sync::atomic::Ordering, time::Duration};

use super::{
    edge::Edge,
    waits::{self, Wait},
};
use crate::{
    backend::{
        ValueChange,
        erased::gone,
        value_store::{MOST, When},
    },
    driver::questions::Asking,
    error::LockError,
    escape::Escaped,
    holder::Blocked,
    key::name::{IntoKey as _, Key, Prefix},
    lease_id::LeaseId,
    locker::locker::Locker,
};

/// One wait writes values for at most this many locks.
const MOST_LOCKS: usize = 64;
/// The characters of a holder's name that a value keeps.
const LONGEST_NAME: usize = 200;

/// The values that one wait has written, by the key of their lock.
#[derive(Default)]
pub(super) struct Written(HashMap<Key, String>);

impl Written {
    /// Writes the edges of the locks that `wait` keeps at its own store.
    pub(super) async fn write(&mut self, wait: &Wait, keep: Duration) -> Result<(), LockError> {
        let (locker, driver) = (&wait.locker, wait.locker.driver().id());
        let held = wait.bodies.kept().filter(|(of, _)| *of == driver).map(|(_, lease)| lease.key().clone());
        for held in held.take(MOST_LOCKS).collect::<Vec<_>>() {
            let waits = waits::under(locker, &held).into_iter().filter(|(wait, _)| wait.locker.driver().id() == driver);
            let text = encode(waits.map(|(_, edge)| edge));
            if !text.is_empty() {
                self.0.insert(held.clone(), text.clone());
                change(locker, &held, ValueChange { when: When::Always, to: Some((text, keep.into())) }).await?;
            }
        }
        wait.count.fetch_add(1, Ordering::AcqRel);
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Deletes the values, unless later waits have replaced them. After an error, they expire.
    pub(super) async fn delete(self, locker: &Locker) -> Result<(), LockError> {
        for (held, text) in self.0 {
            change(locker, &held, ValueChange { when: When::Equal(text), to: None }).await?;
        }
        Ok(())
    }
}

/// Whether the store can have short-lived values.
pub(super) fn exist_at(locker: &Locker) -> bool {
    locker.driver().backend().extensions().values.is_some_and(|values| values.frees_space())
}

/// Returns the edges that a holder of this lock has written. They may have ended since.
pub(super) async fn read(locker: &Locker, held: &Key) -> Result<Vec<Edge>, LockError> {
    let key = key_of(held);
    let text = locker.driver().ask_as(Asking::optional(), |store| async move {
        store.extensions().values.ok_or_else(gone)?.value(&key).await
    });
    Ok(text.await?.unwrap_or_default().lines().filter_map(|line| decode(line, held, locker.prefix())).collect())
}

async fn change(locker: &Locker, held: &Key, change: ValueChange) -> Result<bool, LockError> {
    let key = key_of(held);
    let changed = locker.driver().ask_as(Asking::optional(), |store| async move {
        store.extensions().values.ok_or_else(gone)?.change(&key, &change).await
    });
    changed.await
}

fn key_of(held: &Key) -> Key {
    held.part("waits")
}

/// Leaves out the edges that do not fit.
fn encode(edges: impl Iterator<Item = Edge>) -> String {
    let mut text = String::new();
    for Edge { wait, count, may_fail, blocked: Blocked { holder, wants, .. } } in edges {
        let ending = if may_fail { "fail" } else { "log" };
        let line = format!("{wait}\t{count}\t{ending}\t{wants}\t{holder:.LONGEST_NAME$}\n");
        if text.len() + line.len() > MOST {
            break;
        }
        text.push_str(&line);
    }
    text
}

fn decode(line: &str, held: &Key, prefix: &Prefix) -> Option<Edge> {
    let [wait, count, ending, wants, holder, ..] = line.split('\t').collect::<Vec<_>>()[..] else { return None };
    let (holder, wants) = (Escaped(holder).to_string(), wants.into_key_in(prefix).ok()?);
    Some(Edge {
        wait: LeaseId::from_u128(u128::from_str_radix(wait, 16).ok()?),
        count: count.parse().ok()?,
        may_fail: ending == "fail",
        blocked: Blocked { holder, holds: held.clone(), wants },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edge(prefix: &Prefix, wants: &str, holder: &str) -> Edge {
        let (holds, wants) = ("a".into_key_in(prefix).unwrap(), wants.into_key_in(prefix).unwrap());
        let blocked = Blocked { holder: holder.to_owned(), holds, wants };
        Edge { wait: LeaseId::from_u128(255), count: 3, may_fail: true, blocked }
    }

    #[test]
    fn the_format_is_frozen() {
        let prefix = Prefix::new("shop").unwrap();
        let edge = edge(&prefix, "b c", "web@host:7");
        let (line, held) = ("000000000000000000000000000000ff\t3\tfail\tb c\tweb@host:7", &edge.blocked.holds);
        assert_eq!(key_of(held).as_str(), "shop:a\nwaits");
        assert_eq!(encode([edge.clone()].into_iter()), format!("{line}\n"));
        assert_eq!(decode(&format!("{line}\tlater"), held, &prefix).as_ref(), Some(&edge));
        for wrong in ["", "ff\t3\tfail\tb", "x\t3\tfail\tb\tweb", "ff\t-3\tfail\tb\tweb", "ff\t3\tfail\t\x1b\tweb"] {
            assert_eq!(decode(wrong, held, &prefix), None, "{wrong:?}");
        }
        assert_eq!(decode("ff\t3\tlog\tb\t\x1b[2J", held, &prefix).unwrap().blocked.holder, r"\u001b[2J");
    }

    #[test]
    fn long_names_and_many_waits_fit_into_a_value() {
        let edge = edge(&Prefix::new("").unwrap(), &"k".repeat(512), &"\u{1f512}".repeat(5_000));
        let text = encode(vec![edge; 100].into_iter());
        assert!(text.len() <= MOST && text.lines().count() == 3, "{}", text.len());
    }
}
