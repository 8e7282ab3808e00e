//! The messages between `tasklock` and its watcher.

use std::{ffi::OsString, time::Duration};

use serde::{Deserialize, Serialize};
use tasklock::backend::Mono;

/// The first message to a watcher. The command is not among the watcher's arguments, so that `pkill -f job.sh` spares
/// the watcher.
#[derive(Serialize, Deserialize)]
pub(super) struct Launch {
    /// The name of the lock, for the log.
    pub(super) key: String,
    pub(super) command: Vec<OsString>,
    pub(super) group: Group,
    /// The soft limit of descriptors before `tasklock` raised it.
    pub(super) descriptors: Option<u64>,
    pub(super) deadline: Times,
    /// After the end of the command, the watcher waits at least this long for processes that refuse its signals.
    pub(super) grace: Duration,
    pub(super) recipients: Recipients,
}

/// The processes that receive TERM, INT and QUIT while the command runs. KILL always reaches all.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Recipients {
    All,
    /// The command stops its own children.
    Command,
}

/// The process group of a command.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Group {
    Own,
    /// The group of `tasklock`, used on a terminal. The keyboard, pipelines and scripts then work as they do without
    /// `tasklock`.
    Shared,
}

/// A later message to a watcher. Signals are given by their numbers.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Order {
    /// When to send TERM and KILL because the lease expires. These times apply unless a later order replaces them in
    /// time.
    Deadline(Times),
    /// Ends all processes at these times, or at the deadline if that comes first.
    End(Times),
    /// Sends a signal to the [`Recipients`].
    SignalAll(i32),
    SignalCommand(i32),
    /// The command has ended by itself. The watcher exits, unless it has begun to end the processes.
    Leave,
    /// As `Leave`, but only after the background work has ended.
    LeaveAfterWork,
    /// The watcher may exit while processes of another user remain, once their grace period is over.
    GiveUp,
}

/// A message from a watcher.
#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    /// The ID of the command's process.
    Started(i32),
    /// The watcher has received a signal that is probably meant for `tasklock`, as from `kill $PPID`.
    Signal(i32),
    /// The deadline has come before the end of the command or its awaited work, so the exit status says nothing.
    Overdue,
    /// The command has left processes in its session. `Exited` follows.
    LeavesWork,
    /// The command has ended. This is its status as `waitpid` returns it.
    Exited(i32),
    /// Only processes of another user remain. These texts name them. The report comes once, because a script may start
    /// many more.
    Awaits(Vec<String>),
}

/// When the processes of a command receive TERM and KILL, on a monotonic clock that all processes of a machine share.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(from = "[u64; 2]", into = "[u64; 2]")]
pub(super) struct Times {
    pub(super) term: Mono,
    pub(super) kill: Mono,
}

impl Times {
    pub(super) const NEVER: Times = Times { term: Mono::NEVER, kill: Mono::NEVER };

    pub(super) fn first(self) -> Mono {
        self.term.min(self.kill)
    }

    pub(super) fn earliest(self, other: Times) -> Times {
        Times { term: self.term.min(other.term), kill: self.kill.min(other.kill) }
    }
}

impl From<[u64; 2]> for Times {
    fn from([term, kill]: [u64; 2]) -> Self {
        Times { term: Mono::from_nanos(term), kill: Mono::from_nanos(kill) }
    }
}

impl From<Times> for [u64; 2] {
    fn from(times: Times) -> Self {
        [times.term.as_nanos(), times.kill.as_nanos()]
    }
}
