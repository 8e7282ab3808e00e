//! [`Gate`]: a per-key mutex between processes. A process needs it to add a reader, break the lock, or change the
//! value.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::{connection::LockFile, error::LocalError, layout::Value};

/// The backoff before a step is repeated that conflicts with another process. The other process needs only microseconds.
pub(crate) const CONFLICT_BACKOFF: Duration = Duration::from_millis(1);

/// A guard for the gate of a key. One process at a time holds the gate, for microseconds. If that process dies, the
/// gate is released.
pub(crate) struct Gate(LockFile);

impl Gate {
    /// Tries to acquire the gate. Returns `None` if another process has it.
    pub(super) fn try_enter(path: PathBuf) -> Result<Option<Self>, LocalError> {
        let mut file = LockFile::open_or_create(path)?;
        let entered = file.try_lock_exclusive()? && file.is_at(file.path())?;
        // Without the exclusive `flock`, there must be no `Gate`, because dropping a `Gate` removes the file.
        Ok(entered.then(|| Gate(file)))
    }

    /// Writes the value into the file of the gate, and renames this file to `.value`. Even if this process dies
    /// meanwhile, other processes read the old value or the new one.
    pub(super) fn publish(self, value: &Value, name: &Path) -> Result<(), LocalError> {
        self.0.write(&value.to_bytes())?;
        fs::rename(self.0.path(), name).map_err(|source| LocalError::Io {
            what: "replace",
            path: name.to_owned(),
            source,
        })
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        // After `publish`, the path may lead to the gate of the next process.
        if matches!(self.0.is_at(self.0.path()), Ok(true)) {
            // The file is still locked. The next process that locks it notices that its path is gone, and tries again.
            let _ = fs::remove_file(self.0.path());
        }
    }
}
