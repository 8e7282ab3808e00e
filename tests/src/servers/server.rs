//! [`Server`]: what the shared scenarios need from a store.

// Tests run their futures with `block_on`.
#![allow(async_fn_in_trait)]

use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    fmt::Debug,
    sync::{Mutex, PoisonError},
};

use futures_util::future::LocalBoxFuture;
use tasklock::testing::{AnyLock, Fault};
use tasklock_record::{RecordLock, RecordStore};
use tokio::sync::OnceCell;

use crate::connected;

/// A store on this machine. Implement this trait, and call [`shared_tests!`](crate::shared_tests).
///
/// Each test has its own runtime, so the value must keep no connection.
pub trait Server: Any + Debug + Send + Sync {
    /// Starts a server for one test, with its namespace, bucket or table. Dropping the value kills the server.
    async fn start() -> Self
    where
        Self: Sized;

    /// The address.
    fn url(&self) -> String;

    /// Parameters that the shared scenarios add to the address, such as time limits for a busy machine.
    fn parameters(&self) -> &'static str {
        ""
    }

    /// Whether a request takes milliseconds of processor time. Scenarios with thousands of rounds then run a quarter of them.
    fn is_slow(&self) -> bool {
        false
    }

    /// The fault that sends a request twice, in real time.
    ///
    /// Some backends send no release after a refusal. If the store grants the second copy, that lease would stay. They need
    /// [`Fault::Repeat`].
    fn twice(&self) -> Fault {
        Fault::Duplicate
    }

    /// The variables that another process needs beside the address.
    fn environment(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    /// Connects a new client to an address of this server.
    fn backend<'a>(&'a self, url: &'a str) -> LocalBoxFuture<'a, AnyLock> {
        Box::pin(async move { connected(|| tasklock::connector(url)).await.into() })
    }

    /// Checks that the store has nothing left of released locks. Only a server that tests do not share can check that.
    fn assert_clean(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// The server that all tests of this program share. It ends with the program. Tests must not kill it.
    async fn shared() -> &'static Self
    where
        Self: Sized,
    {
        type Slot = OnceCell<Box<dyn Any + Send + Sync>>;
        // A static in a generic function exists once for all types.
        static SLOTS: Mutex<BTreeMap<TypeId, &Slot>> = Mutex::new(BTreeMap::new());
        let slot: &'static Slot = {
            let mut slots = SLOTS.lock().unwrap_or_else(PoisonError::into_inner);
            slots.entry(TypeId::of::<Self>()).or_insert_with(|| Box::leak(Box::default()))
        };
        let server = slot.get_or_init(async || Box::new(Self::start().await) as _).await;
        server.downcast_ref().expect("a server of this type")
    }
}

/// A server with one port, so that a proxy can stand before it.
pub trait Remote: Server {
    /// The port that clients connect to.
    fn port(&self) -> u16;

    /// The address for a client that reaches the server through this port of `127.0.0.1`.
    fn url_at(&self, port: u16) -> String;
}

/// A server that keeps its data after a crash.
pub trait Durable: Server {
    /// Kills the server that clients talk to.
    fn kill(&self);

    /// Starts the killed server on the same port, and waits until it serves clients.
    fn restart(&self) -> LocalBoxFuture<'_, ()>;
}

/// A server of the record backend.
pub trait Records: Server {
    /// The adapter.
    type Store: RecordStore + Clone;

    /// Connects a new client to an address of this server.
    async fn connect(&self, url: &str) -> RecordLock<Self::Store>;

    /// Connects a new client with the default options.
    async fn client(&self) -> RecordLock<Self::Store> {
        self.connect(&self.url()).await
    }
}

/// The [`parameters`](Server::parameters) of a server of the record backend. The machine has only one clock.
pub const ONE_CLOCK: &str = "clock_margin=0s";

/// The [`parameters`](Server::parameters) of a server whose client has a time limit. The suite repeats no request.
pub const PATIENT: &str = "timeout=30s";

/// Appends parameters such as `ttl=2s&prefix=a` to an address.
#[must_use]
pub fn with_parameters(url: &str, parameters: &str) -> String {
    match parameters {
        "" => url.to_owned(),
        _ => format!("{url}{}{parameters}", if url.contains('?') { '&' } else { '?' }),
    }
}
