//! Makes a test with paused time reproducible. Its seed replaces the core's random numbers and readings of the real
//! clock.

use std::{
    cell::Cell,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// The Unix time at which each seeded test begins.
const FIRST_MOMENT: Duration = Duration::from_secs(1_700_000_000);

thread_local! {
    static START: Cell<Option<Instant>> = const { Cell::new(None) };
}

pub(crate) fn begin() {
    START.set(Some(tokio::time::Instant::now().into_std()));
}

/// Returns the start time of the seeded test on this thread, or `None` outside such a test.
pub(crate) fn start() -> Option<Instant> {
    START.get()
}

/// Returns the wall clock of the seeded test on this thread, or `None` outside such a test.
pub(crate) fn wall_clock() -> Option<SystemTime> {
    let elapsed = tokio::time::Instant::from_std(start()?).elapsed();
    Some(UNIX_EPOCH + FIRST_MOMENT + elapsed)
}
