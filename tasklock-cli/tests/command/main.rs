//! The command as a process, on real stores.

#![allow(clippy::unwrap_used)]

mod deploys;
mod environment;
mod family;
mod flock;
mod guarded;
mod holders;
mod jobs;
mod loss;
mod outage;
#[cfg(feature = "postgres")]
mod schema;
mod shards;
mod show;
mod sweep;
mod terminal;

use std::{fs, process::Output, time::Duration};

use serde_json::Value;
use tasklock_tests::{Shell, eventually, servers::is_alive, soon, status, text};
use tokio::process::Child;

/// Waits until a process is gone.
async fn gone(pid: &str) {
    eventually("the process ends", async || !is_alive(pid)).await;
}

async fn ended(command: Child) -> Output {
    soon("the command ends", command.wait_with_output()).await.unwrap()
}

/// The ID and the name of each child of a process.
fn children(parent: u32) -> Vec<(String, String)> {
    let child = |stat: String| {
        let ((id, _), (start, rest)) = (stat.split_once(' ')?, stat.rsplit_once(") ")?);
        let name = start.split_once('(')?.1;
        (rest.split(' ').nth(1)? == parent.to_string()).then(|| (id.to_owned(), name.to_owned()))
    };
    let processes = fs::read_dir("/proc").unwrap().flatten();
    processes.filter_map(|process| child(fs::read_to_string(process.path().join("stat")).ok()?)).collect()
}

async fn json(shell: &Shell, words: &str) -> Value {
    serde_json::from_slice(&shell.show(words).await.stdout).unwrap()
}

/// For commands that must not have ended by now.
const MOMENT: Duration = Duration::from_millis(50);
