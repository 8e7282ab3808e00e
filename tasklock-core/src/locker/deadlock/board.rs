//! The board: a shared list at the store, in which lockers with many edges publish the locks that their searches have
//! reached.
//!
//! Only a lock that some body waits for can be in a cycle, but its holder does not know its waiters. So a locker with
//! many edges *marks* the remote locks of its graph on the board, and writes the edges of its own locks only if they
//! are marked.
//!
//! The board consists of the 32 short-lived values `PREFIX\nwanted/N`. The hash of a key selects the part, and gives a
//! mark of six hexadecimal digits. A part is a sequence of such marks. Writers add theirs by compare-and-swap, and
//! nobody removes any.
//!
//! A full part becomes `*`, which marks every key. It is not written again, so it expires and starts empty. A hash
//! collision, a stale mark or a full part therefore causes needless writes, but never hides a cycle.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::values;
use crate::{
    backend::{
        ValueChange,
        value_store::{MAX_VALUE_BYTES, When},
    },
    error::{backend_error::BackendError, lock_error::LockError},
    locker::locker::Locker,
    model::key::{
        hash::stable_hash,
        name::{Key, Prefix},
    },
};

const PART_BITS: u32 = 5;
/// The hexadecimal digits of a mark.
const DIGITS: usize = 6;
/// The text of a full part.
const EVERY_KEY: &str = "*";
/// How often one search tries to change a part that other lockers change, too.
const ATTEMPTS: usize = 4;

type Mark = u32;

/// The keys that one search marks and checks in one part of the board.
pub(super) struct Visit {
    part: u64,
    wanted: BTreeSet<Mark>,
    held: Vec<(Mark, Key)>,
}

/// Returns the visits that mark the `wanted` keys, and check the `held` ones.
pub(super) fn visits<'a>(wanted: impl Iterator<Item = &'a Key>, held: Vec<Key>) -> Vec<Visit> {
    let mut visits = BTreeMap::new();
    for (part, mark) in wanted.map(place) {
        visits.entry(part).or_insert_with(|| Visit::of(part)).wanted.insert(mark);
    }
    for key in held {
        let (part, mark) = place(&key);
        visits.entry(part).or_insert_with(|| Visit::of(part)).held.push((mark, key));
    }
    visits.into_values().collect()
}

impl Visit {
    fn of(part: u64) -> Self {
        Visit { part, wanted: BTreeSet::new(), held: Vec::new() }
    }

    /// Marks the wanted keys for the time `keep`, and returns the held keys that are marked.
    pub(super) async fn run(self, locker: &Locker, keep: Duration) -> Result<Vec<Key>, LockError> {
        let key = key_of(locker.prefix(), self.part);
        for _ in 0..ATTEMPTS {
            let text = values::get(locker, key.clone()).await?;
            if text.as_deref() == Some(EVERY_KEY) {
                return Ok(self.held.into_iter().map(|(_, key)| key).collect());
            }
            let marks = decode(text.as_deref().unwrap_or_default());
            if !self.wanted.is_empty() {
                // Write even without a new mark, because the write keeps the part from expiring.
                let to = Some((encode(&(&marks | &self.wanted)), keep.into()));
                let when = text.map_or(When::Absent, When::Equal);
                if !values::change(locker, key.clone(), ValueChange::new(when, to)).await? {
                    continue;
                }
            }
            return Ok(self.held.into_iter().filter(|(mark, _)| marks.contains(mark)).map(|(_, key)| key).collect());
        }
        Err(BackendError::transient("too many processes are changing the list of wanted keys at once").into())
    }
}

fn key_of(prefix: &Prefix, part: u64) -> Key {
    prefix.own_key(&format!("wanted/{part}"))
}

/// Returns the part and the mark of a key.
fn place(key: &Key) -> (u64, Mark) {
    // The multiplication lets the high bits depend on the whole name.
    let hash = stable_hash(key.name()).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let part = hash >> (u64::BITS - PART_BITS);
    let mark = (hash << PART_BITS) >> (u64::BITS as usize - 4 * DIGITS);
    (part, mark as Mark)
}

fn encode(marks: &BTreeSet<Mark>) -> String {
    if marks.len() * DIGITS > MAX_VALUE_BYTES {
        return EVERY_KEY.to_owned();
    }
    marks.iter().map(|mark| format!("{mark:0DIGITS$x}")).collect()
}

/// Parses the marks of a part, and skips invalid ones.
fn decode(text: &str) -> BTreeSet<Mark> {
    let mark = |digits: &[u8; DIGITS]| Mark::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
    text.as_bytes().as_chunks::<DIGITS>().0.iter().filter_map(mark).collect()
}

/// Checks that the marks parsed from any text survive a round trip.
#[cfg(any(test, fuzzing))]
pub fn fuzz(text: &str) {
    let marks = decode(text);
    let written = encode(&marks);
    assert!(written == EVERY_KEY || decode(&written) == marks);
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::{MemoryLock, model::key::name::IntoKey as _};

    const KEEP: Duration = Duration::from_secs(25);

    fn keys(name: &str, count: usize) -> Vec<Key> {
        (0..count).map(|number| Key::new(format!("{name}{number}")).unwrap()).collect()
    }

    async fn marked(locker: &Locker, wanted: &[Key], held: &[Key]) -> usize {
        let mut marked = 0;
        for visit in visits(wanted.iter(), held.to_vec()) {
            marked += visit.run(locker, KEEP).await.unwrap().len();
        }
        marked
    }

    #[test]
    fn the_format_is_frozen() {
        let prefix = Prefix::new("shop").unwrap();
        assert_eq!(key_of(&prefix, 31).as_str(), "shop:\nwanted/31");
        assert_eq!(place(&"job:7".into_key_in(&prefix).unwrap()), (12, 0x64_d530));
        assert_eq!(encode(&BTreeSet::from([0xab_cdef, 1])), "000001abcdef");
        assert_eq!(decode("000001no hex\u{e4}\u{e4}\u{e4}abcdef12"), BTreeSet::from([1, 0xab_cdef]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_board_marks_every_key_until_it_expires() {
        let locker = Locker::new(MemoryLock::new()).unwrap();
        let wanted = keys("wanted", 30_000);
        let others = keys("other", 100);
        marked(&locker, &wanted[..5_000], &[]).await;
        assert_eq!(marked(&locker, &[], &wanted[..5_000]).await, 5_000);
        assert_eq!(marked(&locker, &[], &others).await, 0);

        marked(&locker, &wanted, &[]).await;
        sleep(KEEP / 2).await;
        assert_eq!(marked(&locker, &wanted[..500], &others).await, 100);
        sleep(KEEP * 3 / 4).await;
        assert_eq!(marked(&locker, &[], &others).await, 0);
    }
}
