//! The stores of one machine.

mod file;
#[cfg(unix)]
mod socket;
#[cfg(windows)]
mod windows;

use tokio::sync::Semaphore;

/// Limits the concurrent conformance suites on files. Each one opens up to 100 files, and a Mac allows 256.
static SUITES: Semaphore = Semaphore::const_new(2);
