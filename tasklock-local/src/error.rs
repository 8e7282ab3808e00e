//! The errors of both backends.

use std::{io, path::PathBuf};

use tasklock_core::{LockError, backend::BackendError};

/// The errors of [`FileLock`](crate::FileLock) and [`SocketLock`](crate::SocketLock).
///
/// Needs the feature `local`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LocalError {
    /// The configuration names no directory.
    #[error("`LocalConfig` needs a `directory`: {advice}")]
    NoDirectory {
        /// Which directory to name.
        advice: String,
    },
    /// The path of the directory leads to something that is not a directory.
    #[error(
        "{} is not a directory{hint}; {}choose another directory",
        path.display(),
        if hint.is_empty() { "" } else { "for separate locks, " }
    )]
    NotADirectory {
        /// Path of the directory.
        path: PathBuf,
        /// A hint about the kind of the file, or an empty text.
        hint: &'static str,
    },
    /// The directory belongs to another user. That user could remove any lock.
    #[error(
        "{} belongs to user {owner}: to share its locks, run as that user, as with `sudo -u '#{owner}'`; for separate \
         locks, choose a directory that belongs to user {user}",
        path.display()
    )]
    Owner {
        /// Path of the directory.
        path: PathBuf,
        /// User ID of the directory's owner.
        owner: u32,
        /// User ID of this process.
        user: u32,
    },
    /// Other users can write to the directory, and could remove any lock.
    #[error("{} has mode {mode:03o}; a lock directory {limit}: {}", path.display(), advice_for_mode(*mode))]
    Rights {
        /// Path of the directory.
        path: PathBuf,
        /// Mode of the directory.
        mode: u32,
        /// The modes that are allowed.
        limit: &'static str,
    },
    /// This user cannot create files in the directory.
    #[error(
        "{} cannot be written by user {user}: to share its locks, make it writable, under systemd with \
         `ReadWritePaths=`; for separate locks, choose another directory",
        path.display()
    )]
    Unwritable {
        /// Path of the directory.
        path: PathBuf,
        /// Number of this process's user.
        user: u32,
    },
    /// The directory is on a network file system, where locks may not exclude other machines.
    #[error(
        "{} is on {kind}, where file locks may fail or may not exclude other machines; choose a local directory, or accept this risk \
         with `network=allow`",
        path.display()
    )]
    Network {
        /// Path of the directory.
        path: PathBuf,
        /// Kind of the file system.
        kind: String,
    },
    /// The path of the directory is too long for a socket.
    #[error("{} is {len} bytes long; the limit for a socket directory is {max}", path.display())]
    TooLong {
        /// Path of the directory.
        path: PathBuf,
        /// Length of the path in bytes.
        len: usize,
        /// Longest path in bytes.
        max: usize,
    },
    /// The name of a lock leads to a link, a directory or a device instead of a file.
    #[error("{} is {kind}, not a regular file: remove it, or choose another directory", path.display())]
    NotAFile {
        /// Path of the lock.
        path: PathBuf,
        /// Kind of the file, for example `a link`.
        kind: &'static str,
    },
    /// A file with the name of a lock has content that tasklock has not written.
    #[error(
        "{} is not a lock file; choose another directory, or remove the file if no program needs it",
        path.display()
    )]
    Foreign {
        /// Path of the file.
        path: PathBuf,
    },
    /// Another version of tasklock has written the file.
    #[error("{} has format {version}; this version of tasklock reads only format 1: update tasklock", path.display())]
    Version {
        /// Path of the file.
        path: PathBuf,
        /// Format of the file.
        version: String,
    },
    /// There is no higher fencing token.
    #[error(
        "{} has used up its fencing tokens: the last is {last}; stop all processes that use the directory, and delete \
         the file",
        path.display()
    )]
    Exhausted {
        /// Path of the file with the tokens.
        path: PathBuf,
        /// The last token.
        last: u64,
    },
    /// Another process keeps the file locked, or keeps replacing it. A retry may succeed.
    #[error(
        "another process keeps {} locked, or keeps replacing it; kill or resume that process, and keep other programs out of the \
         directory",
        path.display()
    )]
    Replaced {
        /// Path of the file.
        path: PathBuf,
    },
    /// A call to the operating system failed.
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// The operation, as a verb.
        what: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// There is no tokio runtime with `enable_io` and `enable_time`, which sockets need.
    #[error("a socket lock needs a tokio runtime with `enable_io` and `enable_time`")]
    NoRuntime,
    /// The backend does not support this operating system.
    #[error("the {backend} backend needs a Unix system; on Windows, use `file:`")]
    Unsupported {
        /// Name of the backend.
        backend: &'static str,
    },
}

/// A directory that all users may write to, such as `/tmp`, must stay as it is.
fn advice_for_mode(mode: u32) -> &'static str {
    if mode & 0o002 == 0 { "run `chmod 700` on it, or name a subdirectory" } else { "name a subdirectory" }
}

impl LocalError {
    /// Returns whether a retry may succeed without a change to the settings or the directory.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            LocalError::Replaced { .. } => true,
            LocalError::Io { source, .. } => !matches!(
                source.kind(),
                io::ErrorKind::PermissionDenied
                    | io::ErrorKind::NotFound
                    | io::ErrorKind::InvalidInput
                    | io::ErrorKind::Unsupported
                    | io::ErrorKind::NotADirectory
                    | io::ErrorKind::ReadOnlyFilesystem
            ),
            _ => false,
        }
    }
}

/// The result has the original error as its source.
impl From<LocalError> for BackendError {
    fn from(error: LocalError) -> Self {
        let message = error.to_string();
        let converted =
            if error.is_retryable() { BackendError::transient(message) } else { BackendError::fatal(message) };
        converted.with_source(error)
    }
}

impl From<LocalError> for LockError {
    fn from(error: LocalError) -> Self {
        BackendError::from(error).into()
    }
}
