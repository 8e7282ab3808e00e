//! The identity and the kind of a file, read from its path or its descriptor.

use std::{fs::File, io, path::Path};

use rustix::fs::{AtFlags, CWD, FileType};

/// Identifies a file, and says whether it is a plain file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileInfo {
    /// The device number and the inode number.
    pub(crate) id: (u64, u64),
    kind: FileType,
}

impl FileInfo {
    /// Reads the entry at this path. It does not follow links.
    pub(crate) fn of_path(path: &Path) -> io::Result<Self> {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        if let Some(info) = without_times::read(CWD, path, AtFlags::SYMLINK_NOFOLLOW) {
            return info;
        }
        Ok(rustix::fs::statat(CWD, path, AtFlags::SYMLINK_NOFOLLOW)?.into())
    }

    pub(crate) fn of_open_file(file: &File) -> io::Result<Self> {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        if let Some(info) = without_times::read(file, "", AtFlags::EMPTY_PATH) {
            return info;
        }
        Ok(rustix::fs::fstat(file)?.into())
    }

    pub(crate) fn is_file(self) -> bool {
        self.kind == FileType::RegularFile
    }

    /// Names the kind in an error message, if [`is_file`](Self::is_file) is false.
    pub(crate) fn kind(self) -> &'static str {
        match self.kind {
            FileType::Symlink => "a link",
            FileType::Directory => "a directory",
            FileType::Fifo => "a pipe",
            FileType::Socket => "a socket",
            _ => "a device",
        }
    }
}

// The types of these fields differ between systems.
#[allow(clippy::cast_sign_loss, clippy::unnecessary_cast, trivial_numeric_casts)]
impl From<rustix::fs::Stat> for FileInfo {
    fn from(stat: rustix::fs::Stat) -> Self {
        FileInfo { id: (stat.st_dev as u64, stat.st_ino as u64), kind: FileType::from_raw_mode(stat.st_mode) }
    }
}

/// Reads a [`FileInfo`] without requesting the file's timestamps. Once a process has read them, Linux gives the next
/// change a fine-grained timestamp. That costs an inode write, which takes a third of the time to acquire a lock.
#[cfg(any(target_os = "linux", target_os = "android"))]
mod without_times {
    use std::{io, os::fd::AsFd};

    use rustix::{
        fs::{AtFlags, FileType, StatxFlags, makedev, statx},
        io::Errno,
        path::Arg,
    };

    use super::FileInfo;

    /// Returns `None` if the system call does not exist or is forbidden, as in some containers.
    pub(super) fn read(directory: impl AsFd, path: impl Arg, flags: AtFlags) -> Option<io::Result<FileInfo>> {
        match statx(directory, path, flags, StatxFlags::TYPE | StatxFlags::INO) {
            Ok(stat) => Some(Ok(FileInfo {
                id: (makedev(stat.stx_dev_major, stat.stx_dev_minor), stat.stx_ino),
                kind: FileType::from_raw_mode(stat.stx_mode.into()),
            })),
            Err(Errno::NOSYS | Errno::PERM) => None,
            Err(error) => Some(Err(error.into())),
        }
    }
}
