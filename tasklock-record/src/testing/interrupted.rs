//! [`Interrupted`]: a store whose next write loses its reply, or arrives late.

use std::sync::Mutex;

use tasklock_core::{
    __private::lock,
    backend::{BackendError, StepResult},
};

use super::writes::written;
use crate::{
    record::Record,
    store::{Page, RecordStore, Reply, StoreTime, Stored, Write},
};

pub(super) struct Interrupted<S: RecordStore> {
    pub(super) store: S,
    state: Mutex<State<S::Version>>,
}

pub(super) enum State<V> {
    Healthy,
    LoseNextReply,
    DelayNextWrite,
    /// A write that awaits delivery, with its expected version. The version is `None` for a create.
    Delayed(Record, Option<V>),
}

impl<S: RecordStore> Interrupted<S> {
    pub(super) fn new(store: S) -> Self {
        Interrupted { store, state: Mutex::new(State::Healthy) }
    }

    /// Sets the state, and returns the previous one.
    pub(super) fn set(&self, state: State<S::Version>) -> State<S::Version> {
        std::mem::replace(&mut lock(&self.state), state)
    }

    /// Lets the delayed write arrive, and returns whether it has succeeded.
    pub(super) async fn deliver(&self) -> bool {
        let State::Delayed(record, version) = self.set(State::Healthy) else { panic!("no write was delayed") };
        written(self.send(&record, version.as_ref()).await).is_some()
    }

    async fn send(&self, record: &Record, version: Option<&S::Version>) -> StepResult<Reply<Write<S::Version>>> {
        match version {
            Some(version) => self.store.replace(record, version).await,
            None => self.store.create(record).await,
        }
    }

    async fn write(&self, record: &Record, version: Option<&S::Version>) -> StepResult<Reply<Write<S::Version>>> {
        match self.set(State::Healthy) {
            State::LoseNextReply => drop(self.send(record, version).await?),
            State::DelayNextWrite => drop(self.set(State::Delayed(record.clone(), version.cloned()))),
            other => {
                self.set(other);
                return self.send(record, version).await;
            }
        }
        Err(BackendError::unknown("the test has interrupted this write"))
    }
}

impl<S: RecordStore> RecordStore for Interrupted<S> {
    type Version = S::Version;

    async fn read(&self, key: &str) -> StepResult<Reply<Option<Stored<S::Version>>>> {
        self.store.read(key).await
    }

    async fn create(&self, record: &Record) -> StepResult<Reply<Write<S::Version>>> {
        self.write(record, None).await
    }

    async fn replace(&self, record: &Record, version: &S::Version) -> StepResult<Reply<Write<S::Version>>> {
        self.write(record, Some(version)).await
    }

    async fn list(&self, prefix: &str, from: Option<&str>) -> StepResult<Page> {
        self.store.list(prefix, from).await
    }

    async fn time(&self) -> StepResult<Option<StoreTime>> {
        self.store.time().await
    }
}
