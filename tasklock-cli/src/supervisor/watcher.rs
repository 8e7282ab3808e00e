//! [`Watcher`]: the process that runs [`watch`](super::watch), as `tasklock` sees it.

use std::{
    io,
    os::unix::process::ExitStatusExt as _,
    process::ExitStatus,
    thread::sleep,
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill, killpg},
    unistd::{Pid, getpgid},
};
use tasklock::backend::LeaseId;
use tokio::{
    process::{Child, Command},
    select,
};

use super::{
    channel::Channel,
    kills::Kills,
    processes::{MARKS, Process, Tree, has_mark, living_processes, refuses_signals},
    protocol::{Group, Launch, Order, Report},
    role::{self, KEEPER, WATCHER},
};
use crate::nesting::env_with_appended;

/// If this is dropped before the watcher has ended, the watcher kills the processes of the command.
pub(super) struct Watcher {
    process: Child,
    channel: Channel,
    /// What the processes of this command have in [`MARKS`].
    mark: String,
    status: Option<ExitStatus>,
}

impl Watcher {
    /// Starts a watcher, which starts the command with these further variables.
    pub(super) fn start(launch: &Launch, variables: Vec<(&str, String)>) -> io::Result<Self> {
        let (mut channel, socket) = Channel::to_watcher()?;
        channel.send(launch);
        let mark = LeaseId::fresh().as_u128().to_string();
        let mut command = Command::new(role::current_executable()?);
        // With another name and process group, it survives `pkill tasklock`, and a KILL for the group.
        command
            .arg0(WATCHER)
            .arg(role::WATCH)
            .stdin(socket)
            .envs(variables)
            .env(MARKS, env_with_appended(MARKS, &mark));
        // With a shared group, the watcher leaves the group later, after the command has inherited it.
        if launch.group == Group::Own {
            command.process_group(0);
        }
        Ok(Watcher { process: command.spawn()?, channel, mark, status: None })
    }

    pub(super) fn send(&mut self, order: Order) {
        // A watcher that somebody has stopped must continue.
        _ = role::id_of(self.process.id()).map(|id| kill(id, Signal::SIGCONT));
        self.channel.send(&order);
    }

    pub(super) fn receive(&mut self) -> Option<Report> {
        self.channel.receive()
    }

    /// Returns the status of a watcher that has ended. All its reports have arrived by then.
    pub(super) fn status(&self) -> Option<ExitStatus> {
        self.status
    }

    /// Waits until a report may have arrived, or until the watcher ends.
    ///
    /// # Cancel safety
    ///
    /// This future can be dropped at any time.
    pub(super) async fn changed(&mut self) {
        let killed = ExitStatus::from_raw(Signal::SIGKILL as i32);
        select! {
            status = self.process.wait() => self.status = Some(status.unwrap_or(killed)),
            () = self.channel.changed() => {}
        }
    }

    /// Returns a closure that kills the command's processes in place of a watcher that has died. The closure blocks
    /// until all processes that it can find have exited, or have refused its signals for `grace` after the command
    /// exited.
    pub(super) fn fallback_killer(
        &self,
        key: &str,
        command: Option<Pid>,
        group: Option<Pid>,
        grace: Duration,
    ) -> impl FnOnce() + use<> {
        const CAUSE: &str = "the watcher has died";
        let mark = self.mark.clone();
        let mut kills = Kills::new(key.to_owned(), command);
        move || {
            let is_in_group = |id| group.is_some_and(|group| getpgid(Some(id)) == Ok(group));
            let belongs = |id: &Pid| Some(*id) == command || is_in_group(*id) || has_mark(*id, &mark);
            // Stopped processes do no harm during the search, and keep their children.
            _ = group.map(|group| killpg(group, Signal::SIGSTOP));
            // Linux has usually killed the command already, so the search would not name it.
            command.into_iter().for_each(|command| kills.kill(Process::of(command)));
            let mut command_seen = Instant::now();
            loop {
                let roots: Vec<_> = living_processes().map(|(id, _)| id).filter(belongs).collect();
                let found = with_descendants(&roots);
                _ = group.map(|group| killpg(group, Signal::SIGKILL));
                if found.is_empty() {
                    break;
                }
                found.into_iter().for_each(|process| kills.kill(process));
                if command.is_some_and(|command| roots.contains(&command)) {
                    command_seen = Instant::now();
                } else if command_seen.elapsed() >= grace && roots.iter().copied().all(refuses_signals) {
                    kills.give_up(roots.into_iter().map(Process::of).collect());
                    break;
                }
                sleep(kills.end_round(CAUSE));
            }
            kills.log(CAUSE);
        }
    }
}

fn with_descendants(roots: &[Pid]) -> Vec<Process> {
    let tree = Tree::now();
    roots.iter().flat_map(|root| [Process::of(*root)].into_iter().chain(tree.below(*root, &[KEEPER]))).collect()
}
