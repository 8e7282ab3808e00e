//! [`Table`]: a store of records in memory, for tests on paused time.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use tasklock::backend::StepResult;
use tasklock_record::{Page, Record, Reply, StoreTime, Stored, Write};
use tokio::time::Instant;

/// What a rejected write returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Conflicts {
    /// The present record, as on etcd.
    WithRecord,
    /// No record, as on Kubernetes and S3.
    Bare,
}

/// The server's side of a [`RecordStore`](tasklock_record::RecordStore). A test adds its network.
#[derive(Debug)]
pub struct Table {
    records: Mutex<HashMap<String, Record>>,
    start: Instant,
    conflicts: Conflicts,
}

#[allow(clippy::missing_panics_doc, clippy::missing_errors_doc)]
impl Table {
    /// An empty table.
    #[must_use]
    pub fn new(conflicts: Conflicts) -> Arc<Self> {
        Arc::new(Table { records: Mutex::default(), start: Instant::now(), conflicts })
    }

    /// Returns the record of this key.
    pub fn read(&self, key: &str) -> StepResult<Reply<Option<Stored<u128>>>> {
        self.reply(self.stored(key))
    }

    /// Writes the record if it has this version. A create has no version.
    pub fn write(&self, record: Record, version: Option<u128>) -> StepResult<Reply<Write<u128>>> {
        let present = self.stored(record.key());
        if present.as_ref().map(|present| present.version) != version {
            return self.reply(Write::Conflict(present.filter(|_| self.conflicts == Conflicts::WithRecord)));
        }
        let written = record.write_id();
        self.records.lock().unwrap().insert(record.key().to_owned(), record);
        self.reply(Write::Written(written))
    }

    /// Returns all records.
    #[must_use]
    pub fn list(&self) -> Page {
        Page::new(self.records.lock().unwrap().values().cloned().collect(), None)
    }

    fn stored(&self, key: &str) -> Option<Stored<u128>> {
        self.records.lock().unwrap().get(key).map(|record| Stored::new(record.clone(), record.write_id()))
    }

    fn reply<T>(&self, value: T) -> StepResult<Reply<T>> {
        let now = Duration::from_secs(1_800_000_000 + self.start.elapsed().as_secs());
        Ok(Reply::new(value, Some(StoreTime::new(now, Duration::from_secs(1)))))
    }
}
