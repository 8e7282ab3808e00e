//! Fencing tokens. They follow the wall clock, and also rise if that is set back.
//!
//! The last token of a key is in the file of its lock. Before that file is removed, the *floor* rises to its token. The
//! floor is one number for all keys, and each new token exceeds it. An acquisition only reads the floor, so it never
//! waits for another key.

use std::path::PathBuf;

use tasklock_core::{FencingToken, backend::wall_micros};

use super::{
    directory::Directory,
    files::{self, Writer},
};
use crate::{
    error::LocalError,
    layout::{Content, Record},
};

/// Returns the next token of a key whose gate the caller has. `in_file` is the token in the file of its lock.
pub(super) fn next(directory: &Directory, in_file: Option<FencingToken>) -> Result<FencingToken, LocalError> {
    let last = read_floor(directory)?.max(in_file).map_or(0, FencingToken::get);
    let next = last.checked_add(1).ok_or_else(|| LocalError::Exhausted { path: floor_path(directory), last })?;
    Ok(FencingToken::new(next.max(wall_micros())))
}

/// Makes sure that all later tokens exceed this one. Fails while another process raises the floor.
pub(super) fn raise_floor(directory: &Directory, token: FencingToken) -> Result<(), LocalError> {
    let path = floor_path(directory);
    let writer = Writer::open(path.clone())?;
    let floor = Content::parse(&files::read(&path)?).checked(&path)?.token();
    if floor < Some(token) {
        writer.write(&Record { token, holder: None }.to_bytes())?;
    }
    Ok(())
}

fn read_floor(directory: &Directory) -> Result<Option<FencingToken>, LocalError> {
    let path = floor_path(directory);
    let mut bytes = files::read(&path)?;
    if !bytes.is_empty() && Content::parse(&bytes) == Content::Incomplete {
        // A write has overlapped this read, or the machine has crashed. Only in the second case is the floor lost.
        bytes = files::read_without_writer(&path)?;
    }
    Ok(Content::parse(&bytes).checked(&path)?.token())
}

fn floor_path(directory: &Directory) -> PathBuf {
    directory.path().join("floor")
}
