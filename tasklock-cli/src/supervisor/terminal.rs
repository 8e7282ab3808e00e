//! [`Terminal`]: the terminal that a command shares with `tasklock`.

use std::{
    collections::{HashMap, HashSet},
    fs::File,
    io::{stderr, stdin, stdout},
    iter::successors,
    os::fd::{AsFd as _, BorrowedFd},
};

use nix::{
    sys::termios::{SetArg, Termios, tcgetattr, tcsetattr},
    unistd::{Pid, getpgid, getpgrp, getpid, tcgetpgrp},
};
use rustix::fs::{FileType, fstat};

use super::processes::living_processes;

/// The terminal, and its settings before the command began.
pub(super) struct Terminal {
    file: File,
    /// `None` if another process may have changed them.
    settings: Option<Termios>,
}

impl Terminal {
    pub(super) fn open() -> Option<Self> {
        let file = File::open("/dev/tty").ok()?;
        let settings = tcgetattr(&file).ok()?;
        let mut terminal = Terminal { file, settings: None };
        terminal.settings = terminal.is_ours().then_some(settings);
        Some(terminal)
    }

    /// Restores the settings. An editor that was killed leaves the terminal without echo.
    pub(super) fn restore(&self) {
        if let Some(settings) = self.settings.as_ref().filter(|_| self.is_ours()) {
            _ = tcsetattr(&self.file, SetArg::TCSANOW, settings);
        }
    }

    /// Whether keyboard signals reach both this process and `other`. They may not: `timeout`, for example, leaves the
    /// process group.
    pub(super) fn reaches(&self, other: Option<Pid>) -> bool {
        tcgetpgrp(&self.file) == Ok(getpgrp()) && getpgid(other).map_or(true, |group| group == getpgrp())
    }

    /// Whether this process controls the terminal's settings. In the background, the shell controls them, and in a
    /// pipeline a pager may. `$(…)` has a pipe, too, but no other process.
    fn is_ours(&self) -> bool {
        self.reaches(None) && !(has_pipe() && may_have_siblings())
    }
}

/// Whether a standard stream is a pipe. Sockets count, too, because `ksh` builds its pipelines from sockets.
fn has_pipe() -> bool {
    let kind = |descriptor: BorrowedFd<'_>| fstat(descriptor).map(|status| FileType::from_raw_mode(status.st_mode));
    let kinds = [kind(stdin().as_fd()), kind(stdout().as_fd()), kind(stderr().as_fd())];
    kinds.into_iter().any(|kind| matches!(kind, Ok(FileType::Fifo | FileType::Socket)))
}

/// Whether the process group has others than this process and its ancestors, or cannot be listed.
fn may_have_siblings() -> bool {
    let parents: HashMap<Pid, Pid> = living_processes().collect();
    let ancestors = successors(Some(getpid()), |id| parents.get(id).copied());
    let own: HashSet<_> = ancestors.take(parents.len()).collect();
    parents.is_empty() || parents.keys().any(|id| !own.contains(id) && getpgid(Some(*id)) == Ok(getpgrp()))
}
