//! [`Gate`]: a per-key mutex between processes. A process needs it to open, replace or remove the key's files.

use std::path::PathBuf;

use super::{
    directory::{Directory, Name},
    files::Writer,
};
use crate::error::LocalError;

/// A guard for the gate of a key. One handle at a time holds the gate, for one step. If its process dies, the gate is
/// released.
pub(super) struct Gate<'a> {
    _file: Writer,
    directory: &'a Directory,
    name: Name,
}

impl<'a> Gate<'a> {
    /// Acquires the gate without waiting. Fails if another handle has it.
    pub(super) fn enter(directory: &'a Directory, name: Name) -> Result<Self, LocalError> {
        let file = Writer::open_temporary(directory.file(&name, "gate"))?;
        Ok(Gate { _file: file, directory, name })
    }

    pub(super) fn directory(&self) -> &Directory {
        self.directory
    }

    /// Returns the path of the key's file with this ending.
    pub(super) fn file(&self, ending: &str) -> PathBuf {
        self.directory.file(&self.name, ending)
    }
}
