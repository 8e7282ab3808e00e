//! [`Input`]: lets the retry of a job read the same standard input as its first attempt.
//!
//! A file is rewound. A pipe cannot be, so a retry needs to know that no byte was taken from it. `tasklock` never reads
//! the pipe itself, because the bytes that the command leaves belong to the next program of the script.
//!
//! A read event, or fewer unread bytes, always forbid a retry. Without a writer, that count is final. With a writer,
//! the command may have taken bytes as they arrived, so a retry needs further [`Evidence`].

use std::{io::stdin, os::fd::OwnedFd};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{FileType, SeekFrom, fstat, seek},
    io::ioctl_fionread,
};

const WAS_READ: &str =
    "the command has read from a pipe or socket, so it would get only the rest of its input; give it a file with `<`";
const MAY_BE_READ: &str =
    "tasklock cannot see whether the command has read from its pipe or socket; give it a file, or `< /dev/null`";
/// How long to wait for the writer to close the pipe. Cron closes its end just after it starts the job, which takes a
/// moment on a busy machine.
const WRITER_CLOSE_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
/// The poll events that show that the writer is gone. `RDHUP` covers a socket whose writer has closed only its own
/// direction, as sshd does.
#[cfg(target_os = "linux")]
const CLOSED: PollFlags = PollFlags::HUP.union(PollFlags::RDHUP);
#[cfg(not(target_os = "linux"))]
const CLOSED: PollFlags = PollFlags::HUP;

/// The standard input as it was before the first attempt.
pub(crate) enum Input {
    File {
        position: u64,
    },
    /// A pipe or a socket.
    Pipe {
        before: Pipe,
        /// An inotify descriptor that reports a read. Only Linux has inotify, and it cannot watch another user's pipe.
        reads: Option<OwnedFd>,
        evidence: Evidence,
    },
    /// A terminal or a device.
    Other,
}

/// The command of `tasklock` that runs the job.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobCommand {
    Once,
    Schedule,
}

/// What shows that the command has read nothing, although its input has a writer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Evidence {
    /// inotify reports every read from this pipe, so no event means no read.
    Inotify,
    /// The input is empty and open, both before and after the attempt. This is no proof, but it is accepted, because
    /// sshd and supervisord provide such an input, and inotify does not report `recv` on a socket.
    Idle,
    Nothing,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Pipe {
    unread: u64,
    has_writer: bool,
}

impl Input {
    pub(crate) fn now(caller: JobCommand) -> Self {
        match fstat(stdin()).map(|status| FileType::from_raw_mode(status.st_mode)) {
            Ok(kind @ (FileType::Fifo | FileType::Socket)) => {
                let reads = Pipe::now().has_writer.then(watch_reads).flatten();
                let evidence = match (kind, &reads, caller) {
                    (FileType::Fifo, Some(_), _) => Evidence::Inotify,
                    (FileType::Fifo, None, JobCommand::Once) => Evidence::Nothing,
                    _ => Evidence::Idle,
                };
                if !matches!(evidence, Evidence::Inotify) {
                    _ = poll(&mut [PollFd::new(&stdin(), PollFlags::IN)], Some(&WRITER_CLOSE_TIMEOUT));
                }
                Input::Pipe { before: Pipe::now(), reads, evidence }
            }
            Ok(FileType::RegularFile | FileType::BlockDevice) => {
                seek(stdin(), SeekFrom::Current(0)).map_or(Input::Other, |position| Input::File { position })
            }
            _ => Input::Other,
        }
    }

    /// Returns why another attempt would not get the same input.
    pub(crate) fn obstacle(&self) -> Option<&'static str> {
        let Input::Pipe { before, reads, evidence } = self else { return None };
        let has_event = reads.as_ref().is_some_and(|events| ioctl_fionread(events) != Ok(0));
        if has_event { Some(WAS_READ) } else { obstacle(*before, Pipe::now(), *evidence) }
    }

    /// Prepares another attempt, or returns why there must be none.
    pub(crate) fn rewind(&self) -> Result<(), &'static str> {
        match self {
            Input::File { position } => {
                seek(stdin(), SeekFrom::Start(*position)).map(drop).map_err(|_| "its input cannot be rewound")
            }
            _ => self.obstacle().map_or(Ok(()), Err),
        }
    }
}

impl Pipe {
    const IDLE: Pipe = Pipe { unread: 0, has_writer: true };

    fn now() -> Self {
        let pipe = stdin();
        // Check for a writer before counting the bytes, so that the count is final if there is no writer.
        let mut polled = [PollFd::new(&pipe, PollFlags::IN | CLOSED)];
        let is_closed = poll(&mut polled, Some(&Timespec::default())).is_ok() && polled[0].revents().intersects(CLOSED);
        Pipe { has_writer: !is_closed, unread: ioctl_fionread(&pipe).unwrap_or(0) }
    }
}

/// Returns why a retry would not get the same input, given that inotify has reported no read.
fn obstacle(before: Pipe, after: Pipe, evidence: Evidence) -> Option<&'static str> {
    if after.unread < before.unread {
        return Some(WAS_READ);
    }
    let is_unread = match evidence {
        _ if !before.has_writer => true,
        Evidence::Inotify => true,
        Evidence::Idle => before == Pipe::IDLE && after == Pipe::IDLE,
        Evidence::Nothing => false,
    };
    (!is_unread).then_some(MAY_BE_READ)
}

#[cfg(target_os = "linux")]
fn watch_reads() -> Option<OwnedFd> {
    use rustix::fs::inotify::{CreateFlags, WatchFlags, add_watch, init};
    let events = init(CreateFlags::CLOEXEC).ok()?;
    add_watch(&events, "/proc/self/fd/0", WatchFlags::ACCESS | WatchFlags::ONESHOT).ok()?;
    Some(events)
}

#[cfg(not(target_os = "linux"))]
fn watch_reads() -> Option<OwnedFd> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_events_only_a_closed_pipe_is_known_to_be_whole() {
        let open = |unread| Pipe { unread, has_writer: true };
        let closed = |unread| Pipe { unread, has_writer: false };
        for (before, after, expected) in [
            (closed(0), closed(0), None),
            (closed(5), closed(5), None),
            (closed(5), closed(4), Some(WAS_READ)),
            (open(5), open(0), Some(WAS_READ)),
            (open(0), open(0), Some(MAY_BE_READ)),
            (open(0), closed(0), Some(MAY_BE_READ)),
            (open(0), open(5), Some(MAY_BE_READ)),
            (open(5), open(5), Some(MAY_BE_READ)),
        ] {
            assert_eq!(obstacle(before, after, Evidence::Nothing), expected, "{before:?} {after:?}");
            let if_idle_counts = expected.filter(|_| [before, after] != [open(0); 2]);
            assert_eq!(obstacle(before, after, Evidence::Idle), if_idle_counts, "{before:?} {after:?}");
        }
    }
}
