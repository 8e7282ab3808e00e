//! [`RecentValues`]: saves the read before a change of a value.
//!
//! A write demands the revision that it has seen. So a stale entry only costs a rejected write, and is never an answer to a caller.

use std::{collections::VecDeque, sync::Mutex, time::Duration};

use tasklock_core::{__private::lock, When, backend::Mono};

use crate::layout::value::StoredValue;

/// Enough for the records of twenty jobs that run at a time.
const MOST: usize = 64;
/// After this time, the value has probably changed. The connection may have died, too, and only a read can be repeated then.
const FRESH: Duration = Duration::from_secs(1);

/// The values that this client has last read or written, the oldest first.
#[derive(Default)]
pub(super) struct RecentValues(Mutex<VecDeque<Entry>>);

struct Entry {
    key: String,
    value: StoredValue,
    seen: Mono,
}

impl RecentValues {
    pub(super) fn keep(&self, key: String, value: StoredValue, now: Mono) {
        let mut entries = lock(&self.0);
        entries.retain(|entry| entry.key != key);
        if entries.len() == MOST {
            entries.pop_front();
        }
        entries.push_back(Entry { key, value, seen: now });
    }

    /// Returns a value that meets the condition, and is probably still stored: it is fresh, or the caller expects exactly its text.
    pub(super) fn take(&self, key: &str, when: &When, now: Mono) -> Option<StoredValue> {
        let mut entries = lock(&self.0);
        let position = entries.iter().position(|entry| entry.key == key)?;
        let Entry { value, seen, .. } = entries.remove(position)?;
        let is_likely = matches!(when, When::Equal(_)) || now.since(seen) <= FRESH;
        (is_likely && when.holds(value.text())).then_some(value)
    }
}
