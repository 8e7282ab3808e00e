//! The stores without a server, and the files in their directory.

use std::{
    fs, iter,
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::future::LocalBoxFuture;
use tasklock::{
    FileLock, LocalConfig, Locker, LockerBuilder, MemoryLock, SocketLock, Ttl,
    backend::{AsyncLock, Clock, Intent, LeaseId, Request},
    inspect::Owner,
    keys::Key,
    testing::{Fault, Faults, Faulty, Op},
};

use crate::{
    cancellation::{Lockers, drop_everywhere},
    servers::{Folder, Server},
};

/// The store `memory:`, with a name of its own.
#[derive(Debug)]
pub struct Memory(String, MemoryLock);

impl Server for Memory {
    async fn start() -> Self {
        let name = LeaseId::fresh().to_string();
        Memory(name.clone(), MemoryLock::named(&name))
    }

    fn url(&self) -> String {
        format!("memory:{}", self.0)
    }

    fn assert_clean(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async { assert!(self.1.is_empty(), "{:?}", self.1) })
    }
}

/// The store `file:`, or with `SOCKETS` the store `socket:`.
#[derive(Debug)]
pub struct Local<const SOCKETS: bool>(Folder);

impl<const SOCKETS: bool> Server for Local<SOCKETS> {
    async fn start() -> Self {
        Local(Folder::new())
    }

    fn url(&self) -> String {
        format!("{}://{}", if SOCKETS { "socket" } else { "file" }, self.0.path().display())
    }

    fn twice(&self) -> Fault {
        Fault::Repeat
    }

    fn assert_clean(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async { assert!(is_free(self.0.path()), "{:?}", names_in(self.0.path())) })
    }
}

/// Opens a `FileLock` in this folder.
///
/// # Panics
///
/// If the folder cannot be used.
#[must_use]
pub fn files(folder: &Path) -> FileLock {
    FileLock::open(&LocalConfig::new().directory(folder)).expect("a directory for locks")
}

/// Creates a locker with faults on memory, and then one on files. Only files acquire several keys in one step, so only
/// they see the faults of [`Op::TryAcquireAll`].
///
/// # Panics
///
/// If the folder cannot be used, or the options are invalid.
pub fn faulty_memory_and_files(
    folder: &Folder,
    set: fn(LockerBuilder) -> LockerBuilder,
) -> impl Iterator<Item = (Locker, Faults)> {
    let memory = iter::once_with(move || {
        let (lock, faults, _) = crate::faulty_with(set);
        (lock, faults)
    });
    memory.chain(iter::once_with(move || {
        let (backend, faults) = Faulty::new(files(folder.path()));
        (set(Locker::builder(backend)).build().expect("a locker"), faults)
    }))
}

/// Opens a `SocketLock` in this folder.
///
/// # Panics
///
/// If the folder cannot be used.
pub async fn sockets(folder: &Path) -> SocketLock {
    SocketLock::open(&LocalConfig::new().directory(folder)).await.expect("a directory for locks")
}

/// Drops an acquisition after each possible number of polls, with locks in a folder.
///
/// # Panics
///
/// If the store or the locker still has a lease or a waiter.
pub async fn drop_everywhere_in_a_folder<B: AsyncLock + Clone>(open: impl AsyncFn(&Path) -> B) {
    for op in [Op::TryAcquire, Op::Release] {
        let folder = Folder::new();
        let store = open(folder.path()).await;
        let make = async || {
            let (backend, faults) = Faulty::new(store.clone());
            let locker = Locker::new(backend).expect("a locker");
            Lockers::new((locker, faults), Locker::new(store.clone()).expect("a locker"))
        };
        let is_empty = async |_: &Lockers, _| {
            // Delayed requests have arrived by then. Time is paused, so the test does not really wait.
            tokio::time::sleep(Duration::from_millis(100)).await;
            is_free(folder.path())
        };
        drop_everywhere(make, is_empty, op).await;
    }
}

/// A request like those of a locker.
///
/// # Panics
///
/// If the key is invalid.
#[must_use]
pub fn request(key: &str, intent: Intent) -> Request {
    let (key, ttl) = (Key::new(key).expect("a valid name"), Ttl::For(Duration::from_secs(20)));
    Request::new(key, LeaseId::fresh(), ttl, intent, Owner::named("test"), Clock::current().now())
}

/// The files in a folder with this extension.
///
/// # Panics
///
/// If the folder cannot be read.
#[must_use]
pub fn with_ending(folder: &Path, ending: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    entries.filter(|path| path.extension().is_some_and(|found| found == ending)).collect()
}

/// Whether no lock in this folder is held. The file of a lock exists only while the lock is held.
#[must_use]
pub fn is_free(folder: &Path) -> bool {
    with_ending(folder, "lock").is_empty() && with_ending(folder, "gate").is_empty()
}

/// The names of all files in a folder.
///
/// # Panics
///
/// If the folder cannot be read.
#[must_use]
pub fn names_in(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").file_name());
    entries.map(|name| name.to_string_lossy().into_owned()).collect()
}
