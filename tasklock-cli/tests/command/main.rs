//! The command as a process, on real stores.

#![allow(clippy::unwrap_used)]

mod environment;
mod flock;
mod guarded;
mod holders;
mod jobs;
mod loss;
mod outage;
#[cfg(feature = "postgres")]
mod schema;
mod show;
mod terminal;

use std::time::Duration;

use tasklock_tests::{Shell, eventually, servers::is_alive, status, text};

/// Waits until a process is gone.
async fn gone(pid: &str) {
    eventually("the process ends", async || !is_alive(pid)).await;
}

/// For commands that must not have ended by now.
const MOMENT: Duration = Duration::from_millis(50);
