//! Removes expired values, and files left by killed processes or by releases that could not remove their file.

use super::{directory::Directory, gate::Gate, locks, values};
use crate::error::LocalError;

/// Sweeps the directory once. Skips files that are in use, or that another program has written.
pub(super) fn sweep(directory: &Directory) {
    sweep_files(directory, locks::LOCK_EXTENSION, locks::remove_if_free);
    sweep_files(directory, values::VALUE_EXTENSION, values::remove_if_expired);
    sweep_files(directory, values::DRAFT_EXTENSION, values::remove_draft);
}

fn sweep_files(directory: &Directory, ending: &str, remove: fn(&Gate) -> Result<(), LocalError>) {
    let Ok(names) = directory.names(ending) else { return };
    for name in names {
        let _ = Gate::enter(directory, name).and_then(|gate| remove(&gate));
    }
}
