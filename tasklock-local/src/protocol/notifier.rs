//! The socket on which a process notifies waiters of other processes.
//!
//! A waiter connects, sends the lease ID of the holder in 16 bytes, and reads. The end of the connection is the
//! notification. The connection ends when the holder has released the lock, when the holder does not have this lease,
//! or when the holder dies. The holder sends no bytes.
//!
//! A process that breaks a lock connects to every socket of the directory and sends 16 zeros. Each process then checks
//! which of its leases are lost.

use std::{
    collections::HashMap,
    fs,
    io::{self, Write as _},
    os::unix::{ffi::OsStrExt as _, fs::PermissionsExt as _},
    path::{Path, PathBuf},
    process,
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

use rustix::{
    io::{FdFlags, fcntl_setfd, ioctl_fionbio},
    net::{AddressFamily, SocketAddrUnix, SocketType},
};
use tasklock_core::{__private::lock, backend::LeaseId};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{UnixListener, UnixSocket, UnixStream},
    runtime::Handle,
    task::AbortHandle,
};

use crate::{connection::Directory, error::LocalError};

const SOCKET_EXTENSION: &str = "sock";
/// The longest path of a socket that the system accepts, with the zero byte at its end.
const MAX_PATH: usize = if cfg!(any(target_os = "linux", target_os = "android")) { 108 } else { 104 };
/// The length of the queue for new connections. The system may allow fewer. Further processes get an error, and connect
/// again.
const BACKLOG: u32 = 4096;
/// The backoff of a waiter that cannot connect to the holder, before it tries to acquire the lock again. Such a holder is
/// about to die, or has too many waiters.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(10);
/// The backoff after a connection could not be accepted. In most cases, the process has too many open files.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// This message in place of a lease ID says that a lock was broken.
const BREAK: [u8; 16] = [0; 16];

/// The operations on the leases of this process that its socket needs.
pub(crate) trait Leases: Send + Sync {
    /// Returns whether this process holds a lock with this lease ID.
    fn is_held(&self, lease_id: LeaseId) -> bool;

    /// Reports the leases of this process that another process has broken, and notifies their waiters.
    fn report_broken(&self);

    /// Removes the files of this process, except those of its locks.
    fn remove_files(&self);
}

/// The socket of this process. Dropping it notifies all waiters.
#[derive(Debug)]
pub(crate) struct Notifier {
    path: PathBuf,
    /// The file name in `path`.
    name: Arc<str>,
    waiters: Arc<Waiters>,
    server: OnceLock<AbortHandle>,
    pid: u32,
}

/// The connections of waiters, by the lease that they wait for.
#[derive(Debug, Default)]
struct Waiters(Mutex<HashMap<LeaseId, Vec<Arc<UnixStream>>>>);

impl Notifier {
    /// Creates the socket of this process, and removes the sockets of killed processes.
    pub(crate) async fn bind(directory: &Directory) -> Result<(Self, UnixListener), LocalError> {
        // Without a runtime, tokio would panic.
        Handle::try_current().map_err(|_| LocalError::NoRuntime)?;
        let path = directory.random_path(SOCKET_EXTENSION);
        let len = path.as_os_str().as_bytes().len();
        let max = MAX_PATH - 1;
        if len > max {
            let path = directory.path().to_owned();
            let directory_len = directory.path().as_os_str().as_bytes().len();
            return Err(LocalError::TooLong { path, len: directory_len, max: max - (len - directory_len) });
        }
        let io_error = |what, source| LocalError::Io { what, path: path.clone(), source };
        remove_dead_sockets(directory.path()).await.map_err(|source| {
            let path = directory.path().to_owned();
            LocalError::Io { what: "remove old sockets in", path, source }
        })?;
        // Rename the socket to its final name only once it listens. A refused connection then proves that the socket's
        // process is dead.
        let temporary = directory.random_path("bind");
        let listen = || {
            let socket = UnixSocket::new_stream()?;
            socket.bind(&temporary)?;
            fs::set_permissions(&temporary, fs::Permissions::from_mode(0o600))?;
            let listener = socket.listen(BACKLOG)?;
            fs::rename(&temporary, &path)?;
            Ok(listener)
        };
        match listen() {
            Ok(listener) => {
                let waiters = Arc::default();
                let server = OnceLock::new();
                let name = path.file_name().map(|name| name.to_string_lossy().into()).unwrap_or_default();
                Ok((Notifier { path, name, waiters, server, pid: process::id() }, listener))
            }
            Err(e) => {
                let _ = fs::remove_file(&temporary);
                Err(io_error("listen on", e))
            }
        }
    }

    /// Starts a task that serves waiters until this socket is dropped.
    pub(crate) fn serve(&self, listener: UnixListener, leases: Weak<dyn Leases>) {
        let task = tokio::spawn(serve(listener, self.waiters.clone(), leases));
        let _ = self.server.set(task.abort_handle());
    }

    /// Returns the file name of the socket for the lock files of the process `pid`. Returns `None` in a forked child,
    /// because the task that serves waiters runs only in the parent.
    pub(crate) fn socket_name(&self, pid: u32) -> Option<Arc<str>> {
        (self.pid == pid).then(|| self.name.clone())
    }

    /// Returns whether `name` has the form of a socket's file name. Such a name cannot point outside the directory.
    pub(crate) fn is_socket_name(name: &str) -> bool {
        let digits = name.strip_suffix(SOCKET_EXTENSION).and_then(|name| name.strip_suffix('.'));
        digits.is_some_and(|digits| digits.len() == 32 && digits.bytes().all(|b| b.is_ascii_hexdigit()))
    }

    /// Removes the file of the socket, so that no further waiters connect.
    pub(crate) fn remove_socket(&self) {
        if self.pid == process::id() {
            let _ = fs::remove_file(&self.path);
        }
    }

    /// Notifies the waiters that this lease has ended. Works on any thread, also outside a tokio runtime.
    pub(crate) fn notify(&self, lease_id: LeaseId) {
        let streams = lock(&self.waiters.0).remove(&lease_id);
        shut_down(streams.iter().flatten());
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        if self.pid != process::id() {
            return;
        }
        if let Some(server) = self.server.get() {
            server.abort();
        }
        self.remove_socket();
        shut_down(lock(&self.waiters.0).drain().flat_map(|(_, streams)| streams).collect::<Vec<_>>().iter());
    }
}

/// Returns when the holder with this socket has released the lease, or soon if the holder cannot be reached.
pub(crate) async fn wait_for_release(socket: &Path, lease_id: LeaseId) {
    let connect = async {
        let mut stream = UnixStream::connect(socket).await?;
        stream.write_all(&lease_id.as_u128().to_be_bytes()).await?;
        Ok::<_, io::Error>(stream)
    };
    match connect.await {
        // A read error also means that the connection has ended.
        Ok(mut stream) => drop(stream.read(&mut [0]).await),
        Err(_) => tokio::time::sleep(UNREACHABLE_BACKOFF).await,
    }
}

/// Notifies every process with a socket that a lock was broken. Does not wait for a reply, because a process may hang.
pub(crate) fn announce_break(directory: &Path) {
    let Ok(entries) = fs::read_dir(directory) else { return };
    for entry in entries.flatten().filter(|entry| entry.file_name().to_str().is_some_and(Notifier::is_socket_name)) {
        // If a holder cannot be reached, its next renewal finds the loss.
        let _ = send_break(&entry.path());
    }
}

fn send_break(socket: &Path) -> io::Result<()> {
    let stream = rustix::net::socket(AddressFamily::UNIX, SocketType::STREAM, None)?;
    fcntl_setfd(&stream, FdFlags::CLOEXEC)?;
    ioctl_fionbio(&stream, true)?;
    rustix::net::connect(&stream, &SocketAddrUnix::new(socket)?)?;
    std::os::unix::net::UnixStream::from(stream).write_all(&BREAK)
}

async fn serve(listener: UnixListener, waiters: Arc<Waiters>, leases: Weak<dyn Leases>) {
    let mut is_failing = false;
    let _remove_files = RemoveFilesOnDrop(leases.clone());
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                is_failing = false;
                tokio::spawn(serve_connection(stream, waiters.clone(), leases.clone()));
            }
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(target: "tasklock", backend = "socket", "cannot accept connections from waiters: {error}");
                }
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Removes the files when the runtime ends, because a backend in a `static` is never dropped.
struct RemoveFilesOnDrop(Weak<dyn Leases>);

impl Drop for RemoveFilesOnDrop {
    fn drop(&mut self) {
        if let Some(leases) = self.0.upgrade() {
            leases.remove_files();
        }
    }
}

/// Keeps a connection open until the waiter closes it or the lease ends.
async fn serve_connection(mut stream: UnixStream, waiters: Arc<Waiters>, leases: Weak<dyn Leases>) {
    let mut lease_id = [0; 16];
    if stream.read_exact(&mut lease_id).await.is_err() {
        return;
    }
    if lease_id == BREAK {
        return leases.upgrade().iter().for_each(|leases| leases.report_broken());
    }
    let lease_id = LeaseId::from_u128(u128::from_be_bytes(lease_id));
    let stream = Arc::new(stream);
    // The waiter is added before the check, so that no release in between is missed.
    let entry = WaiterEntry::add(&waiters, lease_id, stream.clone());
    if leases.upgrade().is_some_and(|leases| leases.is_held(lease_id)) {
        while stream.readable().await.is_ok() {
            if !matches!(stream.try_read(&mut [0]), Err(e) if e.kind() == io::ErrorKind::WouldBlock) {
                break;
            }
        }
    }
    drop(entry);
}

/// The entry of a connection in [`Waiters`]. Dropping it removes the connection.
struct WaiterEntry<'a> {
    waiters: &'a Waiters,
    lease_id: LeaseId,
    stream: Arc<UnixStream>,
}

impl<'a> WaiterEntry<'a> {
    fn add(waiters: &'a Waiters, lease_id: LeaseId, stream: Arc<UnixStream>) -> Self {
        lock(&waiters.0).entry(lease_id).or_default().push(stream.clone());
        WaiterEntry { waiters, lease_id, stream }
    }
}

impl Drop for WaiterEntry<'_> {
    fn drop(&mut self) {
        let mut waiters = lock(&self.waiters.0);
        if let Some(streams) = waiters.get_mut(&self.lease_id) {
            streams.retain(|stream| !Arc::ptr_eq(stream, &self.stream));
            if streams.is_empty() {
                waiters.remove(&self.lease_id);
            }
        }
    }
}

/// Ends the connections at once, even if a forked child has them open, too. Needs no tokio runtime.
fn shut_down<'a>(streams: impl Iterator<Item = &'a Arc<UnixStream>>) {
    for stream in streams {
        let _ = rustix::net::shutdown(stream, rustix::net::Shutdown::Both);
    }
}

/// Removes the sockets of killed processes.
async fn remove_dead_sockets(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if has_never_listened(&entry) {
            let _ = fs::remove_file(entry.path());
        }
        if !entry.file_name().to_str().is_some_and(Notifier::is_socket_name) {
            continue;
        }
        match UnixStream::connect(entry.path()).await {
            Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => drop(fs::remove_file(entry.path())),
            _ => {}
        }
    }
    Ok(())
}

/// Returns whether the file is a socket of a process that was killed before the socket listened. A live process needs
/// only microseconds for that step.
fn has_never_listened(entry: &fs::DirEntry) -> bool {
    let is_temporary = entry
        .file_name()
        .to_str()
        .and_then(|name| name.strip_suffix("bind"))
        .is_some_and(|name| Notifier::is_socket_name(&format!("{name}{SOCKET_EXTENSION}")));
    let age = || entry.metadata().and_then(|metadata| metadata.modified()).ok()?.elapsed().ok();
    is_temporary && age().is_some_and(|age| age > Duration::from_secs(60))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another program may have written the record. Waiters must not connect to a socket outside the directory.
    #[test]
    fn only_sockets_of_this_directory_are_contacted() {
        assert!(Notifier::is_socket_name("000102030405060708090a0b0c0d0e0f.sock"));
        let long = format!("{}.sock", "0".repeat(33));
        for name in ["", ".sock", "../000102030405060708090a0b0c0d0.sock", "/run/other.sock", &long, "-"] {
            assert!(!Notifier::is_socket_name(name), "{name}");
        }
        assert!(!Notifier::is_socket_name("000102030405060708090a0b0c0d0e0f.lock"));
    }
}
