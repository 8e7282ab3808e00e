//! A temporary folder.

use std::{
    env, fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use rustix::fs::{StatVfsMountFlags, statvfs};
use tasklock::backend::LeaseId;

const MEMORY: &str = "/dev/shm";
/// In a container, [`MEMORY`] often has only 64 MiB.
const ENOUGH_BYTES: u64 = 2 << 30;

static SERVERS_USE_DISK: AtomicBool = AtomicBool::new(false);

/// Gives all later servers a folder on the disk, as in production. A benchmark needs that.
pub fn keep_data_on_disk() {
    SERVERS_USE_DISK.store(true, Ordering::Relaxed);
}

/// A new folder. Dropping it removes the folder and all its files.
#[derive(Debug)]
pub struct Folder(PathBuf);

impl Folder {
    /// Creates the folder.
    ///
    /// # Panics
    ///
    /// If the folder cannot be created.
    #[must_use]
    pub fn new() -> Self {
        Self::inside(&env::temp_dir())
    }

    /// Creates the folder of a server, in memory if there is room. Most servers wait for the disk in each write, so a busy disk would
    /// make tests exceed their time limits. No test cuts the power.
    #[must_use]
    pub fn for_server() -> Self {
        let is_in_memory = !SERVERS_USE_DISK.load(Ordering::Relaxed) && is_memory_usable();
        if is_in_memory { Self::inside(Path::new(MEMORY)) } else { Self::new() }
    }

    fn inside(parent: &Path) -> Self {
        let path = parent.join(format!("tasklock-{}", LeaseId::fresh()));
        fs::create_dir(&path).expect("a temporary folder");
        Folder(path)
    }

    /// The path of the folder.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The path of a file in the folder.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

/// Some servers run scripts from their folder.
fn is_memory_usable() -> bool {
    let Ok(memory) = statvfs(MEMORY) else { return false };
    let obstacles = StatVfsMountFlags::NOEXEC | StatVfsMountFlags::RDONLY;
    memory.f_bavail * memory.f_frsize >= ENOUGH_BYTES && !memory.f_flag.intersects(obstacles)
}

impl Default for Folder {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
