//! [`Client`]: the store, with time limits for its requests, and its clock.

use std::{
    future::Future,
    sync::{Mutex, OnceLock},
    time::Duration,
};

use tasklock_core::{
    __private::{lock, reply_within},
    backend::{Applied, BackendError, Clock, Mono, StepResult},
};

use crate::{
    clock::{Now, StoreClock},
    store::{RecordStore, Reply, Stored},
};

/// The longest time for one request, unless the core knows that the store is slow.
const REQUEST_LIMIT: Duration = Duration::from_secs(10);
/// The least time between two calls of [`RecordStore::time`], once one of them has succeeded.
const TIME_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Client<S> {
    pub(super) store: S,
    clock: OnceLock<Clock>,
    store_clock: Mutex<StoreClock>,
    /// When [`RecordStore::time`] was last called, and whether it returned a time.
    time_requested: Mutex<Option<(Mono, bool)>>,
}

impl<S: RecordStore> Client<S> {
    pub(super) fn new(store: S) -> Self {
        Client { store, clock: OnceLock::new(), store_clock: Mutex::default(), time_requested: Mutex::default() }
    }

    pub(super) fn mono(&self) -> Mono {
        self.clock.get_or_init(Clock::current).now()
    }

    pub(super) fn now(&self) -> Now {
        lock(&self.store_clock).now(self.mono())
    }

    /// Requests the store's time, if the last reading is old. Returns `false` if only the reply to a read can bring it.
    pub(super) async fn update_time(&self) -> StepResult<bool> {
        let now = self.mono();
        if lock(&self.store_clock).is_fresh(now) {
            return Ok(true);
        }
        let last = *lock(&self.time_requested);
        if last.is_none_or(|(requested, _)| now.since(requested) >= TIME_INTERVAL) {
            // If this request hangs, the next renewal goes on with the old reading.
            *lock(&self.time_requested) = last.map(|(_, has_time)| (now, has_time));
            match self.send(async { self.store.time().await.map(|time| Reply::new(time.is_some(), time)) }).await {
                Ok((has_time, _)) => *lock(&self.time_requested) = Some((now, has_time)),
                Err(error) if last.is_none() => return Err(without_effect(error)),
                Err(_) => {}
            }
        }
        let has_time = lock(&self.time_requested).is_some_and(|(_, has_time)| has_time);
        Ok(has_time || !lock(&self.store_clock).is_known())
    }

    pub(super) async fn read(&self, key: &str) -> StepResult<Option<Stored<S::Version>>> {
        let (stored, _) = self.send(self.store.read(key)).await.map_err(without_effect)?;
        match stored {
            Some(stored) if stored.record.key() != key => Err(BackendError::fatal(format!(
                "the record for {key:?} belongs to the lock {:?}: give each lock its own name in the store",
                stored.record.key()
            ))),
            stored => Ok(stored),
        }
    }

    /// Sends a request with a time limit. Returns the reply, and how far the store's clock was ahead of the estimate.
    pub(super) async fn send<T>(
        &self,
        request: impl Future<Output = StepResult<Reply<T>>>,
    ) -> StepResult<(T, Duration)> {
        let sent = self.mono();
        let Reply { value, time } = with_timeout(request).await?;
        let jump = time.map(|time| lock(&self.store_clock).note(time, sent, self.mono()));
        Ok((value, jump.unwrap_or_default()))
    }
}

pub(super) async fn with_timeout<T>(request: impl Future<Output = StepResult<T>>) -> StepResult<T> {
    let silent = || Err(BackendError::unknown(format!("the store has not answered within {REQUEST_LIMIT:?}")));
    reply_within(REQUEST_LIMIT, request).await.unwrap_or_else(silent)
}

/// Turns an unknown outcome into a transient error, so that core need not withdraw anything. Use it only for requests
/// that change no lock, whether or not they arrive.
pub(super) fn without_effect(error: BackendError) -> BackendError {
    match error.applied() {
        Applied::Unknown => error.to_transient(),
        Applied::No => error,
    }
}
