//! [`Memory`]: the weakest store that the backend supports. Like S3, it has the content as the version, and whole
//! seconds.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tasklock_core::backend::{BackendError, StepResult};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use crate::{Page, Record, RecordStore, Reply, StoreTime, Stored, Write};

const PAGE: usize = 7;

#[derive(Clone)]
pub(super) struct Memory<const WATCHES: bool> {
    table: Arc<Mutex<Table>>,
    changed: watch::Sender<()>,
}

pub(super) struct Table {
    pub(super) records: BTreeMap<String, Record>,
    pub(super) reads: u32,
    pub(super) writes: u32,
    pub(super) has_time: bool,
    /// Added to the store's clock.
    pub(super) ahead: Duration,
    pub(super) refuses_watches: bool,
    pub(super) ignores_conditions: bool,
    pub(super) refuses_writes: bool,
    /// A write to a record fails if the write before it is younger.
    pub(super) pace: Duration,
    last_writes: BTreeMap<String, Instant>,
    /// How long the next read takes.
    pub(super) next_read: Duration,
    start: Instant,
}

impl Table {
    pub(super) fn reply<T>(&self, value: T, skew: Duration) -> Reply<T> {
        let seconds = 1_800_000_000 + (self.start.elapsed() + self.ahead + skew).as_secs();
        Reply::new(value, self.has_time.then(|| StoreTime::new(Duration::from_secs(seconds), Duration::from_secs(1))))
    }

    pub(super) fn read(&self, key: &str) -> Option<Stored<Record>> {
        self.records.get(key).map(|record| Stored::new(record.clone(), record.clone()))
    }

    /// A create has no version.
    pub(super) fn write(&mut self, record: &Record, version: Option<&Record>) -> Write<Record> {
        if self.records.get(record.key()) != version && !self.ignores_conditions {
            return Write::Conflict(None);
        }
        self.records.insert(record.key().to_owned(), record.clone());
        Write::Written(record.clone())
    }

    pub(super) fn delete(&mut self, key: &str, version: &Record) -> bool {
        self.records.get(key) == Some(version) && self.records.remove(key).is_some()
    }
}

impl<const WATCHES: bool> Memory<WATCHES> {
    pub(super) fn new() -> Self {
        let table = Table {
            records: BTreeMap::new(),
            reads: 0,
            writes: 0,
            has_time: true,
            ahead: Duration::ZERO,
            refuses_watches: false,
            ignores_conditions: false,
            refuses_writes: false,
            pace: Duration::ZERO,
            last_writes: BTreeMap::new(),
            next_read: Duration::ZERO,
            start: Instant::now(),
        };
        Memory { table: Arc::new(Mutex::new(table)), changed: watch::Sender::new(()) }
    }

    pub(super) fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap()
    }

    async fn write(&self, record: &Record, version: Option<&Record>) -> StepResult<Reply<Write<Record>>> {
        sleep(Duration::from_millis(1)).await;
        let mut table = self.table();
        table.writes += 1;
        if table.last_writes.get(record.key()).is_some_and(|last| last.elapsed() < table.pace) {
            return Err(BackendError::transient("too many writes"));
        }
        table.last_writes.insert(record.key().to_owned(), Instant::now());
        let is_refused = table.refuses_writes && version.is_some();
        let write = if is_refused { Write::Conflict(None) } else { table.write(record, version) };
        self.changed.send_replace(());
        Ok(table.reply(write, Duration::ZERO))
    }
}

impl<const WATCHES: bool> RecordStore for Memory<WATCHES> {
    type Version = Record;

    const WATCHES: bool = WATCHES;
    const DELETES: bool = true;

    async fn read(&self, key: &str) -> StepResult<Reply<Option<Stored<Record>>>> {
        let time = std::mem::take(&mut self.table().next_read);
        sleep(time.max(Duration::from_millis(1))).await;
        let mut table = self.table();
        table.reads += 1;
        Ok(table.reply(table.read(key), Duration::ZERO))
    }

    async fn create(&self, record: &Record) -> StepResult<Reply<Write<Record>>> {
        self.write(record, None).await
    }

    async fn replace(&self, record: &Record, version: &Record) -> StepResult<Reply<Write<Record>>> {
        self.write(record, Some(version)).await
    }

    async fn list(&self, _: &str, from: Option<&str>) -> StepResult<Page> {
        let table = self.table();
        let mut rest = table.records.range(from.unwrap_or_default().to_owned()..);
        let records = rest.by_ref().take(PAGE).map(|(_, record)| record.clone()).collect();
        Ok(Page::new(records, rest.next().map(|(key, _)| key.clone())))
    }

    async fn delete(&self, key: &str, version: &Record) -> StepResult<bool> {
        Ok(self.table().delete(key, version))
    }

    async fn watch(&self, key: &str, since: &Record, changed: &(dyn Fn(Stored<Record>) + Sync)) -> StepResult<()> {
        if self.table().refuses_watches {
            return Err(BackendError::fatal("no right to watch"));
        }
        let mut changes = self.changed.subscribe();
        let mut last = since.clone();
        loop {
            let Some(present) = self.table().read(key) else { return Ok(()) };
            if present.record != last {
                last = present.record.clone();
                changed(present);
            }
            changes.changed().await.unwrap();
        }
    }
}
