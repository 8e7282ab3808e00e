//! The steps for a lock. A lock is held while a process has its file open for writing.

use tasklock_core::{
    FencingToken, Ttl,
    backend::{Request, wall_micros},
    inspect::Holder,
    keys::Key,
};

use super::{
    directory::{Directory, Name},
    files::{self, Writer},
    gate::Gate,
    tokens,
};
use crate::{
    error::LocalError,
    layout::{Content, Record, RecordedHolder, Role, end_of_ttl, key_after_record},
};

pub(super) const LOCK_EXTENSION: &str = "lock";

/// The state of a lock. While the caller has the gate, a free lock stays free.
pub(super) enum State {
    Held(Holder),
    /// The lock is free. Contains the last holder's token if the lock file still exists.
    Free(Option<FencingToken>),
}

pub(super) fn state(gate: &Gate) -> Result<State, LocalError> {
    let path = gate.file(LOCK_EXTENSION);
    // An open for writing would also fail for a scanner that reads the file, and so mistake it for a holder.
    match files::read_without_writer(&path) {
        Err(LocalError::Replaced { .. }) => {}
        bytes => return Ok(State::Free(Content::parse(&bytes?).checked(&path)?.token())),
    }
    match Content::parse(&files::read(&path)?).checked(&path)? {
        // A renewal has overlapped this read.
        Content::Incomplete => Err(LocalError::Replaced { path }),
        content => Ok(State::Held(content.describe_holder(wall_micros()))),
    }
}

/// Removes the file of a lock, unless the lock is held.
pub(super) fn remove_if_free(gate: &Gate) -> Result<(), LocalError> {
    let State::Free(last) = state(gate)? else { return Ok(()) };
    if let Some(last) = last {
        tokens::raise_floor(gate.directory(), last)?;
    }
    files::remove(&gate.file(LOCK_EXTENSION))
}

/// Returns the keys of all files of locks, in any order.
pub(super) fn list(directory: Directory) -> Result<impl Iterator<Item = String>, LocalError> {
    let names = directory.names(LOCK_EXTENSION)?;
    Ok(names.filter_map(move |name| name.key().or_else(|| key_in_file(&directory, &name))))
}

/// Reads the key from a lock file whose name is truncated. In such a file, the key follows the record.
fn key_in_file(directory: &Directory, name: &Name) -> Option<String> {
    let bytes = files::read(&directory.file(name, LOCK_EXTENSION)).ok()?;
    let key = key_after_record(&bytes)?;
    (Name::of(key) == *name).then(|| key.to_owned())
}

/// A lease of this process. Dropping it frees the lock.
#[derive(Debug)]
pub(super) struct Lease {
    file: Writer,
    pub(super) key: Key,
    pub(super) token: FencingToken,
    holder: RecordedHolder,
}

impl Lease {
    /// Acquires a lock whose state is [`State::Free`] with the token `last`.
    pub(super) fn acquire(gate: &Gate, request: &Request, last: Option<FencingToken>) -> Result<Self, LocalError> {
        let token = tokens::next(gate.directory(), last)?;
        let file = Writer::open(gate.file(LOCK_EXTENSION))?;
        let holder = RecordedHolder {
            lease_id: request.lease_id,
            role: Role::Writer,
            since: wall_micros(),
            until: None,
            socket: None,
            owner: request.owner.clone(),
        };
        let lease = Lease { file, key: request.key.clone(), token, holder };
        lease.write_record(request.ttl)?;
        Ok(lease)
    }

    /// Writes the token, the holder and the end of the ttl. On a share, this fails if the server has closed the handle.
    pub(super) fn write_record(&self, ttl: Ttl) -> Result<(), LocalError> {
        let holder = RecordedHolder { until: end_of_ttl(ttl, wall_micros()), ..self.holder.clone() };
        let record = Record { token: self.token, holder: Some(holder) };
        self.file.write(&record.to_bytes_for(self.key.as_str()))
    }
}
