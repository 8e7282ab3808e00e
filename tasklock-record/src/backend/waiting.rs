//! How a waiter learns of its turn: by a watch, or by polls.

use std::{future::pending, sync::Mutex, time::Duration};

use tasklock_core::{
    __private::{lock, warn},
    backend::{AcquireReply, Busy, Mono, Request},
};
use tokio::time::sleep;

use super::{slots::Slot, writer::Writer};
use crate::{protocol::Draft, store::RecordStore};

/// The shortest interval between two polls, for each position in the queue.
const POLL_STEP: Duration = Duration::from_millis(25);
/// The longest interval between two polls. A waiter must poll several times before its provisional grant expires.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After the store has refused a watch, waiters poll for this time.
const WATCH_RETRY_DELAY: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Waiting {
    watch_refused: Mutex<Option<Mono>>,
}

impl Waiting {
    /// Waits until another attempt would change the record, or until the cached record may be out of date.
    pub(super) async fn wait<S: RecordStore>(&self, writer: &Writer<S>, request: &Request) {
        let slot = writer.slot(request.key.as_str());
        let watch = async {
            if self.may_watch(writer.client.mono()) {
                self.watch(writer, &slot).await;
            }
            let interval = busy(writer, &slot, request).map(|busy| poll_interval(writer, &slot, &busy));
            sleep(interval.unwrap_or_default().min(MAX_POLL_INTERVAL)).await;
        };
        tokio::select! {
            biased;
            () = until_turn(writer, &slot, request) => {}
            () = watch => {}
        }
    }

    fn may_watch(&self, now: Mono) -> bool {
        lock(&self.watch_refused).is_none_or(|refused| now.since(refused) >= WATCH_RETRY_DELAY)
    }

    /// Watches the record for all waiters of this process. If the watching waiter is cancelled, the next one takes
    /// over.
    async fn watch<S: RecordStore>(&self, writer: &Writer<S>, slot: &Slot<S::Version>) {
        let _watcher = slot.watcher.lock().await;
        let client = &writer.client;
        let since = slot.known.borrow().cached.as_ref().map(|cached| cached.version.clone());
        let Some(since) = since.filter(|_| self.may_watch(client.mono())) else { return };
        let ended = client.store.watch(&slot.key, &since, &|stored| slot.note(Some(&stored), client.mono())).await;
        if let Some(error) = ended.err().filter(|error| !error.is_retryable())
            && lock(&self.watch_refused).replace(client.mono()).is_none()
        {
            warn(format_args!("waiters poll, because the store refuses to notify them: {error}"));
        }
    }
}

async fn until_turn<S: RecordStore>(writer: &Writer<S>, slot: &Slot<S::Version>, request: &Request) {
    let mut changes = slot.known.subscribe();
    while let Some(busy) = busy(writer, slot, request) {
        let expiry = async {
            match busy.retry_in {
                Some(left) => sleep(left).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            () = expiry => return,
        }
    }
}

/// Simulates an attempt on the cached record. Returns the reply if the lock is held and the attempt needs no write.
fn busy<S: RecordStore>(writer: &Writer<S>, slot: &Slot<S::Version>, request: &Request) -> Option<Busy> {
    let known = slot.known.borrow();
    let mut draft =
        Draft::new(&known.cached.as_ref()?.record, writer.client.now(), &writer.options, &known.observations);
    match draft.acquire(request) {
        Ok(AcquireReply::Busy(busy)) if !draft.needs_write() => Some(busy),
        _ => None,
    }
}

/// Returns the interval before a waiter's next poll. The first waiter polls most often, and the interval grows the longer one
/// holder keeps the lock.
pub(super) fn poll_interval<S: RecordStore>(writer: &Writer<S>, slot: &Slot<S::Version>, busy: &Busy) -> Duration {
    let unchanged = slot.known.borrow().observations.since_last_grant(writer.client.mono());
    let interval = busy.position.map(|position| (POLL_STEP * (position + 1)).max(unchanged / 4).min(MAX_POLL_INTERVAL));
    interval.into_iter().chain(busy.retry_in).min().unwrap_or(Duration::MAX)
}
