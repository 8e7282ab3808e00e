//! [`Streak`]: lets other processes write to a record that this process changes all the time.
//!
//! A writer bases each write on the reply to its previous one. So while it is never idle, the record has always changed
//! again before the write of another process arrives, and that process cannot even renew its leases.

use std::time::Duration;

/// The writer pauses after this many writes in a row.
const LONGEST_STREAK: u8 = 8;
/// The length of the pause, in round trips: another process needs a read and a write.
const PAUSE_ROUND_TRIPS: u32 = 2;
/// A task that loops has at most two steps at once: the release of its dropped guard, and its next attempt.
const STEPS_OF_ONE_TASK: usize = 2;

/// The number of successful writes in a row that served several tasks, since the last pause.
#[derive(Default)]
pub(super) struct Streak(u8);

impl Streak {
    /// Counts a successful write that has carried `steps` steps, while `waiting` further ones arrived. Returns the pause
    /// that is due.
    pub(super) fn count(&mut self, steps: usize, waiting: usize, round_trip: Duration) -> Option<Duration> {
        // Tasks that share each write leave no step waiting, and yet return together at once.
        let is_busy = waiting > 0 || steps > STEPS_OF_ONE_TASK;
        self.0 = if is_busy { (self.0 + 1) % LONGEST_STREAK } else { 0 };
        (is_busy && self.0 == 0).then(|| round_trip * PAUSE_ROUND_TRIPS)
    }
}
