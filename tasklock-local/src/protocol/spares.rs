//! Unused lease files. This process keeps them open and locked, so that its next acquisition need not create a file.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rustix::process::{Resource, getrlimit};
use tasklock_core::__private::lock;

use crate::{
    connection::{Directory, LockFile},
    error::LocalError,
};

/// The limit for spare files. They also use at most a sixteenth of the descriptors that this process may open.
const MAX_FILES: usize = 64;
/// The lowest limit on open descriptors at which a process keeps spare files.
const MIN_DESCRIPTORS: u64 = 256;
/// The age at which a spare file is no longer reused. A forked child has the spare files of its parent open. If the
/// parent acquires a lock with such a file and is killed, the lock stays held until the child exits.
const MAX_AGE: Duration = Duration::from_secs(1);

pub(crate) struct SpareFiles {
    files: Mutex<Vec<LockFile>>,
    max_files: usize,
    is_disabled: AtomicBool,
}

impl SpareFiles {
    pub(crate) fn new() -> Self {
        let max_files = match getrlimit(Resource::Nofile).current {
            Some(limit) if limit < MIN_DESCRIPTORS => 0,
            Some(limit) => usize::try_from(limit / 16).map_or(MAX_FILES, |share| share.min(MAX_FILES)),
            None => MAX_FILES,
        };
        SpareFiles { files: Mutex::default(), max_files, is_disabled: AtomicBool::new(false) }
    }

    /// Returns a lease file with an exclusive `flock` of this process.
    pub(crate) fn take_or_create(&self, directory: &Directory) -> Result<LockFile, LocalError> {
        loop {
            let spare = lock(&self.files).pop();
            match spare {
                Some(file) if file.belongs_to_this_process() && file.age() < MAX_AGE => return Ok(file),
                Some(file) => file.remove(),
                None => break,
            }
        }
        loop {
            if let Some(file) = lock_new_file(LockFile::create_new(directory.random_path("lease"))?)? {
                return Ok(file);
            }
        }
    }

    /// Keeps a lease file for the next lock, or removes it. The file must have an exclusive `flock`.
    pub(crate) fn keep_or_remove(&self, file: LockFile) {
        let mut files = lock(&self.files);
        if files.len() < self.max_files && !self.is_disabled.load(Ordering::Relaxed) {
            files.push(file);
        } else {
            drop(files);
            file.remove();
        }
    }

    pub(crate) fn remove_all(&self) {
        let files = std::mem::take(&mut *lock(&self.files));
        files.into_iter().for_each(LockFile::remove);
    }

    /// Starts or stops keeping spare files. If it stops, removes those that exist.
    pub(crate) fn set_enabled(&self, enabled: bool) {
        self.is_disabled.store(!enabled, Ordering::Relaxed);
        if !enabled {
            self.remove_all();
        }
    }
}

impl Drop for SpareFiles {
    fn drop(&mut self) {
        self.remove_all();
    }
}

/// Locks a file that this process has just created. Until then it looks like the file of a killed process, so the sweep
/// of another process may be removing it, or may have done so. The result is then `None`.
fn lock_new_file(mut file: LockFile) -> Result<Option<LockFile>, LocalError> {
    if file.try_lock_exclusive()? && file.is_at(file.path())? {
        return Ok(Some(file));
    }
    file.remove();
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::{env, fs, process};

    use super::*;

    /// No link can be made to such a file, so a reader would be missing from lists, and a permit would fail.
    #[test]
    fn a_new_file_that_a_sweep_has_removed_is_not_used() {
        let path = env::temp_dir().join(format!("tasklock-swept-{}.lease", process::id()));
        let file = LockFile::create_new(path.clone()).unwrap();
        fs::remove_file(&path).unwrap();
        assert!(lock_new_file(file).unwrap().is_none());
        lock_new_file(LockFile::create_new(path).unwrap()).unwrap().unwrap().remove();
    }
}
