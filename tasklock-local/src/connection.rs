//! The directory that contains the locks: its creation, its checks, and the paths in it.

mod file_info;
mod lock_file;

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf, absolute},
};

use rustix::fs::{Access, AtFlags, CWD, FlockOperation, accessat, flock};
use tasklock_core::{backend::LeaseId, keys::Key};

use crate::{
    config::{LocalConfig, advice_for_directory, current_user},
    error::LocalError,
    layout::file_name,
};

pub(crate) use self::lock_file::LockFile;

/// A directory that only this user can write to.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    /// systemd-tmpfiles skips a directory on which a process has a `flock`.
    _in_use: Option<fs::File>,
}

impl Directory {
    /// Creates the directory if necessary. Returns an error if other users can write to it or file locks may fail.
    pub(crate) fn open(config: &LocalConfig) -> Result<Self, LocalError> {
        let Some(path) = config.directory.clone() else {
            return Err(LocalError::NoDirectory { advice: advice_for_directory("") });
        };
        // The locks must stay in this directory if the process changes its working directory.
        let path = absolute(&path).map_err(|source| LocalError::Io { what: "use", path, source })?;
        let directory = Directory { path, _in_use: None };
        directory.create()?;
        directory.check_writable()?;
        if !config.network {
            directory.check_local()?;
        }
        let is_locked = |file: &fs::File| flock(file, FlockOperation::NonBlockingLockShared).is_ok();
        Ok(Directory { _in_use: fs::File::open(&directory.path).ok().filter(is_locked), ..directory })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn lock_path(&self, key: &Key) -> PathBuf {
        self.path_of(&file_name(key.as_str()), "lock")
    }

    pub(crate) fn gate_path(&self, key: &Key) -> PathBuf {
        self.path_of(&file_name(key.as_str()), "gate")
    }

    pub(crate) fn value_path(&self, key: &Key) -> PathBuf {
        self.path_of(&file_name(key.as_str()), "value")
    }

    /// The file with the start of the clock for fencing tokens.
    pub(crate) fn tokens_path(&self) -> PathBuf {
        self.path.join("tokens")
    }

    /// Returns a path with a random name, which no other process uses.
    pub(crate) fn random_path(&self, ending: &str) -> PathBuf {
        self.path_of(&LeaseId::fresh().to_string(), ending)
    }

    /// Checks that this process can create lock files now.
    pub(crate) fn check_writable(&self) -> Result<(), LocalError> {
        let rights = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
        match accessat(CWD, &self.path, rights, AtFlags::EACCESS).map_err(io::Error::from) {
            Ok(()) => Ok(()),
            Err(e) if matches!(e.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem) => {
                Err(LocalError::Unwritable { path: self.path.clone(), user: current_user() })
            }
            Err(source) => Err(self.io_error("use", source)),
        }
    }

    fn path_of(&self, name: &str, ending: &str) -> PathBuf {
        let mut path = PathBuf::with_capacity(self.path.as_os_str().len() + name.len() + ending.len() + 2);
        path.push(&self.path);
        path.push(name);
        // `set_extension` would cut a name at its last dot.
        path.as_mut_os_string().push(".");
        path.as_mut_os_string().push(ending);
        path
    }

    fn create(&self) -> Result<(), LocalError> {
        match fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.path) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(self.io_error("create the directory", e)),
            _ => {}
        }
        let path = || self.path.clone();
        let user = current_user();
        let unreadable = |error| self.io_error("read the permissions of", error);
        // In `/var/tmp`, another user could have created the name first, and could later point it elsewhere.
        let name = fs::symlink_metadata(self.path.components().as_path()).map_err(unreadable)?;
        if name.is_symlink() && name.uid() != user && name.uid() != 0 {
            let hint = ", but another user's link: to share its locks, run as that user";
            return Err(LocalError::NotADirectory { path: path(), hint });
        }
        let found = fs::metadata(&self.path).map_err(unreadable)?;
        if !found.is_dir() {
            return Err(LocalError::NotADirectory { path: path(), hint: "" });
        }
        if found.uid() != user {
            return Err(LocalError::Owner { path: path(), owner: found.uid(), user });
        }
        let mode = found.mode() & 0o777;
        if mode & 0o022 != 0 {
            return Err(LocalError::Rights { path: path(), mode, limit: "must be writable only by its owner" });
        }
        Ok(())
    }

    fn check_local(&self) -> Result<(), LocalError> {
        let stats = rustix::fs::statfs(&self.path).map_err(|e| self.io_error("find the file system of", e.into()))?;
        match network_file_system(&stats) {
            Some(kind) => Err(LocalError::Network { path: self.path.clone(), kind }),
            None => Ok(()),
        }
    }

    fn io_error(&self, what: &'static str, source: io::Error) -> LocalError {
        LocalError::Io { what, path: self.path.clone(), source }
    }
}

/// Returns the kind of the file system if file locks may fail there. `None` means a local file system.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn network_file_system(stats: &rustix::fs::StatFs) -> Option<String> {
    // The type of this field differs between platforms, but all values have 32 bits.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::unnecessary_cast)]
    let kind = kind_of_magic_number(stats.f_type as u32);
    kind.map(str::to_owned)
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn kind_of_magic_number(magic: u32) -> Option<&'static str> {
    Some(match magic {
        0x6969 => "NFS",
        0x517B | 0xFE53_4D42 | 0xFF53_4D42 => "SMB",
        0x0102_1997 => "9p",
        0x6573_5546 => "FUSE, which may use the network",
        0x00C3_6400 => "Ceph",
        0x5346_414F | 0x6B41_4653 => "AFS",
        0x7375_7245 => "Coda",
        0x564C => "NCP",
        0x0BD0_0BD0 => "Lustre",
        0x0116_1970 => "GFS2",
        0x7461_636F => "OCFS2",
        0x4750_4653 => "GPFS",
        0x1983_0326 => "BeeGFS",
        _ => return None,
    })
}

#[cfg(target_vendor = "apple")]
fn network_file_system(stats: &rustix::fs::StatFs) -> Option<String> {
    const MNT_LOCAL: u32 = 0x1000;
    (stats.f_flags & MNT_LOCAL == 0).then(|| "a network file system".to_owned())
}

/// These systems do not report the kind of a file system.
#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn network_file_system(_: &rustix::fs::StatFs) -> Option<String> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn network_file_systems_are_detected() {
        assert_eq!(kind_of_magic_number(0x6969), Some("NFS"));
        assert_eq!(kind_of_magic_number(0xFF53_4D42), Some("SMB"));
        for local in [0xEF53, 0x0102_1994, 0x9123_683E, 0x5846_5342, 0x794C_7630] {
            assert_eq!(kind_of_magic_number(local), None, "ext4, tmpfs, btrfs, xfs, overlayfs");
        }
    }

    #[test]
    fn keys_with_dots_are_not_cut() {
        let directory = Directory { path: "/d".into(), _in_use: None };
        assert_eq!(directory.lock_path(&Key::new("..").unwrap()), Path::new("/d/...lock"));
        assert_eq!(directory.gate_path(&Key::new("v1.2").unwrap()), Path::new("/d/v1.2.gate"));
    }
}
