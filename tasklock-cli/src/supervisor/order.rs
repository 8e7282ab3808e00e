//! [`Order`]: a message from `tasklock` to its watcher.

use nix::{sys::signal::Signal, unistd::Pid};
use tasklock::backend::Mono;

/// When the processes of a command receive TERM and KILL. All processes of a machine have this clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Order {
    /// The command has started.
    Watch {
        command: Pid,
        has_group: bool,
    },
    /// These times count, unless a later order replaces them in time.
    Deadline(Times),
    /// As `Deadline`, and the watcher exits as soon as all processes have ended.
    End(Times),
    SignalAll(Signal),
    SignalCommand(Signal),
    /// The command has ended by itself. The watcher exits, unless it has begun to end the processes.
    Leave,
}

/// A socket delivers so short a message whole.
pub(super) type Bytes = [[u8; 8]; 3];

impl Order {
    pub(super) fn to_bytes(self) -> Bytes {
        let numbers = match self {
            Order::Watch { command, has_group } => [0, command.as_raw().unsigned_abs().into(), has_group.into()],
            Order::Deadline(times) => [1, times.term.as_nanos(), times.kill.as_nanos()],
            Order::End(times) => [2, times.term.as_nanos(), times.kill.as_nanos()],
            Order::SignalAll(signal) => [3, signal as u64, 0],
            Order::SignalCommand(signal) => [4, signal as u64, 0],
            Order::Leave => [5, 0, 0],
        };
        numbers.map(u64::to_ne_bytes)
    }

    pub(super) fn from_bytes(bytes: Bytes) -> Option<Self> {
        let [kind, first, second] = bytes.map(u64::from_ne_bytes);
        let times = Times { term: Mono::from_nanos(first), kill: Mono::from_nanos(second) };
        let number = i32::try_from(first).ok();
        Some(match kind {
            0 => Order::Watch { command: Pid::from_raw(number?), has_group: second != 0 },
            1 => Order::Deadline(times),
            2 => Order::End(times),
            3 => Order::SignalAll(number?.try_into().ok()?),
            4 => Order::SignalCommand(number?.try_into().ok()?),
            5 => Order::Leave,
            _ => return None,
        })
    }
}
