//! [`InTransit`]: the keys that tasks of this locker are parking or resuming.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use tokio_util::sync::CancellationToken;

use crate::{key::name::Key, mutex::lock};

/// Has a token for each transfer in progress, which is cancelled when that transfer ends.
#[derive(Clone, Default)]
pub(crate) struct InTransit(Arc<Mutex<HashMap<Key, Vec<CancellationToken>>>>);

/// One transfer, which ends when this is dropped.
pub(crate) struct TransferMark {
    all: InTransit,
    key: Key,
    ended: CancellationToken,
}

impl InTransit {
    pub(crate) fn mark(&self, key: &Key) -> TransferMark {
        let ended = CancellationToken::new();
        lock(&self.0).entry(key.clone()).or_default().push(ended.clone());
        TransferMark { all: self.clone(), key: key.clone(), ended }
    }

    pub(crate) fn has(&self, key: &Key) -> bool {
        lock(&self.0).contains_key(key)
    }

    /// Waits for the present transfers of a key. Later ones do not count, because they could starve the caller.
    pub(crate) async fn until_ended(&self, key: &Key) {
        let transfers = lock(&self.0).get(key).cloned().unwrap_or_default();
        for ended in transfers {
            ended.cancelled().await;
        }
    }
}

impl Drop for TransferMark {
    fn drop(&mut self) {
        self.ended.cancel();
        let mut keys = lock(&self.all.0);
        let Some(transfers) = keys.get_mut(&self.key) else { return };
        transfers.retain(|ended| !ended.is_cancelled());
        if transfers.is_empty() {
            keys.remove(&self.key);
        }
    }
}
