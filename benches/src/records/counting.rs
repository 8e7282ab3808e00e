//! An adapter that counts the calls of another.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tasklock::{
    backend::StepResult,
    record::{Page, Record, RecordStore, Reply, StoreTime, Stored, Write},
};

/// Each call that it counts is one request.
#[derive(Debug)]
pub(super) struct Counting<S> {
    store: S,
    calls: AtomicU64,
}

impl<S> Counting<S> {
    pub(super) fn new(store: S) -> Self {
        Counting { store, calls: AtomicU64::new(0) }
    }

    pub(super) fn calls(&self) -> u64 {
        self.calls.load(Relaxed)
    }

    fn counted(&self) -> &S {
        self.calls.fetch_add(1, Relaxed);
        &self.store
    }
}

impl<S: RecordStore> RecordStore for Counting<S> {
    type Version = S::Version;

    const NAME: &'static str = S::NAME;
    const WATCHES: bool = S::WATCHES;
    const DELETES: bool = S::DELETES;

    async fn read(&self, key: &str) -> StepResult<Reply<Option<Stored<S::Version>>>> {
        self.counted().read(key).await
    }

    async fn create(&self, record: &Record) -> StepResult<Reply<Write<S::Version>>> {
        self.counted().create(record).await
    }

    async fn replace(&self, record: &Record, version: &S::Version) -> StepResult<Reply<Write<S::Version>>> {
        self.counted().replace(record, version).await
    }

    async fn list(&self, prefix: &str, from: Option<&str>) -> StepResult<Page> {
        self.counted().list(prefix, from).await
    }

    async fn delete(&self, key: &str, version: &S::Version) -> StepResult<bool> {
        self.counted().delete(key, version).await
    }

    async fn watch(
        &self,
        key: &str,
        since: &S::Version,
        changed: &(dyn Fn(Stored<S::Version>) + Sync),
    ) -> StepResult<()> {
        self.counted().watch(key, since, changed).await
    }

    async fn time(&self) -> StepResult<Option<StoreTime>> {
        self.counted().time().await
    }
}
