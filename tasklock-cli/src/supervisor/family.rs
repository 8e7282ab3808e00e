//! [`Family`]: the processes of a command.

use std::{
    collections::HashSet,
    fs,
    thread::sleep,
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    sys::signal::{Signal, kill, killpg},
    unistd::{Pid, getpgid},
};

use super::mark::Mark;

/// How often a state is checked that changes soon.
pub(super) const LOOK: Duration = Duration::from_millis(20);
/// After KILL, a process ends within this time, if this user may send it signals.
pub(super) const KILLED: Duration = Duration::from_secs(1);

/// Only Linux shows the processes. Elsewhere, a family is the command and its process group.
const HAS_LIST: bool = cfg!(target_os = "linux");

/// A command and the processes that it has started.
pub(super) struct Family {
    mark: Mark,
    command: Option<Pid>,
    /// On a terminal, the command shares the process group of `tasklock`. Then the keyboard, pipelines and scripts work as they do
    /// without `tasklock`.
    group: Option<Pid>,
    /// The processes found up to now. A process is still known when its parent has ended.
    known: HashSet<Process>,
}

/// A process that has not ended.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Process {
    id: Pid,
    /// In ticks since the machine started. Another process can have the ID later.
    started: u64,
}

impl Family {
    pub(super) fn new(mark: Mark) -> Self {
        Family { mark, command: None, group: None, known: HashSet::new() }
    }

    pub(super) fn add_command(&mut self, command: Pid, has_group: bool) {
        (self.command, self.group) = (Some(command), has_group.then_some(command));
        self.known.extend(read(command).map(|(process, _)| process));
    }

    /// Sends a signal to all processes.
    pub(super) fn signal(&mut self, signal: Signal) {
        self.signal_unless(signal, |_| false);
    }

    /// Passes on a signal that `tasklock` has received. A nested `tasklock` does that itself, so its command receives the signal once.
    pub(super) fn pass_on(&mut self, signal: Signal) {
        let mark = self.mark;
        self.signal_unless(signal, |process| mark.is_outer_for(process));
    }

    fn signal_unless(&mut self, signal: Signal, is_spared: impl Fn(Pid) -> bool) {
        self.find();
        // A signal for the group also reaches a process that has begun after the search.
        let (group, others): (Vec<Process>, Vec<_>) = self.known.iter().partition(|process| self.is_in_group(process));
        others.iter().filter(|process| !is_spared(process.id)).for_each(|process| _ = kill(process.id, signal));
        match self.group {
            Some(id) if !group.is_empty() || !HAS_LIST => _ = killpg(id, signal),
            None if !HAS_LIST => self.signal_command(signal),
            _ => {}
        }
        if signal == Signal::SIGTERM {
            self.signal_unless(Signal::SIGCONT, is_spared); // a stopped process receives no other signal
        }
    }

    pub(super) fn signal_command(&self, signal: Signal) {
        if let Some(command) = self.command.filter(|_| !self.command_has_ended()) {
            _ = kill(command, signal);
        }
    }

    /// Kills all processes, and waits for their end for up to [`KILLED`].
    pub(super) fn kill(&mut self) {
        let start = Instant::now();
        // The lock may be free already, and the search takes time.
        _ = self.group.map(|group| killpg(group, Signal::SIGKILL));
        self.signal(Signal::SIGKILL);
        while self.is_alive() && start.elapsed() < KILLED {
            sleep(LOOK / 10 + start.elapsed() / 4);
            self.signal(Signal::SIGKILL);
        }
    }

    pub(super) fn command_has_ended(&self) -> bool {
        self.command.is_some_and(|command| match HAS_LIST {
            true => !self.known.iter().any(|process| process.id == command && process.is_alive()),
            false => kill(command, None) == Err(Errno::ESRCH),
        })
    }

    /// Whether a process has not ended.
    pub(super) fn is_alive(&mut self) -> bool {
        if !HAS_LIST {
            return match self.group {
                Some(group) => killpg(group, None) != Err(Errno::ESRCH),
                None => self.command.is_some() && !self.command_has_ended(),
            };
        }
        self.known.retain(Process::is_alive);
        if self.known.is_empty() {
            self.find(); // the last process may have started another one
        }
        !self.known.is_empty()
    }

    /// Finds the processes with the mark or in the group, and the children of known processes. Forgets processes that have ended.
    fn find(&mut self) {
        self.known.retain(Process::is_alive);
        let Ok(entries) = fs::read_dir("/proc") else { return };
        let ids = entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let mut others: Vec<_> = ids.filter_map(|id| read(Pid::from_raw(id))).collect();
        for (process, _) in &others {
            if self.is_in_group(process) || self.mark.is_on(process.id) {
                self.known.insert(*process);
            }
        }
        loop {
            let is_child = |(_, parent): &(Process, Pid)| self.known.iter().any(|process| process.id == *parent);
            let (found, rest): (Vec<_>, _) = others.into_iter().partition(is_child);
            if found.is_empty() {
                return;
            }
            self.known.extend(found.into_iter().map(|(process, _)| process));
            others = rest;
        }
    }

    fn is_in_group(&self, process: &Process) -> bool {
        self.group.is_some_and(|group| getpgid(Some(process.id)) == Ok(group))
    }
}

impl Process {
    fn is_alive(&self) -> bool {
        read(self.id).is_some_and(|(process, _)| process == *self)
    }
}

/// Returns a process and its parent, unless the process has ended.
fn read(id: Pid) -> Option<(Process, Pid)> {
    let status = fs::read(format!("/proc/{id}/stat")).ok()?;
    // The name of the program is in parentheses, and can contain any byte.
    let status = String::from_utf8_lossy(&status);
    let fields: Vec<_> = status.rsplit_once(')')?.1.split_whitespace().collect();
    let [state, parent, ..] = fields.as_slice() else { return None };
    let process = Process { id, started: fields.get(19)?.parse().ok()? };
    // A process whose first thread has ended looks like a zombie, while its other threads may work.
    (!matches!(*state, "Z" | "X") || fields.get(17)?.parse::<u32>().ok()? > 1)
        .then_some((process, Pid::from_raw(parent.parse().ok()?)))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_process_with_the_id_of_an_ended_one_is_left_alone() {
        let mut other = Command::new("sleep").arg("1000").spawn().unwrap();
        let id = Pid::from_raw(other.id().try_into().unwrap());
        let mut family = Family::new(Mark::fresh());
        family.command = Some(id);
        family.known = HashSet::from([Process { id, started: 1 }]);
        family.signal(Signal::SIGKILL);
        family.signal_command(Signal::SIGKILL);
        assert!(!family.is_alive());
        assert_eq!(other.try_wait().unwrap(), None);
        other.kill().unwrap();
        other.wait().unwrap();
    }
}
