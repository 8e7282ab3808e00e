//! Removal of the files that killed processes have left behind, and of expired values.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{token_clock::TokenClock, values::remove_if_expired};
use crate::{
    connection::{Directory, LockFile},
    error::LocalError,
    layout::Content,
};

/// The limit for the files that one sweep removes. Files that remain do not count.
pub(crate) const MAX_REMOVED: usize = 1024;

/// Removes unused files and expired values. Ignores errors, because the operations that need a file report them.
pub(crate) fn sweep(directory: &Directory, clock: &TokenClock) {
    let Ok(entries) = fs::read_dir(directory.path()) else { return };
    let remove = |path: &PathBuf| {
        if has_extension(path, &["lease", "lock", "gate"]) {
            remove_if_unused(path)
        } else if has_extension(path, &["value"]) {
            remove_if_expired(path, || clock.now())
        } else {
            Ok(false)
        }
    };
    let removed = entries.flatten().map(|entry| entry.path()).filter(|path| matches!(remove(path), Ok(true)));
    removed.take(MAX_REMOVED).for_each(drop);
}

fn remove_if_unused(path: &Path) -> Result<bool, LocalError> {
    let Some(mut file) = LockFile::open_existing(path.to_owned())? else { return Ok(false) };
    if !file.try_lock_exclusive()? {
        return Ok(false);
    }
    // An empty file may be the lock of another program.
    let is_of_tasklock = file.read_checked()? != Content::Incomplete || !has_extension(file.path(), &["lock"]);
    let is_unused = is_of_tasklock && file.is_at(file.path())?;
    if is_unused {
        file.remove();
    }
    Ok(is_unused)
}

fn has_extension(path: &Path, endings: &[&str]) -> bool {
    path.extension().is_some_and(|ending| endings.iter().any(|expected| ending == *expected))
}
