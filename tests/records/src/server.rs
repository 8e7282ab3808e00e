//! [`Server`]: what the common tests need from a store.

use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use tasklock::record::{RecordLock, RecordStore};
use tokio::sync::OnceCell;

/// A real server on this machine.
///
/// Each test has its own runtime, so the value must keep no connection.
pub trait Server: Sized + Send + Sync + 'static {
    /// The adapter.
    type Store: RecordStore + Clone;

    /// Starts a server for one test, with its namespace, bucket or table. Dropping the value kills the server.
    async fn start() -> Self;

    /// The port that clients connect to.
    fn port(&self) -> u16;

    /// The address for a client that reaches the server through this port of `127.0.0.1`, such as the port of a proxy.
    fn url_at(&self, port: u16) -> String;

    /// Connects a new client. The address is that of [`url_at`](Self::url_at), perhaps with `clock_margin` or `queue`.
    async fn connect(&self, url: &str) -> RecordLock<Self::Store>;

    /// Kills the server that clients talk to, and keeps its data.
    fn kill(&self);

    /// Starts the killed server on the same port, and waits until it serves clients.
    async fn restart(&self);

    /// The variables that another process needs beside the address.
    fn environment(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    /// The address.
    fn url(&self) -> String {
        self.url_at(self.port())
    }

    /// Connects a new client with the default options.
    async fn client(&self) -> RecordLock<Self::Store> {
        self.connect(&self.url()).await
    }

    /// The server that all tests of this program share. It ends with the program. Tests must not kill it.
    async fn shared() -> &'static Self {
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

/// Appends parameters such as `ttl=2s&prefix=a` to an address.
#[must_use]
pub fn with_parameters(url: &str, parameters: &str) -> String {
    format!("{url}{}{parameters}", if url.contains('?') { '&' } else { '?' })
}
