//! The other processes that this program can be. Their first argument names their role.

use std::{
    env,
    ffi::OsString,
    io,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use nix::{
    sys::signal::{SigSet, Signal, raise},
    unistd::{Pid, getppid},
};

use super::start_error::cannot_run;
use crate::exit::{LOST, USAGE};

/// Replaces itself with the command by `exec`. The arguments are the watcher's process ID and the command.
pub(super) const EXECUTE: &str = "__execute";
/// Starts and watches a command.
pub(super) const WATCH: &str = "__watch";
/// The keeper, for `tasklock spare`: starts a daemon that watchers do not kill. The arguments are the command.
pub(super) const KEEP: &str = "__keep";
/// Ends by the signal that its argument names, or by SIGINT.
pub(super) const RAISE_SIGNAL: &str = "__interrupted";
/// The exit status of that role if the signal is ignored.
const SURVIVED: u8 = 1;

/// The names under which `ps` shows a watcher and a keeper, and by which other watchers recognize them.
pub(super) const WATCHER: &str = "lock-watcher";
pub(super) const KEEPER: &str = "lock-spared";

/// The variable with the arguments that the process list must not show. The user's programs do not inherit it.
pub(super) const HIDDEN: &str = "TASKLOCK_HIDDEN_ARGUMENTS";

/// Terminates this process by SIGINT, because after Ctrl-C a shell aborts its script only if its child died of the
/// signal. This process has a handler for SIGINT, so it executes itself again to remove the handler.
pub(super) fn end_by_interrupt() {
    _ = current_executable().map(|this| Command::new(this).arg(RAISE_SIGNAL).exec());
}

/// Returns whether this process ignores `signal`, for which it must have no handler. A child inherits the setting, so a
/// child tests it by raising the signal.
pub(super) fn is_ignored(signal: Signal) -> bool {
    let child = current_executable().and_then(|this| Command::new(this).args([RAISE_SIGNAL, signal.as_str()]).status());
    child.is_ok_and(|status| status.code() == Some(SURVIVED.into()))
}

pub(super) fn interrupt(arguments: &[OsString]) -> u8 {
    let signal = arguments.first().and_then(|name| name.to_str()?.parse().ok()).unwrap_or(Signal::SIGINT);
    _ = SigSet::from(signal).thread_unblock();
    _ = raise(signal);
    SURVIVED
}

/// Returns a path that executes this program. Prefers `/proc/self/exe`, because an update may have replaced the file.
pub(super) fn current_executable() -> io::Result<PathBuf> {
    let this = Path::new("/proc/self/exe");
    if this.exists() { Ok(this.to_owned()) } else { env::current_exe() }
}

/// Converts a child's ID to a [`Pid`]. Fails for a child that has exited, and so has no ID.
pub(super) fn id_of(child: Option<u32>) -> io::Result<Pid> {
    let id = child.and_then(|id| i32::try_from(id).ok());
    id.map(Pid::from_raw).ok_or_else(|| io::Error::other("the process has no ID"))
}

#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(super) fn set_name(name: &str) {
    #[cfg(target_os = "linux")]
    let _ = std::ffi::CString::new(name).map(|name| nix::sys::prctl::set_name(&name));
}

/// Returns whether this process adopts the orphans among its descendants from now on.
pub(super) fn become_subreaper() -> bool {
    #[cfg(target_os = "linux")]
    return nix::sys::prctl::set_child_subreaper(true).is_ok();
    #[cfg(not(target_os = "linux"))]
    false
}

pub(super) fn execute(arguments: &[OsString]) -> u8 {
    let [watcher, program, arguments @ ..] = arguments else { return USAGE };
    // This helps if `tasklock` and its watcher are killed together. Only the process itself can ask for it.
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
    // The watcher may have died before that call.
    if *watcher != *getppid().to_string() {
        return LOST;
    }
    let error = Command::new(program).args(arguments).env_remove(HIDDEN).exec();
    cannot_run(program, &error, "-c 'CODE' instead of -- CMD")
}
