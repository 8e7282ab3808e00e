//! [`Kills`]: sends KILL, and names the processes in the log afterwards.

use std::{
    collections::{HashMap, HashSet},
    mem::take,
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::processes::Process;

/// After KILL, a process ends within this time, unless something is wrong.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// The most processes that one line of the log names.
const PROCESSES_PER_LINE: usize = 20;

/// The kills of one command. They come in rounds, because each round can reveal further processes.
#[derive(Default)]
pub(super) struct Kills {
    key: String,
    command: Option<Pid>,
    first: Option<Instant>,
    /// When each process had its first KILL.
    known: HashMap<Pid, Instant>,
    /// The processes that the log has yet to name: the killed ones, and those that do not end, with the result of their
    /// KILL.
    killed: Vec<Process>,
    survivors: Vec<(Process, nix::Result<()>)>,
    named_survivors: HashSet<Pid>,
    /// The processes of another user that continue without the lock. Some systems cannot list them.
    abandoned: Option<Vec<Process>>,
}

impl Kills {
    pub(super) fn new(key: String, command: Option<Pid>) -> Self {
        Kills { key, command, ..Kills::default() }
    }

    pub(super) fn kill(&mut self, process: Process) {
        let now = Instant::now();
        self.first.get_or_insert(now);
        let sent = kill(process.id, Signal::SIGKILL);
        if sent == Err(Errno::EPERM) && Some(process.id) != self.command {
            return; // the caller decides whether to wait for it
        }
        let is_new = !self.known.contains_key(&process.id);
        let survives = now - *self.known.entry(process.id).or_insert(now) >= KILL_TIMEOUT && sent != Err(Errno::ESRCH);
        if is_new && sent != Err(Errno::EPERM) {
            self.killed.push(process);
        } else if survives && self.named_survivors.insert(process.id) {
            self.survivors.push((process, sent));
        }
    }

    /// Records a process that died of KILL, unless it is known already. The signal to the process group also kills
    /// processes that were never listed.
    pub(super) fn note_death(&mut self, id: Pid) {
        if self.first.is_some() && self.known.remove(&id).is_none() {
            self.killed.push(Process { id, name: String::new() });
        }
    }

    /// Ends a round after which processes may remain, and returns the pause until the next one. The first rounds log
    /// nothing, because a write to a full stderr pipe would delay the kills.
    pub(super) fn end_round(&mut self, cause: &str) -> Duration {
        let elapsed = self.first.get_or_insert_with(Instant::now).elapsed();
        if elapsed >= KILL_TIMEOUT {
            self.log(cause);
        }
        (elapsed / 4).clamp(Duration::from_millis(2), KILL_TIMEOUT / 4)
    }

    /// Ends the last round: nobody waits for these processes any more.
    pub(super) fn give_up(&mut self, processes: Vec<Process>) {
        self.survivors.clear();
        self.abandoned = Some(processes);
    }

    /// Names each process once.
    pub(super) fn log(&mut self, cause: &str) {
        for processes in process_lists(&take(&mut self.killed)) {
            say!("sent KILL to {processes} of {:?}, because {cause}", self.key);
        }
        for (process, sent) in take(&mut self.survivors) {
            let why = if sent.is_ok() { "may be blocked on disk I/O" } else { "may belong to another user" };
            say!("cannot kill the command, which {why}: waiting for process {process} of {:?}", self.key);
        }
        for processes in self.abandoned.take().iter().flat_map(|abandoned| process_lists_or_placeholder(abandoned)) {
            let cause = "only root can kill another user's processes";
            say!("leaving {processes} of {:?} running without the lock, because {cause}", self.key);
        }
    }
}

/// As [`process_lists`], but yields the word `processes` for an empty slice, because some systems cannot list the
/// processes of another user.
pub(super) fn process_lists_or_placeholder(processes: &[Process]) -> impl Iterator<Item = String> {
    process_lists(processes).chain(processes.is_empty().then(|| "processes".to_owned()))
}

/// Returns texts such as `processes 17 (sh), 18 (sleep)`.
pub(super) fn process_lists(processes: &[Process]) -> impl Iterator<Item = String> {
    processes.chunks(PROCESSES_PER_LINE).map(|processes| {
        let noun = if processes.len() == 1 { "process" } else { "processes" };
        format!("{noun} {}", processes.iter().map(Process::to_string).collect::<Vec<_>>().join(", "))
    })
}
