//! Makes a test with paused time reproducible. Its seed replaces the core's random numbers and readings of the real
//! clock.

use std::{cell::Cell, time::Instant};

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
