//! Lists the locks in a directory.

use std::{fs, path::Path};

use crate::{
    connection::LockFile,
    error::LocalError,
    layout::{file_name, is_truncated_name, key_of},
};

/// Returns the keys of all files of locks, in any order.
pub(crate) fn list(directory: &Path) -> Result<impl Iterator<Item = String> + use<>, LocalError> {
    let entries = fs::read_dir(directory).map_err(|source| LocalError::Io {
        what: "list",
        path: directory.to_owned(),
        source,
    })?;
    Ok(entries.flatten().filter_map(|entry| key_in(&entry, entry.file_name().to_str()?.strip_suffix(".lock")?)))
}

/// Returns the key of a lock's file. If its name is cut, the key is in the file, if the record has one.
fn key_in(entry: &fs::DirEntry, name: &str) -> Option<String> {
    if !is_truncated_name(name) {
        return key_of(name);
    }
    let key = LockFile::open_existing(entry.path()).ok()??.read_key().ok()??;
    (file_name(&key) == name).then_some(key)
}
