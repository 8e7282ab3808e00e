//! The steps for the text that is stored with a key. Values expire by the wall clock.

use tasklock_core::{
    Ttl,
    backend::{ValueChange, wall_micros},
};

use super::{
    files::{self, Writer},
    gate::Gate,
};
use crate::{
    error::LocalError,
    layout::{Value, end_of_ttl},
};

pub(super) const VALUE_EXTENSION: &str = "value";
/// The ending of a value's file until it is complete.
pub(super) const DRAFT_EXTENSION: &str = "draft";

pub(super) fn get(gate: &Gate) -> Result<Option<String>, LocalError> {
    let path = gate.file(VALUE_EXTENSION);
    let value = Value::parse_checked(&files::read(&path)?, &path)?;
    Ok(value.filter(|value| !value.has_expired(wall_micros())).map(|value| value.text))
}

/// Replaces the value atomically. Even if this process dies meanwhile, others read the old value or the new one.
pub(super) fn set(gate: &Gate, text: &str, keep: Ttl) -> Result<(), LocalError> {
    let value = Value { text: text.to_owned(), until: end_of_ttl(keep, wall_micros()) };
    let draft = Writer::open_movable(gate.file(DRAFT_EXTENSION))?;
    draft.write(&value.to_bytes())?;
    draft.replace(&gate.file(VALUE_EXTENSION))
}

/// Returns whether the value was changed.
pub(super) fn change(gate: &Gate, change: &ValueChange) -> Result<bool, LocalError> {
    let value = get(gate)?;
    if !change.when.holds(value.as_deref()) {
        return Ok(false);
    }
    match &change.to {
        Some((text, keep)) => set(gate, text, *keep).map(|()| true),
        None if value.is_some() => files::remove(&gate.file(VALUE_EXTENSION)).map(|()| true),
        None => Ok(false),
    }
}

pub(super) fn remove_if_expired(gate: &Gate) -> Result<(), LocalError> {
    if get(gate)?.is_some() { Ok(()) } else { files::remove(&gate.file(VALUE_EXTENSION)) }
}

/// Removes a leftover `.draft` file. Fails if another program has written the file.
pub(super) fn remove_draft(gate: &Gate) -> Result<(), LocalError> {
    let path = gate.file(DRAFT_EXTENSION);
    Value::parse_checked(&files::read(&path)?, &path)?;
    files::remove(&path)
}
