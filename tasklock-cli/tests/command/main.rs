//! The command as a process, on real stores.

#![allow(clippy::unwrap_used)]

mod background;
mod command_only;
mod completions;
mod deploys;
mod descendants;
mod doctor;
mod environment;
mod fleet;
mod flock;
mod guarded;
mod holders;
mod incidents;
mod input;
mod jobs;
mod loss;
mod machine;
mod other_users;
mod outage;
mod pipelines;
mod process_list;
mod revoke;
#[cfg(feature = "postgres")]
mod schema;
mod shards;
mod show;
mod spare;
mod sweep;
mod terminal;
mod tickets;
mod usage;
mod watcher;

use std::{fs, process::Output, time::Duration};

use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::Value;
use tasklock_tests::{Shell, eventually, servers::is_alive, soon, status, text};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::Child,
};

const TASKLOCK: &str = env!("CARGO_BIN_EXE_tasklock");
/// Its child ignores the signals that end a program, and writes its ID to the file `child`.
const STUBBORN: &str = "(trap '' TERM INT HUP; sh -c 'echo $PPID > child'; exec sleep 1000) & wait";

/// Runs the script that follows in a new session, with new variables. Only root can also change the user and its
/// limits.
fn as_other_user() -> &'static str {
    if geteuid().is_root() { "su --login --shell /bin/sh nobody -c" } else { "env -i setsid --wait sh -c" }
}

/// Processes that do nothing, as on a large host.
struct Idle(Child);

impl Idle {
    async fn start(shell: &Shell, count: usize) -> Self {
        let script = format!("for i in $(seq {count}); do sleep 1000 & done; echo > idle; wait");
        let idle = Idle(shell.program("sh").args(["-c", &script]).process_group(0).spawn().unwrap());
        shell.written("idle").await;
        idle
    }
}

impl Drop for Idle {
    fn drop(&mut self) {
        kill_group(&self.0);
    }
}

fn kill_group(leader: &Child) {
    kill_process_group(Pid::from_raw(leader.id().unwrap().try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
}

/// Waits until a process is gone.
async fn gone(pid: &str) {
    eventually("the process ends", async || !is_alive(pid)).await;
}

async fn ended(command: Child) -> Output {
    soon("the command ends", command.wait_with_output()).await.unwrap()
}

/// Waits for a line with this text on stderr, and returns all lines up to it. Later lines stay in the pipe.
async fn until_said(command: &mut Child, text: &str) -> String {
    let mut stderr = BufReader::with_capacity(1, command.stderr.as_mut().unwrap());
    let mut said = String::new();
    while !said.contains(text) {
        assert_ne!(soon(text, stderr.read_line(&mut said)).await.unwrap(), 0, "{text:?} is not in {said:?}");
    }
    said
}

/// The ID and the name of each child of a process.
fn children(parent: u32) -> Vec<(String, String)> {
    let child = |stat: String| {
        let (id, _) = stat.split_once(' ')?;
        let (start, rest) = stat.rsplit_once(") ")?;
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
