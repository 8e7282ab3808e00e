//! Writes the [notes](crate::layout::note) by which later processes find dead members.

use std::{sync::Arc, time::Duration};

use aws_sdk_dynamodb::types::ReturnValue;
use tasklock_core::keys::Key;
use tokio::time::timeout;

use super::{Locks, observations::Observation};
use crate::{
    connection::Written,
    layout::{
        Change,
        group::{MAX_MEMBERS, MAX_NOTES_PER_WRITE},
    },
};

/// The maximum number of note writes per attempt: enough for a full group, plus one retry if a member has changed.
const MAX_NOTE_WRITES: usize = MAX_MEMBERS.div_ceil(MAX_NOTES_PER_WRITE) + 1;
/// The total time allowed for writing notes. The attempt waits for these writes, and must stay within the core's time
/// limit.
const TIME_LIMIT: Duration = Duration::from_secs(1);

impl Locks {
    /// Writes a note for each member that seems to have stopped renewing. Returns the last item seen.
    ///
    /// A failure does not fail the attempt: a note does no harm if it arrives late, and the next attempt writes a
    /// missing one.
    pub(super) async fn note_silent_members(&self, key: &Key, mut seen: Arc<Observation>) -> Arc<Observation> {
        let started = self.now();
        for _ in 0..MAX_NOTE_WRITES {
            let Some(change) = missing_notes(&seen) else { break };
            let limit = TIME_LIMIT.saturating_sub(self.now().since(started));
            let write = self.connection.write(key.as_str(), change, ReturnValue::AllNew);
            let Ok(Ok(Written::Done(Some(item)) | Written::Refused(Some(item)))) = timeout(limit, write).await else {
                break;
            };
            let Ok(next) = self.observe(key, Some(&item)) else { break };
            seen = next;
        }
        seen
    }
}

/// Returns the write for the next members that need a note, or `None` if no member does.
fn missing_notes(seen: &Observation) -> Option<Change> {
    let group = seen.lock.group.as_ref()?;
    let (note, silent) = seen.without_note()?;
    let silent: Vec<_> = silent.take(MAX_NOTES_PER_WRITE).collect();
    (!silent.is_empty()).then(|| Change::note_members(group, &silent, note))
}
