//! [`Mark`]: what the processes of one command inherit, so that they are found after their parents have ended.

use std::{fmt, fs, num::ParseIntError, str::FromStr};

use nix::unistd::Pid;
use tasklock::backend::LeaseId;

/// The variable with the marks of all commands that have started a process, separated by spaces. The innermost command is last.
pub(super) const MARKS: &str = "TASKLOCK_MARKS";

/// A random number. A process has it in two places:
///
/// - In [`MARKS`], unless the process has cleared its environment, or overwritten it with a title as nginx does.
/// - As its limit of file locks, unless a nested `tasklock` has replaced it. Linux shows this limit, but has not enforced it since 2.4.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Mark(u64);

impl Mark {
    pub(super) fn fresh() -> Self {
        // Shells print a limit as a signed number. The lowest bit must stay, because the IDs of one process count up.
        Mark(LeaseId::fresh().as_u128() as u64 & (u64::MAX >> 1))
    }

    /// Sets the limit of this process. Below a lower hard limit, only the variable has the mark.
    #[cfg(target_os = "linux")]
    pub(super) fn set_as_limit(self) {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
        _ = setrlimit(Resource::Locks, Rlimit { current: Some(self.0), ..getrlimit(Resource::Locks) });
    }

    pub(super) fn is_on(self, process: Pid) -> bool {
        limit_of(process) == Some(self) || in_environment(process).contains(&self)
    }

    /// Whether a `tasklock` inside this command has started the process.
    pub(super) fn is_outer_for(self, process: Pid) -> bool {
        in_environment(process).split_last().is_some_and(|(_, outer)| outer.contains(&self))
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Mark {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Mark)
    }
}

fn limit_of(process: Pid) -> Option<Mark> {
    let limits = fs::read_to_string(format!("/proc/{process}/limits")).ok()?;
    limits.lines().find_map(|line| line.strip_prefix("Max file locks"))?.split_whitespace().next()?.parse().ok()
}

fn in_environment(process: Pid) -> Vec<Mark> {
    let environment = fs::read(format!("/proc/{process}/environ")).unwrap_or_default();
    let environment = String::from_utf8_lossy(&environment);
    let marks = environment.split('\0').find_map(|variable| variable.strip_prefix(MARKS)?.strip_prefix('='));
    marks.unwrap_or_default().split(' ').filter_map(|mark| mark.parse().ok()).collect()
}
