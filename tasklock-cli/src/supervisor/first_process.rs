//! The first process of a container, which inherits every process whose parent has ended.
//!
//! This process only starts `tasklock` as its child, forwards signals and reaps orphans. If `tasklock` reaped the
//! orphans itself, it could steal the exit status of a credential plugin that a driver has started.

use std::{io, os::unix::process::CommandExt as _, process::Command};

use nix::sys::{
    signal::kill,
    wait::{WaitPidFlag, WaitStatus, waitpid},
};
use tokio::{
    select,
    signal::unix::{self, SignalKind},
};

use super::{process_list::arguments, role, signals::Signals};
use crate::supervisor::terminal::Terminal;

/// Passes signals on, and reaps processes. Returns the exit status of `tasklock`.
pub(crate) async fn serve(mut signals: Signals) -> io::Result<u8> {
    let mut ends = unix::signal(SignalKind::child())?;
    let mut command = Command::new(role::current_executable()?);
    command.arg0(arguments().next().unwrap_or_default()).args(arguments().skip(1));
    if Terminal::open().is_none() {
        command.process_group(0); // a signal for the group must arrive only once
    }
    let child = role::id_of(Some(command.spawn()?.id()))?;
    loop {
        select! {
            signal = signals.next() => kill(child, signal).unwrap_or_default(),
            _ = ends.recv() => {}
        }
        loop {
            match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(id, code)) if id == child => return Ok(u8::try_from(code).unwrap_or(1)),
                Ok(WaitStatus::Signaled(id, signal, _)) if id == child => return Ok(128 + signal as u8),
                Ok(WaitStatus::StillAlive) => break,
                Err(error @ nix::Error::ECHILD) => return Err(error.into()),
                _ => {}
            }
        }
    }
}
