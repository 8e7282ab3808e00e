//! Divides the list of locks into pages.

use std::collections::BinaryHeap;

use tasklock_core::backend::{BackendError, Keys, StepResult};

use crate::error::LocalError;

/// The number of locks on one page.
const PAGE_SIZE: usize = 1000;

/// Returns one sorted page of the keys after `from` that begin with `prefix`. `list` returns all keys, in any order.
pub(super) async fn scan<I: Iterator<Item = String>>(
    list: impl FnOnce() -> Result<I, LocalError> + Send + 'static,
    prefix: &str,
    from: Option<&str>,
) -> StepResult<Keys> {
    let prefix = prefix.to_owned();
    let from = from.map(str::to_owned);
    // Reading a directory with many locks would block the runtime.
    let keys = tokio::task::spawn_blocking(move || list().map(|keys| page(keys, &prefix, from.as_deref()))).await;
    Ok(keys.map_err(|_| BackendError::transient("file: the runtime has shut down"))??)
}

fn page(keys: impl Iterator<Item = String>, prefix: &str, from: Option<&str>) -> Keys {
    let mut first = BinaryHeap::with_capacity(PAGE_SIZE + 1);
    for key in keys.filter(|key| key.starts_with(prefix) && from.is_none_or(|from| key.as_str() > from)) {
        first.push(key);
        if first.len() > PAGE_SIZE {
            first.pop();
        }
    }
    let keys = first.into_sorted_vec();
    let next = keys.last().filter(|_| keys.len() == PAGE_SIZE).cloned();
    Keys { keys, next }
}
