//! What `/proc` says about processes. It may hide some, so a process that is not listed here can still be alive.

use std::{
    collections::{HashMap, HashSet},
    fmt, fs,
    path::Path,
    process,
};

use nix::{errno::Errno, sys::signal::kill, unistd::Pid};

/// The variable that identifies a command's descendants. It lists a random mark for each outer `tasklock`, separated by
/// spaces.
pub(super) const MARKS: &str = "TASKLOCK_MARKS";

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Process {
    pub(super) id: Pid,
    /// Empty if `/proc` hides the process.
    pub(super) name: String,
}

/// Knows the children of each process.
pub(super) enum Tree {
    /// Linux has a file with the children of each thread, so the other processes of the machine cost nothing.
    Files,
    /// For a kernel without these files: the result of reading the parent of every process.
    Scanned(HashMap<Pid, Vec<Pid>>),
}

impl Process {
    pub(super) fn of(id: Pid) -> Self {
        let name = fs::read(format!("/proc/{id}/comm")).unwrap_or_default();
        Process { id, name: String::from_utf8_lossy(&name).trim_end_matches('\n').to_owned() }
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.is_empty() { self.id.fmt(f) } else { write!(f, "{} ({})", self.id, self.name.escape_debug()) }
    }
}

impl Tree {
    pub(super) fn without_scan() -> Option<Self> {
        (proc_matches_pid_namespace() && Path::new("/proc/thread-self/children").exists()).then_some(Tree::Files)
    }

    pub(super) fn scan() -> Self {
        let mut children = HashMap::<_, Vec<_>>::new();
        for (id, parent) in living_processes() {
            children.entry(parent).or_default().push(id);
        }
        Tree::Scanned(children)
    }

    pub(super) fn now() -> Self {
        Self::without_scan().unwrap_or_else(Self::scan)
    }

    pub(super) fn children(&self, parent: Pid) -> Vec<Pid> {
        if let Tree::Scanned(children) = self {
            return children.get(&parent).cloned().unwrap_or_default();
        }
        let threads = fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten();
        let lists = threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
        lists.collect::<String>().split(' ').filter_map(|id| id.parse().ok()).map(Pid::from_raw).collect()
    }

    /// Returns the descendants of `root`, except for the processes with these names and their descendants.
    pub(super) fn below(&self, root: Pid, except: &[&str]) -> Vec<Process> {
        let mut seen = HashSet::new();
        let mut found = Vec::new();
        // The root is read again at the end, because it adopts the children of a process that dies meanwhile.
        let mut parents = vec![root, root];
        while let Some(parent) = parents.pop() {
            let children = self.children(parent).into_iter().filter(|id| seen.insert(*id)).map(Process::of);
            for child in children.filter(|child| !except.contains(&child.name.as_str())) {
                parents.push(child.id);
                found.push(child);
            }
        }
        found
    }
}

/// Returns the ID and the parent of every living process of the machine.
pub(super) fn living_processes() -> impl Iterator<Item = (Pid, Pid)> {
    let entries =
        proc_matches_pid_namespace().then(|| fs::read_dir("/proc").ok()).flatten().into_iter().flatten().flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).map(Pid::from_raw);
    ids.filter_map(|id| Some((id, parent_of_living(id)?)))
}

/// Whether the process lives, and this user may not send it signals.
pub(super) fn refuses_signals(id: Pid) -> bool {
    kill(id, None) == Err(Errno::EPERM)
}

pub(super) fn has_mark(id: Pid, mark: &str) -> bool {
    let environment = fs::read(format!("/proc/{id}/environ")).unwrap_or_default();
    let environment = String::from_utf8_lossy(&environment);
    let marks = environment.split('\0').find_map(|variable| variable.strip_prefix(MARKS)?.strip_prefix('='));
    marks.is_some_and(|marks| marks.split(' ').any(|one| one == mark))
}

/// Whether `/proc` shows the PID namespace of this process. After `unshare --pid` without a new mount, it has the IDs
/// of another namespace, and signals to those IDs would hit the wrong processes.
fn proc_matches_pid_namespace() -> bool {
    fs::read_link("/proc/self").is_ok_and(|id| id == Path::new(&process::id().to_string()))
}

pub(super) fn parent_of_living(id: Pid) -> Option<Pid> {
    let status = fs::read(format!("/proc/{id}/stat")).ok()?;
    // The name of the program is in parentheses, and can contain any byte.
    let status = String::from_utf8_lossy(&status);
    let fields: Vec<_> = status.rsplit_once(')')?.1.split_whitespace().collect();
    let state = *fields.first()?;
    let parent = fields.get(1)?;
    let threads = *fields.get(17)?;
    // A process whose first thread has ended looks like a zombie, while its other threads may work.
    let is_dead = matches!(state, "Z" | "X") && matches!(threads, "0" | "1");
    if is_dead { None } else { parent.parse().ok().map(Pid::from_raw) }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::{
        io::{BufRead as _, BufReader},
        process::{Command, Stdio},
    };

    use super::*;

    #[test]
    fn a_scan_finds_the_same_descendants_as_the_files() {
        let script = "exec 3<&0; (sh -c 'echo $PPID $$; read line <&3'; true) & wait";
        let mut shell = Command::new("sh");
        let mut shell = shell.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let expected = BufReader::new(shell.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let root = Pid::from_raw(shell.id().try_into().unwrap());
        for tree in [Tree::now(), Tree::scan()] {
            let ids: Vec<_> = tree.below(root, &[]).iter().map(|process| process.id.to_string()).collect();
            assert_eq!(ids.join(" "), expected);
            assert_eq!(tree.below(root, &["sh"]), []);
        }
        shell.wait().unwrap();
    }
}
