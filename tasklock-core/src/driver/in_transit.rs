//! [`InTransit`]: the operations that run in the background on each key, so that a later call can wait for them.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

use tokio_util::sync::CancellationToken;

use crate::{model::key::name::Key, runtime::mutex::lock};

/// The number of keys for which an empty table keeps its memory.
const KEPT_CAPACITY: usize = 64;

/// A table of operations in progress. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct InTransit(Arc<SharedTable>);

#[derive(Default)]
struct SharedTable {
    /// Lets a look-up skip the mutex, which all keys share, while the table is empty.
    has_operations: AtomicBool,
    table: Mutex<OperationTable>,
}

#[derive(Default)]
struct OperationTable {
    last_number: u64,
    /// Each token is cancelled when its operation ends.
    by_key: HashMap<Key, BTreeMap<u64, CancellationToken>>,
}

/// One operation. Dropping this value ends it, and wakes the tasks that wait for it.
pub(crate) struct TransitMark {
    all: InTransit,
    key: Key,
    number: u64,
    pub(crate) ended: CancellationToken,
}

/// A cut-off point: the number of the newest operation when `InTransit::preceding` was called.
#[derive(Clone, Copy)]
pub(crate) struct Preceding(u64);

impl InTransit {
    pub(crate) fn mark(&self, key: &Key) -> TransitMark {
        let ended = CancellationToken::new();
        let mut table = lock(&self.0.table);
        table.last_number += 1;
        let number = table.last_number;
        table.by_key.entry(key.clone()).or_default().insert(number, ended.clone());
        self.0.has_operations.store(true, Ordering::Release);
        TransitMark { all: self.clone(), key: key.clone(), number, ended }
    }

    /// Returns a cut-off point for `until_ended`, or `None` if none of these keys has an operation in progress.
    pub(crate) fn preceding(&self, keys: &[Key]) -> Option<Preceding> {
        if !self.0.has_operations.load(Ordering::Acquire) {
            return None;
        }
        let table = lock(&self.0.table);
        keys.iter().any(|key| table.by_key.contains_key(key)).then_some(Preceding(table.last_number))
    }

    /// Waits for the preceding operations on these keys. Later ones do not count, because they could starve the caller.
    pub(crate) async fn until_ended(&self, keys: &[Key], preceding: Preceding) {
        for key in keys {
            while let Some(ended) = self.newest(key, preceding) {
                ended.cancelled().await;
            }
        }
    }

    fn newest(&self, key: &Key, Preceding(last): Preceding) -> Option<CancellationToken> {
        let table = lock(&self.0.table);
        let (_, ended) = table.by_key.get(key)?.range(..=last).next_back()?;
        Some(ended.clone())
    }

    fn remove(&self, key: &Key, number: u64) {
        let by_key = &mut lock(&self.0.table).by_key;
        let Some(operations) = by_key.get_mut(key) else { return };
        operations.remove(&number);
        if operations.is_empty() {
            by_key.remove(key);
        }
        if by_key.is_empty() {
            by_key.shrink_to(KEPT_CAPACITY);
            self.0.has_operations.store(false, Ordering::Release);
        }
    }
}

impl Drop for TransitMark {
    fn drop(&mut self) {
        self.all.remove(&self.key, self.number);
        self.ended.cancel();
    }
}
