//! Opens files with share modes. Windows rejects an open if another handle does not share the wanted access, or has an
//! access that the new handle does not share. Child processes inherit no handle.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::windows::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use crate::{error::LocalError, layout::MAX_VALUE_FILE};

const FILE_SHARE_READ: u32 = 1;
const FILE_SHARE_WRITE: u32 = 2;
const FILE_SHARE_DELETE: u32 = 4;
const FILE_FLAG_DELETE_ON_CLOSE: u32 = 0x0400_0000;
const ERROR_SHARING_VIOLATION: i32 = 32;

/// The only handle that may write to a file.
#[derive(Debug)]
pub(super) struct Writer {
    file: File,
    path: PathBuf,
}

impl Writer {
    /// Opens or creates a file. Others can read it, but can neither remove nor rename it.
    pub(super) fn open(path: PathBuf) -> Result<Self, LocalError> {
        Self::open_with(path, FILE_SHARE_READ, 0)
    }

    /// Opens or creates a file that no other handle can read. It can be renamed while it is open.
    pub(super) fn open_movable(path: PathBuf) -> Result<Self, LocalError> {
        Self::open_with(path, FILE_SHARE_DELETE, 0)
    }

    /// Creates a file that no other handle can use. Windows removes it with its handle, even if the process is killed.
    pub(super) fn open_temporary(path: PathBuf) -> Result<Self, LocalError> {
        Self::open_with(path, 0, FILE_FLAG_DELETE_ON_CLOSE)
    }

    fn open_with(path: PathBuf, share_mode: u32, flags: u32) -> Result<Self, LocalError> {
        let mut options = File::options();
        options.write(true).create(true).truncate(false).share_mode(share_mode).custom_flags(flags);
        let file = options.open(&path).map_err(io_error("open", &path))?;
        Ok(Writer { file, path })
    }

    /// Writes at the start of the file, in one call and without a flush. The rest of an earlier content remains.
    pub(super) fn write(&self, content: &[u8]) -> Result<(), LocalError> {
        let written = self.file.seek_write(content, 0).map_err(io_error("write", &self.path))?;
        if written < content.len() {
            return Err(io_error("write", &self.path)(io::ErrorKind::WriteZero.into()));
        }
        Ok(())
    }

    /// Renames the file to `path` while it is still open. Once the file is closed, a virus scanner could open it and
    /// block the rename.
    pub(super) fn replace(self, path: &Path) -> Result<(), LocalError> {
        fs::rename(&self.path, path).map_err(io_error("replace", path))
    }
}

/// Reads a file, perhaps in the middle of a write. A missing file is empty.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, LocalError> {
    read_with(path, FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE)
}

/// Like [`read`], but fails with [`LocalError::Replaced`] while the file has a writer.
pub(super) fn read_without_writer(path: &Path) -> Result<Vec<u8>, LocalError> {
    read_with(path, FILE_SHARE_READ | FILE_SHARE_DELETE)
}

fn read_with(path: &Path, share_mode: u32) -> Result<Vec<u8>, LocalError> {
    let file = match File::options().read(true).share_mode(share_mode).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened.map_err(io_error("open", path))?,
    };
    // None of our files is longer than that of a value.
    let mut bytes = Vec::with_capacity(MAX_VALUE_FILE);
    file.take(MAX_VALUE_FILE as u64).read_to_end(&mut bytes).map_err(io_error("read", path))?;
    Ok(bytes)
}

/// Removes a file, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), LocalError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(io_error("remove", path)),
    }
}

/// Converts the error of a call. A conflict with another handle becomes [`LocalError::Replaced`].
pub(super) fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> LocalError {
    move |source| match source.raw_os_error() {
        Some(ERROR_SHARING_VIOLATION) => LocalError::Replaced { path: path.to_owned() },
        _ => LocalError::Io { what, path: path.to_owned(), source },
    }
}
