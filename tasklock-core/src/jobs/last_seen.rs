//! [`LastSeen`]: caches a value to avoid the read before a compare-and-swap.

use std::sync::Mutex;

use crate::runtime::mutex::lock;

/// The text of a value, as this run has last read or written it.
///
/// The text may be stale, so it serves only as the condition of a single write. After a conflict or an error, the run
/// reads the value from the store again.
#[derive(Default)]
pub(super) struct LastSeen(Mutex<Option<String>>);

impl LastSeen {
    pub(super) fn set(&self, text: &str) {
        *lock(&self.0) = Some(text.to_owned());
    }

    pub(super) fn take(&self) -> Option<String> {
        lock(&self.0).take()
    }
}
