//! The tower layer, in servers on loopback and with real clients. The test itself plays the handler: see [`Visit`].

#![cfg(unix)]

mod grpc;
mod guards;
mod manual;
mod overload;
mod readiness;
mod requests;
mod streams;
mod uploads;
mod web;

use std::time::Duration;

use tasklock::{
    Lease, Locker, MemoryLock,
    testing::{Faults, Faulty},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

/// Longer than anything here takes: reaching it means that something hangs.
const PATIENCE: Duration = Duration::from_secs(60);
/// A delay of releases, during which a client would see the lock still held.
const SLOW: Duration = Duration::from_millis(100);
/// The key of the tenant `acme`.
const KEY: &str = "tenant:acme";

/// The lockers of two instances that share a store.
struct Lockers {
    server: Locker,
    /// The faults of the server's calls to the store.
    faults: Faults,
    other: Locker,
}

impl Lockers {
    fn new() -> Self {
        let store = MemoryLock::new();
        let (faulty, faults) = Faulty::new(store.clone());
        let server = Locker::new(faulty).expect("a locker");
        let other = Locker::new(store).expect("a locker");
        Lockers { server, faults, other }
    }

    async fn is_held(&self) -> bool {
        self.other.inspect(KEY).await.expect("an answer").holder.is_some()
    }

    async fn until_free(&self) {
        until(async || !self.is_held().await).await;
    }

    async fn until_waiting_keys(&self, keys: usize) {
        until(async || self.server.stats().queued_keys == keys).await;
    }
}

/// A request that has reached its handler. The handler waits until the test replies.
struct Visit<R> {
    /// The lease in the request's extensions.
    lease: Option<Lease>,
    /// The result of `tasklock::current()` in the handler.
    current: Option<Lease>,
    reply: oneshot::Sender<R>,
}

impl<R> Visit<R> {
    /// The code of the handler.
    async fn handle(visits: mpsc::UnboundedSender<Self>, lease: Option<Lease>) -> R {
        let (reply, replied) = oneshot::channel();
        let visit = Visit { lease, current: tasklock::current(), reply };
        assert!(visits.send(visit).is_ok(), "the test has ended");
        replied.await.expect("the handler panics if the test drops its visit")
    }

    fn key(&self) -> Option<&str> {
        self.lease.as_ref().map(|lease| lease.key().name())
    }

    fn reply(self, reply: R) {
        assert!(self.reply.send(reply).is_ok(), "the handler was cancelled");
    }

    async fn until_cancelled(mut self) {
        in_time(self.reply.closed()).await;
    }
}

async fn in_time<F: Future>(future: F) -> F::Output {
    timeout(PATIENCE, future).await.expect("an end in time")
}

async fn until<F: Future<Output = bool> + Send>(condition: impl Fn() -> F + Send + Sync) {
    in_time(async {
        while !condition().await {
            sleep(Duration::from_millis(2)).await;
        }
    })
    .await;
}
