//! The texts that are stored with keys. Each has a file, and only the process that has the [`Gate`] of the key may
//! replace or remove this file.

use std::{fs, path::Path};

use tasklock_core::{Ttl, backend::ValueChange, keys::Key};

use super::{gate::Gate, locks::Locks};
use crate::{
    connection::LockFile,
    error::LocalError,
    layout::{Value, end_of_ttl},
};

impl Locks {
    pub(crate) fn value(&self, key: &Key) -> Result<Option<String>, LocalError> {
        let Some(file) = self.open_existing(&self.directory().value_path(key))? else { return Ok(None) };
        let value = file.read_value()?.filter(|value| !value.has_expired(self.clock().now()));
        Ok(value.map(|value| value.text))
    }

    /// Returns whether the value was changed. `None` means that another process has the gate: try again.
    pub(crate) fn change_value(&self, key: &Key, change: &ValueChange) -> Result<Option<bool>, LocalError> {
        let Some(gate) = self.enter_gate(key)? else { return Ok(None) };
        let value = self.value(key)?;
        if !change.when.holds(value.as_deref()) {
            return Ok(Some(false));
        }
        match &change.to {
            Some((text, keep)) => self.set_value(gate, key, text, *keep).map(|()| Some(true)),
            None if value.is_some() => remove_file(&self.directory().value_path(key)).map(|()| Some(true)),
            None => Ok(Some(false)),
        }
    }

    pub(crate) fn set_value(&self, gate: Gate, key: &Key, text: &str, keep: Ttl) -> Result<(), LocalError> {
        let value = Value { text: text.to_owned(), until: end_of_ttl(keep, self.clock().now()) };
        gate.publish(&value, &self.directory().value_path(key))
    }
}

/// Removes the file of a value if the value has expired. Returns whether the file was removed.
pub(super) fn remove_if_expired(path: &Path, now: impl Fn() -> u64) -> Result<bool, LocalError> {
    let has_expired = || {
        let value = LockFile::open_existing(path.to_owned())?.map(|file| file.read_value()).transpose()?.flatten();
        // Read the clock after the file. Against an earlier reading, a new value could seem to exceed the maximum time
        // limit, and so count as expired.
        Ok(value.is_some_and(|value| value.has_expired(now())))
    };
    if !has_expired()? {
        return Ok(false);
    }
    // Another process may be replacing the value, so check again while holding the gate.
    let Some(_gate) = Gate::try_enter(path.with_extension("gate"))? else { return Ok(false) };
    if !has_expired()? {
        return Ok(false);
    }
    remove_file(path).map(|()| true)
}

fn remove_file(path: &Path) -> Result<(), LocalError> {
    fs::remove_file(path).map_err(|source| LocalError::Io { what: "remove", path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Time passes at each step of the sweep, and another process then writes the value again.
    #[test]
    fn a_sweep_keeps_a_new_value_with_the_longest_time_limit() {
        const DAY: u64 = 24 * 60 * 60 * 1_000_000;
        let path = std::env::temp_dir().join(format!("tasklock-sweep-{}.value", std::process::id()));
        let time = Cell::new(0);
        let write = || fs::write(&path, Value { text: "new".to_owned(), until: Some(time.get() + DAY) }.to_bytes());
        write().unwrap();
        let now = || {
            let read = time.replace(time.get() + 1);
            write().unwrap();
            read
        };
        assert!(!remove_if_expired(&path, now).unwrap());
        assert!(remove_if_expired(&path, || 2 * DAY).unwrap());
    }
}
