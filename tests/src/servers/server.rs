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

/// A store on this machine. Implement this trait, and call [`shared_tests!`](crate::shared_tests).
///
/// Each test has its own runtime, so the value must keep no connection.
pub trait Server: Any + Debug + Send + Sync {
    /// Starts a server for one test, with its namespace, bucket or table. Dropping the value kills the server.
    async fn start() -> Self
    where
        Self: Sized;

    /// The address. If the client has a time limit for requests, this address makes it [`PATIENT`].
    fn url(&self) -> String;

    /// The address with the time limits of production: for tests of time limits, hanging servers and failovers, and for other clients.
    fn plain_url(&self) -> String {
        self.url()
    }

    /// Replaces `127.0.0.1` in an address of this server by [`HOST_NAME`].
    fn with_host_name(&self, url: &str) -> String {
        url.replace("127.0.0.1", HOST_NAME)
    }

    /// Parameters that the shared scenarios add to the address, also to that of a proxy.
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
        Box::pin(async move { tasklock::connector(url).await.expect("a connection").into() })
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

    /// The plain address for a client that reaches the server through this port of `127.0.0.1`.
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

/// A name that resolves only in a process with its own `/etc/hosts`.
pub const HOST_NAME: &str = "store.test";

/// A time limit for requests that even a busy machine meets.
pub const PATIENT: &str = "timeout=30s";

/// Adds parameters such as `ttl=2s&prefix=a` to an address. They replace those with the same names.
#[must_use]
pub fn with_parameters(url: &str, parameters: &str) -> String {
    let (place, query) = url.split_once('?').unwrap_or((url, ""));
    let is_replaced = |old: &str| parameters.split('&').any(|new| new.split('=').next() == old.split('=').next());
    let kept = query.split('&').filter(|old| !is_replaced(old));
    let all: Vec<_> = kept.chain([parameters]).filter(|part| !part.is_empty()).collect();
    if all.is_empty() { place.to_owned() } else { format!("{place}?{}", all.join("&")) }
}
