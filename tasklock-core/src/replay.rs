//! Lets a test on paused time replay from its seed. The seed replaces what the core would take from the clock, or at random.

use std::{cell::Cell, time::Instant};

thread_local! {
    static START: Cell<Option<Instant>> = const { Cell::new(None) };
}

pub(crate) fn begin() {
    START.set(Some(tokio::time::Instant::now().into_std()));
}

/// Returns when the seeded test of this thread has begun, if there is one.
pub(crate) fn start() -> Option<Instant> {
    START.get()
}
