//! An open file and its `flock`.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process,
    time::{Duration, Instant},
};

use rustix::{
    fs::{FlockOperation, Mode, OFlags, flock},
    io::Errno,
};

use crate::{
    connection::file_info::FileInfo,
    error::LocalError,
    layout::{Content, MAX_RECORD, MAX_VALUE_FILE, Value, key_after_record},
};

/// The number of additional reads while another process may be writing the record.
const MAX_REREADS: usize = 16;

/// An open file, which this process may have locked. Dropping it ends the `flock`. In a forked child, dropping it
/// changes nothing, because the `flock` belongs to the parent.
#[derive(Debug)]
pub(crate) struct LockFile {
    file: File,
    path: PathBuf,
    id: (u64, u64),
    /// The process that opened the file.
    pid: u32,
    opened: Instant,
    locked: bool,
}

impl LockFile {
    /// Opens the file, and creates it if it does not exist.
    pub(crate) fn open_or_create(path: PathBuf) -> Result<Self, LocalError> {
        match open(&path, OFlags::CREATE) {
            Ok(file) => Self::from_open_file(file, path),
            Err(source) => Err(open_error(path, source)),
        }
    }

    /// Creates the file. Returns an error if it exists.
    pub(crate) fn create_new(path: PathBuf) -> Result<Self, LocalError> {
        match open(&path, OFlags::CREATE | OFlags::EXCL) {
            Ok(file) => Self::from_open_file(file, path),
            Err(source) => Err(open_error(path, source)),
        }
    }

    /// Opens the file. Returns `None` if it does not exist.
    pub(crate) fn open_existing(path: PathBuf) -> Result<Option<Self>, LocalError> {
        match open(&path, OFlags::empty()) {
            Ok(file) => Self::from_open_file(file, path).map(Some),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(open_error(path, source)),
        }
    }

    fn from_open_file(file: File, path: PathBuf) -> Result<Self, LocalError> {
        let info = match FileInfo::of_open_file(&file) {
            Ok(info) => info,
            Err(source) => return Err(LocalError::Io { what: "check", path, source }),
        };
        if !info.is_file() {
            return Err(LocalError::NotAFile { path, kind: info.kind() });
        }
        let pid = process::id();
        let opened = Instant::now();
        Ok(LockFile { file, path, id: info.id, pid, opened, locked: false })
    }

    /// Tries to get an exclusive `flock`. Returns `false` if the file is locked through another open file, in this or
    /// another process. In both cases, the shared `flock` of this open file ends.
    pub(crate) fn try_lock_exclusive(&mut self) -> Result<bool, LocalError> {
        self.try_lock(FlockOperation::NonBlockingLockExclusive)
    }

    /// Tries to get a shared `flock`. Returns `false` if another open file has an exclusive `flock`.
    pub(crate) fn try_lock_shared(&mut self) -> Result<bool, LocalError> {
        self.try_lock(FlockOperation::NonBlockingLockShared)
    }

    fn try_lock(&mut self, operation: FlockOperation) -> Result<bool, LocalError> {
        match flock(&self.file, operation) {
            Ok(()) => self.locked = true,
            Err(Errno::WOULDBLOCK) => self.locked = false,
            Err(e) => return Err(self.io_error("lock", e.into())),
        }
        Ok(self.locked)
    }

    /// Ends the `flock`. Closing the file is not enough, because a forked child may have it open, too.
    fn unlock(&mut self) {
        self.locked = flock(&self.file, FlockOperation::Unlock).is_err();
    }

    /// Closes the file, and removes it from the directory. A forked child does not remove a file of its parent.
    pub(crate) fn remove(self) {
        if self.belongs_to_this_process() {
            let _ = fs::remove_file(&self.path);
        }
    }

    /// Returns whether this path leads to the file.
    pub(crate) fn is_at(&self, path: &Path) -> Result<bool, LocalError> {
        match FileInfo::of_path(path) {
            Ok(info) => Ok(info.id == self.id),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(e) => Err(self.io_error("check", e)),
        }
    }

    /// Returns whether this process opened the file. `false` means that the parent opened it before a fork.
    pub(crate) fn belongs_to_this_process(&self) -> bool {
        self.pid == process::id()
    }

    /// Returns the inode number. No other file in the file system has this number while the file is open.
    pub(crate) fn inode(&self) -> u64 {
        self.id.1
    }

    pub(crate) fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the time since the file was opened.
    pub(crate) fn age(&self) -> Duration {
        self.opened.elapsed()
    }

    pub(crate) fn read(&self) -> Result<Content, LocalError> {
        // A key and the line of a permit may follow the record.
        let mut bytes = [0; 2 * MAX_RECORD];
        Ok(Content::parse(self.read_into(&mut bytes)?))
    }

    /// Like [`read`](Self::read), but returns an error if another program or another version has written the file.
    /// Reads an incomplete record again, because another process may be writing it.
    pub(crate) fn read_checked(&self) -> Result<Content, LocalError> {
        let mut content = self.read()?;
        for _ in 0..MAX_REREADS {
            if content != Content::Incomplete {
                break;
            }
            content = self.read()?;
        }
        content.checked(&self.path)
    }

    /// Returns the key that follows the record in this file, if there is one.
    pub(crate) fn read_key(&self) -> Result<Option<String>, LocalError> {
        let mut bytes = [0; 2 * MAX_RECORD];
        Ok(key_after_record(self.read_into(&mut bytes)?).map(str::to_owned))
    }

    /// Returns the value in this file, or `None` if the file is incomplete. One read is enough, because a new value
    /// always comes with a new file.
    pub(crate) fn read_value(&self) -> Result<Option<Value>, LocalError> {
        let mut bytes = vec![0; MAX_VALUE_FILE];
        Value::parse_checked(self.read_into(&mut bytes)?, &self.path)
    }

    fn read_into<'a>(&self, bytes: &'a mut [u8]) -> Result<&'a [u8], LocalError> {
        let len = self.file.read_at(bytes, 0).map_err(|e| self.io_error("read", e))?;
        Ok(&bytes[..len])
    }

    /// Writes without `fsync`. A crash of the machine ends all locks anyway, and may undo changes of values.
    pub(crate) fn write(&self, content: &[u8]) -> Result<(), LocalError> {
        self.file.write_all_at(content, 0).map_err(|e| self.io_error("write", e))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    fn io_error(&self, what: &'static str, source: io::Error) -> LocalError {
        LocalError::Io { what, path: self.path.clone(), source }
    }
}

impl Drop for LockFile {
    fn drop(&mut self) {
        if self.locked && self.belongs_to_this_process() {
            self.unlock();
        }
    }
}

/// Opens a file for this user only. Programs that this process starts do not inherit the file. The call does not follow
/// links. It does not block if another program has put a pipe or a device at the path.
fn open(path: &Path, additional: OFlags) -> io::Result<File> {
    let flags = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    Ok(rustix::fs::open(path, flags | additional, Mode::RUSR | Mode::WUSR)?.into())
}

/// Explains why a path cannot be opened: perhaps it leads to a link or a directory.
fn open_error(path: PathBuf, source: io::Error) -> LocalError {
    match FileInfo::of_path(&path) {
        Ok(info) if !info.is_file() => LocalError::NotAFile { path, kind: info.kind() },
        _ => LocalError::Io { what: "open", path, source },
    }
}
