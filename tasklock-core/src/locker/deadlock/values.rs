//! The edges at the store: the short-lived value `KEY\nwaits` of a lock whose holder waits.
//!
//! A value has one line for each wait under that lock. Tabs separate the fields:
//!
//! ```text
//! ID of the wait    counter    fail or log    wanted key without the prefix    holder
//! ```
//!
//! The line of an edge with a limit begins with two more fields: `wait` or `max_hold`, and the time of the limit. If
//! the lines do not fit, the value ends with the line `more`, and continues in the *pages* `KEY\nwaits/1`,
//! `KEY\nwaits/2` and so on.
//!
//! Readers skip further fields, and lines that they do not understand.

use std::time::Duration;

use super::edge::{Edge, Limit, LimitKind};
use crate::{
    backend::{
        ValueChange,
        erased::gone,
        value_store::{MAX_VALUE_BYTES, When},
    },
    driver::questions::QueryOptions,
    error::lock_error::LockError,
    locker::locker::Locker,
    model::{
        holder::Blocked,
        key::name::{IntoKey as _, Key, Prefix},
        lease_id::LeaseId,
    },
    runtime::escape::Escaped,
};

/// The characters of a holder's name that a value keeps.
const LONGEST_NAME: usize = 200;
/// The last line of each page but the last.
const MORE: &str = "more\n";

/// Whether the store can have short-lived values.
pub(super) fn exist_at(locker: &Locker) -> bool {
    locker.driver().backend().extensions().values.is_some_and(|values| values.frees_space())
}

/// Returns the edges that a holder of this lock has written. They may have ended since.
pub(super) async fn read(locker: &Locker, held: &Key) -> Result<Vec<Edge>, LockError> {
    let mut edges = Vec::new();
    for page in 0.. {
        let text = get(locker, key_of(held, page)).await?.unwrap_or_default();
        edges.extend(text.lines().filter_map(|line| decode(line, held, locker.prefix())));
        if text.lines().next_back() != Some(MORE.trim_end()) {
            break;
        }
    }
    Ok(edges)
}

/// Writes the pages, last page first. So a reader never continues from a newer page to an older one, which the proof of
/// a cycle relies on.
pub(super) async fn write(locker: &Locker, held: &Key, pages: Vec<String>, keep: Duration) -> Result<(), LockError> {
    for (page, text) in pages.into_iter().enumerate().rev() {
        let to = Some((text, keep.into()));
        change(locker, key_of(held, page), ValueChange::new(When::Always, to)).await?;
    }
    Ok(())
}

/// Deletes the pages, unless a later holder has replaced them. After an error, they expire.
pub(super) async fn delete(locker: &Locker, held: Key, pages: Vec<String>) -> Result<(), LockError> {
    for (page, text) in pages.into_iter().enumerate() {
        change(locker, key_of(&held, page), ValueChange::new(When::Equal(text), None)).await?;
    }
    Ok(())
}

pub(super) async fn get(locker: &Locker, key: Key) -> Result<Option<String>, LockError> {
    let text = locker.driver().ask_as(QueryOptions::optional(), |store| async move {
        store.extensions().values.ok_or_else(gone)?.value(&key).await
    });
    text.await
}

pub(super) async fn change(locker: &Locker, key: Key, change: ValueChange) -> Result<bool, LockError> {
    let changed = locker.driver().ask_as(QueryOptions::optional(), |store| async move {
        store.extensions().values.ok_or_else(gone)?.change(&key, &change).await
    });
    changed.await
}

fn key_of(held: &Key, page: usize) -> Key {
    if page == 0 { held.part("waits") } else { held.part(&format!("waits/{page}")) }
}

/// Returns the pages for these edges.
pub(super) fn encode<'a>(edges: impl Iterator<Item = &'a Edge>) -> Vec<String> {
    let mut pages: Vec<String> = Vec::new();
    for line in edges.map(line) {
        match pages.last_mut() {
            Some(page) if page.len() + line.len() + MORE.len() <= MAX_VALUE_BYTES => page.push_str(&line),
            Some(full) => {
                full.push_str(MORE);
                pages.push(line);
            }
            None => pages.push(line),
        }
    }
    debug_assert!(pages.iter().all(|page| page.len() <= MAX_VALUE_BYTES), "a key and a name fit into one page");
    pages
}

fn line(Edge { wait, count, may_fail, limit, blocked: Blocked { holder, wants, .. } }: &Edge) -> String {
    let limit = match limit {
        None => String::new(),
        Some(Limit { at, kind: LimitKind::Wait }) => format!("wait\t{at}\t"),
        Some(Limit { at, kind: LimitKind::MaxHold }) => format!("max_hold\t{at}\t"),
    };
    let ending = if *may_fail { "fail" } else { "log" };
    format!("{limit}{wait}\t{count}\t{ending}\t{wants}\t{holder:.LONGEST_NAME$}\n")
}

fn decode(line: &str, held: &Key, prefix: &Prefix) -> Option<Edge> {
    let fields: Vec<_> = line.split('\t').collect();
    let (limit, fields) = match &fields[..] {
        ["wait", at, rest @ ..] => (Some(Limit { at: at.parse().ok()?, kind: LimitKind::Wait }), rest),
        ["max_hold", at, rest @ ..] => (Some(Limit { at: at.parse().ok()?, kind: LimitKind::MaxHold }), rest),
        all => (None, all),
    };
    let [wait, count, ending, wants, holder, ..] = *fields else { return None };
    let wants = wants.into_key_in(prefix).ok()?;
    Some(Edge {
        wait: LeaseId::from_u128(u128::from_str_radix(wait, 16).ok()?),
        count: count.parse().ok()?,
        may_fail: ending == "fail",
        limit,
        blocked: Blocked { holder: Escaped(holder).to_string(), holds: held.clone(), wants },
    })
}

/// Checks that an edge survives a round trip, except for the name of its holder, which is shortened.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    let held = Key::stored("held");
    let Ok(prefix) = Prefix::new("") else { return };
    let Some(edge) = decode(text, &held, &prefix) else { return };
    let pages = encode([&edge].into_iter());
    let again = pages.iter().flat_map(|page| page.lines()).find_map(|line| decode(line, &held, &prefix));
    let facts = |edge: Edge| (edge.wait, edge.count, edge.may_fail, edge.limit, edge.blocked.wants);
    assert_eq!(again.map(facts), Some(facts(edge)));
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str = "000000000000000000000000000000ff\t3\tfail\tb c\tweb@host:7";

    fn edge(prefix: &Prefix, wants: &str, holder: &str) -> Edge {
        let holds = "a".into_key_in(prefix).unwrap();
        let blocked = Blocked { holder: holder.to_owned(), holds, wants: wants.into_key_in(prefix).unwrap() };
        Edge { wait: LeaseId::from_u128(255), count: 3, may_fail: true, limit: None, blocked }
    }

    #[test]
    fn the_format_is_frozen() {
        let prefix = Prefix::new("shop").unwrap();
        let edge = edge(&prefix, "b c", "web@host:7");
        let held = &edge.blocked.holds;
        assert_eq!(key_of(held, 0).as_str(), "shop:a\nwaits");
        assert_eq!(key_of(held, 1).as_str(), "shop:a\nwaits/1");
        assert_eq!(encode([&edge].into_iter()), [format!("{LINE}\n")]);
        assert_eq!(decode(&format!("{LINE}\tlater"), held, &prefix).as_ref(), Some(&edge));
        for wrong in ["", "ff\t3\tfail\tb", "x\t3\tfail\tb\tweb", "ff\t-3\tfail\tb\tweb", "ff\t3\tfail\t\x1b\tweb"] {
            assert_eq!(decode(wrong, held, &prefix), None, "{wrong:?}");
        }
        assert_eq!(decode("ff\t3\tlog\tb\t\x1b[2J", held, &prefix).unwrap().blocked.holder, r"\u001b[2J");
    }

    #[test]
    fn the_line_of_an_edge_with_a_limit_does_not_begin_with_an_id() {
        let prefix = Prefix::new("shop").unwrap();
        for (kind, name) in [(LimitKind::Wait, "wait"), (LimitKind::MaxHold, "max_hold")] {
            let edge = Edge { limit: Some(Limit { at: 17, kind }), ..edge(&prefix, "b c", "web@host:7") };
            let text = format!("{name}\t17\t{LINE}");
            assert_eq!(line(&edge), format!("{text}\n"));
            assert_eq!(decode(&text, &edge.blocked.holds, &prefix).as_ref(), Some(&edge));
            assert_eq!(decode(&format!("{name}\tsoon\t{LINE}"), &edge.blocked.holds, &prefix), None);
            assert!(u128::from_str_radix(name, 16).is_err());
        }
    }

    #[test]
    fn long_names_and_many_waits_fit_into_pages() {
        let edge = edge(&Prefix::new("").unwrap(), &"k".repeat(512), &"\u{1f512}".repeat(5_000));
        let pages = encode([&edge; 100].into_iter());
        assert_eq!(pages.len(), 34);
        assert!(pages[..33].iter().all(|page| page.len() <= MAX_VALUE_BYTES && page.ends_with("\nmore\n")));
        assert_eq!(pages[33], line(&edge));
    }
}
