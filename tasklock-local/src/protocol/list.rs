//! Lists the locks in a directory.

use std::{collections::BinaryHeap, fs, path::Path};

use tasklock_core::backend::Keys;

use crate::{
    connection::LockFile,
    error::LocalError,
    layout::{file_name, is_cut_name, key_of},
};

/// The number of locks on one page.
const PAGE: usize = 1000;

/// Returns one page of the keys after `from` that begin with `prefix`, sorted.
pub(crate) fn list(directory: &Path, prefix: &str, from: Option<&str>) -> Result<Keys, LocalError> {
    let entries = fs::read_dir(directory).map_err(|source| LocalError::Io {
        what: "list",
        path: directory.to_owned(),
        source,
    })?;
    let mut first = BinaryHeap::with_capacity(PAGE + 1);
    for entry in entries.flatten() {
        let name = entry.file_name();
        let key = name.to_str().and_then(|name| name.strip_suffix(".lock")).and_then(|name| key_in(&entry, name));
        let Some(key) = key.filter(|key| key.starts_with(prefix) && from.is_none_or(|from| key.as_str() > from)) else {
            continue;
        };
        first.push(key);
        if first.len() > PAGE {
            first.pop();
        }
    }
    let keys = first.into_sorted_vec();
    let next = keys.last().filter(|_| keys.len() == PAGE).cloned();
    Ok(Keys { keys, next })
}

/// Returns the key of a lock's file. If its name is cut, the key is in the file, unless an older version holds the lock.
fn key_in(entry: &fs::DirEntry, name: &str) -> Option<String> {
    if !is_cut_name(name) {
        return key_of(name);
    }
    let key = LockFile::open_existing(entry.path()).ok()??.read_key().ok()??;
    (file_name(&key) == name).then_some(key)
}
