//! `tasklock spare`: starts a daemon that no watcher ends.
//!
//! A daemon can erase or hide every mark, as nginx and `ssh-agent` do with their environment. So a small process, the
//! *keeper*, stays as its parent and subreaper, and watchers skip all below a process with that name.

use std::{
    ffi::OsString,
    fs,
    io::{self, Read as _, stdin},
    os::{
        fd::{OwnedFd, RawFd},
        unix::{net::UnixStream, process::CommandExt as _},
    },
    process::{Command, Stdio},
};

use nix::unistd::{chdir, close, setsid};
use rustix::process::{Pid, WaitOptions, wait};
use tokio::signal::unix::{SignalKind, signal};

use super::{
    processes::MARKS,
    role::{self, HIDDEN, KEEPER},
    start_error::cannot_run,
};
use crate::{exit::USAGE, messages, nesting::TOKENS};

/// Runs a command under a keeper, and returns its exit status. The keeper stays for the processes that the command
/// leaves behind.
pub(crate) fn spare(command: &[OsString]) -> io::Result<u8> {
    // With an inherited SIGCHLD that is ignored, the system would forget the exit status. A handler is not inherited.
    _ = signal(SignalKind::child())?;
    let (mut socket, other_end) = UnixStream::pair()?;
    let mut keeper = Command::new(role::current_executable()?);
    keeper.arg0(KEEPER).arg(role::KEEP).args(command).stdin(OwnedFd::from(other_end));
    // The daemon does not run under the locks of the outer commands.
    keeper.env_remove(MARKS).env_remove(TOKENS).spawn()?;
    drop(keeper); // with its end of the socket
    let mut status = [0];
    socket.read_exact(&mut status).map_err(|_| io::Error::other(format!("the process {KEEPER} has died")))?;
    Ok(status[0])
}

/// The code of the keeper. Its standard input is a socket, to which it writes the exit status of the command.
pub(super) fn keep(command: &[OsString]) -> u8 {
    let [program, arguments @ ..] = command else { return USAGE };
    let report = |status: u8| _ = rustix::io::write(stdin(), &[status]);
    role::set_name(KEEPER);
    role::become_subreaper();
    _ = setsid();
    let command = match Command::new(program).args(arguments).env_remove(HIDDEN).stdin(Stdio::null()).spawn() {
        Ok(command) => Pid::from_child(&command),
        Err(error) => {
            let status = cannot_run(program, &error, "`tasklock spare sh -c 'CODE'`");
            messages::flush();
            report(status);
            return status;
        }
    };
    close_inherited_resources();
    while let Ok(Some((id, status))) = wait(WaitOptions::empty()) {
        if id == command {
            let code = status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal));
            report(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1));
        }
    }
    0
}

/// Closes the inherited descriptors and leaves the working directory, as a daemon does. If the keeper held the
/// descriptors open, `$(tasklock spare …)` would never return.
fn close_inherited_resources() {
    let entries = fs::read_dir("/dev/fd").into_iter().flatten().flatten();
    let descriptors: Vec<RawFd> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    // No part of this process uses a descriptor above 0 from here on.
    descriptors.into_iter().filter(|descriptor| *descriptor > 0).chain([1, 2]).for_each(|it| _ = close(it));
    _ = chdir("/");
}
