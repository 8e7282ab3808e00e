//! [`Locks`]: the steps that acquire, renew, release, break and inspect a lock.

use std::{
    fs, io,
    path::{Path, PathBuf},
    thread,
};

use rustix::io::Errno;
use tasklock_core::{
    FencingToken, Ttl,
    backend::{LeaseId, Mode, Request, wall_micros},
    inspect::Holder,
    keys::Key,
};

use super::{
    gate::Gate,
    notifier::Notifier,
    readers::{self, Reader, Readers},
    spares::SpareFiles,
    token_clock::TokenClock,
};
use crate::{
    connection::{Directory, LockFile},
    error::LocalError,
    layout::{Content, ReaderName, Record, RecordedHolder, Role, end_of_ttl},
};

/// The number of tries before a step reports a conflict. A try fails if another process changes the lock meanwhile.
const MAX_TRIES: usize = 16;

/// The locks in a directory.
pub(crate) struct Locks {
    directory: Directory,
    spares: SpareFiles,
    readers: Readers,
    clock: TokenClock,
}

/// The outcome of an attempt to acquire a lock.
pub(crate) enum Attempt {
    Granted(Lease),
    /// The lock is held. Contains the content of the lock file, and one holder to report to the caller.
    Busy(Content, Holder),
    /// Other processes changed the lock during every try.
    Conflict,
}

/// A lease of this process.
pub(crate) struct Lease {
    /// The path of the lock. The lease is valid as long as this path leads to the file.
    name: PathBuf,
    key: Key,
    file: LockFile,
    reader: Option<Reader>,
    pub(crate) record: Record,
}

/// The record of a new holder, and its `reader-*` link if it is a reader or a permit.
type Registration = (Record, Option<Reader>);

/// How a waiter learns that the lock is free.
pub(crate) enum WaitMethod {
    /// The lock is free already.
    NotNeeded,
    /// The process with this socket notifies the waiter when it releases this lease.
    Notification(PathBuf, LeaseId),
    Poll,
}

impl Locks {
    pub(crate) fn new(directory: Directory, clock: TokenClock) -> Self {
        Locks { directory, spares: SpareFiles::new(), readers: Readers::default(), clock }
    }

    pub(crate) fn directory(&self) -> &Directory {
        &self.directory
    }

    pub(crate) fn spares(&self) -> &SpareFiles {
        &self.spares
    }

    pub(crate) fn clock(&self) -> &TokenClock {
        &self.clock
    }

    pub(crate) fn try_acquire(
        &self,
        request: &Request,
        role: Role,
        notifier: Option<&Notifier>,
    ) -> Result<Attempt, LocalError> {
        let name = self.directory.lock_path(&request.key);
        let record = |file: &LockFile, token| {
            let now = wall_micros();
            let holder = RecordedHolder {
                lease_id: request.lease_id,
                role,
                since: now,
                until: end_of_ttl(request.ttl, now),
                socket: notifier.filter(|_| role != Role::Permit).and_then(|notifier| notifier.socket_name(file.pid())),
                owner: request.owner.clone(),
            };
            Record { token, holder: Some(holder) }
        };
        for _ in 0..MAX_TRIES {
            let attempt = match role {
                Role::Writer => self.try_acquire_exclusive(&request.key, &name, record)?,
                Role::Reader | Role::Permit => self.try_acquire_shared(request, role, &name, record)?,
            };
            if let Some(attempt) = attempt {
                return Ok(attempt);
            }
            thread::yield_now();
        }
        Ok(Attempt::Conflict)
    }

    /// Acquires the lock by linking its path to a file that this process has already locked. `None` means that another
    /// process changed the lock meanwhile.
    fn try_acquire_exclusive(
        &self,
        key: &Key,
        name: &Path,
        record: impl Fn(&LockFile, FencingToken) -> Record,
    ) -> Result<Option<Attempt>, LocalError> {
        let file = self.with_free_descriptor(|| self.spares.take_or_create(&self.directory))?;
        match fs::hard_link(file.path(), name) {
            Ok(()) => return self.grant(key, name, file, record),
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => self.spares.keep_or_remove(file),
            // Another program has removed the lease file.
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                file.remove();
                return Ok(None);
            }
            Err(source) => {
                file.remove();
                return Err(LocalError::Io { what: "link", path: name.to_owned(), source });
            }
        }
        let Some(mut file) = self.open_existing(name)? else { return Ok(None) };
        Ok(if has_live_holder(name, &mut file)? { Some(self.busy(&file, file.read()?)) } else { None })
    }

    /// Joins the readers or permits that hold the lock, or becomes the first one. `None`: another process changed the
    /// lock.
    fn try_acquire_shared(
        &self,
        request: &Request,
        role: Role,
        name: &Path,
        record: impl Fn(&LockFile, FencingToken) -> Record,
    ) -> Result<Option<Attempt>, LocalError> {
        let key = &request.key;
        let mut file = self.with_free_descriptor(|| LockFile::open_or_create(name.to_owned()))?;
        if file.try_lock_exclusive()? {
            file.read_checked()?;
            return if file.is_at(name)? { self.grant(key, name, file, record) } else { Ok(None) };
        }
        match file.read()? {
            Content::Incomplete => return Ok(None),
            // Most polls end here, so they do not contend with other processes for the gate.
            content if content.role() != role || self.is_full(request, &file)? => {
                return Ok(Some(self.busy(&file, content)));
            }
            _ => {}
        }
        if !(file.try_lock_shared()? && file.is_at(name)?) {
            return Ok(None);
        }
        // The shared `flock` now keeps the lock held. The gate serializes joining holders, so that tokens rise and the
        // permit count is correct.
        let joined = self.enter_gate(key).and_then(|gate| {
            let Some(_gate) = gate else { return Ok(None) };
            let content = file.read_checked()?;
            // The holders may have released the lock, and a writer may have acquired it with the same file.
            if content.role() != role || !file.is_at(name)? || self.is_full(request, &file)? {
                return Ok(None);
            }
            let last = content.token().map_or(0, FencingToken::get);
            let token = self.clock.next_token(&self.directory)?.get().max(last.saturating_add(1));
            self.register_holder(key, &file, record(&file, FencingToken::new(token))).map(Some)
        });
        self.finish_attempt(key, name, file, joined)
    }

    fn is_full(&self, request: &Request, file: &LockFile) -> Result<bool, LocalError> {
        let Mode::Permit { of } = request.mode else { return Ok(false) };
        let permits = self.with_free_descriptor(|| readers::live_holders(self.directory.path(), file.inode()))?;
        Ok(permits.len() >= of.get() as usize)
    }

    /// Writes the record of a new lease, and changes the exclusive `flock` of this process to a shared one. From then
    /// on, readers or permits can join, and operators can break the lock.
    fn grant(
        &self,
        key: &Key,
        name: &Path,
        mut file: LockFile,
        record: impl Fn(&LockFile, FencingToken) -> Record,
    ) -> Result<Option<Attempt>, LocalError> {
        let granted = self.clock.next_token(&self.directory).and_then(|token| {
            let (record, reader) = self.register_holder(key, &file, record(&file, token))?;
            // Downgrading a `flock` is not atomic. In the gap, another process can unlink the lock's path.
            match file.try_lock_shared().and_then(|is_locked| Ok(is_locked && file.is_at(name)?)) {
                Ok(true) => Ok(Some((record, reader))),
                other => {
                    reader.into_iter().for_each(|reader| reader.remove(&self.spares));
                    other.map(|_| None)
                }
            }
        });
        self.finish_attempt(key, name, file, granted)
    }

    /// Writes the record, and creates the `reader-*` link of a reader or a permit. The caller must keep other processes
    /// from joining meanwhile.
    fn register_holder(&self, key: &Key, file: &LockFile, record: Record) -> Result<Registration, LocalError> {
        file.write(&record.to_bytes_for(key.as_str()))?;
        let reader = match self.readers.add(&self.directory, &self.spares, file.inode(), &record) {
            // A reader can hold the lock without its link. It is then only missing from lists of holders.
            Err(_) if record.holder.as_ref().is_some_and(|holder| holder.role == Role::Reader) => None,
            reader => reader?,
        };
        Ok((record, reader))
    }

    /// Builds the lease if the holder was registered. Otherwise releases this process's `flock`.
    fn finish_attempt(
        &self,
        key: &Key,
        name: &Path,
        file: LockFile,
        registered: Result<Option<Registration>, LocalError>,
    ) -> Result<Option<Attempt>, LocalError> {
        match registered {
            Ok(Some((record, reader))) => {
                Ok(Some(Attempt::Granted(Lease { name: name.to_owned(), key: key.clone(), file, reader, record })))
            }
            other => {
                self.release_file(name, file);
                other.map(|_| None)
            }
        }
    }

    /// Lets other processes list a writer that has become a reader.
    pub(crate) fn register_reader(&self, lease: &mut Lease) {
        lease.reader =
            self.readers.add(&self.directory, &self.spares, lease.file.inode(), &lease.record).unwrap_or(None);
    }

    /// Builds the result for a held lock. Waiters poll, so this avoids reading the directory unless the reader named in
    /// the record no longer holds the lock.
    fn busy(&self, file: &LockFile, content: Content) -> Attempt {
        let last_reader =
            if let Content::Record(record) = &content { ReaderName::of(file.inode(), record) } else { None };
        let holder = last_reader
            .and_then(|reader| readers::live_holder(self.directory.path(), reader).ok()?)
            .or_else(|| self.readers_of(file, &content).pop())
            .unwrap_or_else(|| content.describe_holder(wall_micros()));
        Attempt::Busy(content, holder)
    }

    /// Returns the readers or permits that hold the lock.
    fn readers_of(&self, file: &LockFile, content: &Content) -> Vec<Holder> {
        match content.role() {
            Role::Writer => Vec::new(),
            Role::Reader | Role::Permit => {
                readers::live_holders(self.directory.path(), file.inode()).unwrap_or_default()
            }
        }
    }

    /// Releases a lease. Returns whether the lease was valid until now.
    pub(crate) fn release(&self, lease: Lease) -> bool {
        if let Some(reader) = lease.reader {
            reader.remove(&self.spares);
        }
        self.release_file(&lease.name, lease.file)
    }

    /// Releases this process's `flock`, and frees the lock unless other readers hold it. Returns whether `name` still
    /// referred to the file when the call began.
    fn release_file(&self, name: &Path, mut file: LockFile) -> bool {
        // The name is checked first, because `try_lock_exclusive` ends the shared `flock`. Then another process can
        // remove the name.
        let is_lease_file = file.path() != name;
        let had_name = file.is_at(name).unwrap_or(false);
        for _ in 0..MAX_TRIES {
            if matches!(file.try_lock_exclusive(), Ok(true)) {
                let has_name = file.is_at(name).unwrap_or(false);
                // Except to break a lock, only a process with an exclusive `flock` may remove the name.
                let is_free = !has_name || fs::remove_file(name).is_ok();
                if is_lease_file && is_free {
                    self.spares.keep_or_remove(file);
                    return had_name;
                }
                break;
            }
            if !is_lease_file {
                // Other readers hold the lock. The last one removes the name.
                return had_name;
            }
            // Another process may be about to break the lock, which takes microseconds.
            thread::yield_now();
        }
        if is_lease_file {
            file.remove();
        }
        had_name
    }

    /// Returns the holders of a lock: none if it is free.
    pub(crate) fn holders(&self, key: &Key) -> Result<Vec<Holder>, LocalError> {
        let name = self.directory.lock_path(key);
        loop {
            let Some(mut file) = self.open_existing(&name)? else { return Ok(Vec::new()) };
            if has_live_holder(&name, &mut file)? {
                let content = file.read_checked()?;
                let readers = self.readers_of(&file, &content);
                return Ok(if readers.is_empty() { vec![content.describe_holder(wall_micros())] } else { readers });
            }
        }
    }

    pub(crate) fn wait_method(&self, key: &Key) -> Result<WaitMethod, LocalError> {
        let Some(file) = self.open_existing(&self.directory.lock_path(key))? else { return Ok(WaitMethod::NotNeeded) };
        let content = file.read()?;
        let writer = content.holder().filter(|holder| holder.role == Role::Writer);
        let socket = writer.and_then(|writer| Some((writer.socket.as_deref()?, writer.lease_id)));
        Ok(match socket.filter(|(name, _)| Notifier::is_socket_name(name)) {
            Some((name, lease_id)) => WaitMethod::Notification(self.directory.path().join(name), lease_id),
            None => WaitMethod::Poll,
        })
    }

    /// Breaks a lock, but only if the lease `seen` holds it. Without `seen`, breaks any lease. Returns whether the lock
    /// was broken. `None` means that another process changed the lock meanwhile: try again.
    pub(crate) fn revoke(&self, key: &Key, seen: Option<LeaseId>) -> Result<Option<bool>, LocalError> {
        let name = self.directory.lock_path(key);
        let Some(mut file) = self.open_existing(&name)? else { return Ok(Some(false)) };
        if !has_live_holder(&name, &mut file)? {
            return Ok(None);
        }
        let is_target = |content: &Content| seen.is_none() || content.holder().map(|holder| holder.lease_id) == seen;
        if !is_target(&file.read_checked()?) {
            return Ok(Some(false));
        }
        // Only one process breaks the lock at a time. A second one would remove the name of the next holder.
        let Some(_gate) = self.enter_gate(key)? else { return Ok(None) };
        // From here on, the holder can neither release the lock nor use the file for another lock.
        if !file.try_lock_shared()? {
            return Ok(None);
        }
        let broken = file.read_checked().and_then(|content| {
            if !file.is_at(&name)? {
                return Ok(None);
            }
            if !is_target(&content) {
                return Ok(Some(false));
            }
            let removed = fs::remove_file(&name).map(|()| Some(true));
            removed.map_err(|source| LocalError::Io { what: "remove", path: name.clone(), source })
        });
        // If the holder has tried to release the lock meanwhile, this call completes the release.
        self.release_file(&name, file);
        broken
    }

    pub(super) fn open_existing(&self, path: &Path) -> Result<Option<LockFile>, LocalError> {
        self.with_free_descriptor(|| LockFile::open_existing(path.to_owned()))
    }

    /// Acquires the gate of `key`. Returns `None` if another process has it.
    pub(crate) fn enter_gate(&self, key: &Key) -> Result<Option<Gate>, LocalError> {
        self.with_free_descriptor(|| Gate::try_enter(self.directory.gate_path(key)))
    }

    /// Opens a file. If this process has too many open files, closes the spare files and tries again.
    fn with_free_descriptor<T>(&self, open: impl Fn() -> Result<T, LocalError>) -> Result<T, LocalError> {
        match open() {
            Err(LocalError::Io { source, .. }) if is_out_of_descriptors(&source) => {
                self.spares.remove_all();
                open()
            }
            opened => opened,
        }
    }
}

impl Lease {
    /// Returns whether this process still holds the lock.
    pub(crate) fn is_held(&self) -> Result<bool, LocalError> {
        let is_counted = match (&self.reader, &self.record.holder) {
            (Some(reader), Some(holder)) if holder.role == Role::Permit => reader.is_linked()?,
            _ => true,
        };
        Ok(self.belongs_to_this_process() && is_counted && self.file.is_at(&self.name)?)
    }

    /// Returns whether this process acquired the lease. `false` means that the parent acquired it before a fork.
    pub(crate) fn belongs_to_this_process(&self) -> bool {
        self.file.belongs_to_this_process()
    }

    /// Writes the new end of the lease into the record, for `inspect`. If `shared` is true, a writer becomes a reader.
    /// Returns whether this call turned a writer into a reader.
    pub(crate) fn renew(&mut self, ttl: Ttl, shared: bool) -> Result<bool, LocalError> {
        let mut record = self.record.clone();
        // All readers or permits of a lock share one record, so their renewals do not change it.
        let Some(writer) = record.holder.as_mut().filter(|holder| holder.role == Role::Writer) else {
            return Ok(false);
        };
        (writer.until, writer.role) =
            (end_of_ttl(ttl, wall_micros()), if shared { Role::Reader } else { Role::Writer });
        match self.file.write(&record.to_bytes_for(self.key.as_str())) {
            Ok(()) => self.record = record,
            // A stale expiry in the record is harmless, because no lock depends on it.
            Err(_) if !shared => {}
            Err(error) => return Err(error),
        }
        Ok(shared)
    }
}

/// Returns whether a process holds the lock with this file. If the holder has died, removes the name.
fn has_live_holder(name: &Path, file: &mut LockFile) -> Result<bool, LocalError> {
    if !file.try_lock_exclusive()? {
        return file.is_at(name);
    }
    file.read_checked()?;
    if file.is_at(name)? {
        fs::remove_file(name).map_err(|source| LocalError::Io { what: "remove", path: name.to_owned(), source })?;
    }
    Ok(false)
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}
