//! The other processes that this program can be. Their first argument names their role.

use std::{
    env,
    ffi::OsString,
    io,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
    str::FromStr,
};

use nix::{
    sys::signal::{Signal, raise},
    unistd::{Pid, getppid},
};
use tasklock::backend::{Clock, Mono};

use super::{mark::Mark, watch::watch};
use crate::exit::{LOST, USAGE};

/// Becomes a command. The arguments are the ID of `tasklock`, the mark, the latest moment for the start, and the command.
pub(super) const EXECUTE: &str = "__execute";
/// Watches a command. The argument is the mark of its processes.
pub(super) const WATCH: &str = "__watch";
/// Ends by SIGINT.
const INTERRUPTED: &str = "__interrupted";

/// Returns the exit status, or `None` if this process has none of these roles.
pub(crate) fn play() -> Option<u8> {
    let mut arguments = env::args_os().skip(1);
    let status = match arguments.next()?.to_str()? {
        EXECUTE => execute(arguments),
        WATCH => next(&mut arguments).and_then(|mark| watch(mark).ok()),
        INTERRUPTED => raise(Signal::SIGINT).ok().map(|()| 1), // the signal is ignored
        _ => return None,
    };
    Some(status.unwrap_or(USAGE))
}

/// After Ctrl-C, a shell ends its script only if the signal has ended this process, too. The process has a handler for the signal,
/// which only a new program can remove.
pub(super) fn end_by_interrupt() {
    _ = this_program().map(|this| Command::new(this).arg(INTERRUPTED).exec());
}

/// An update may have replaced the file of this program.
pub(super) fn this_program() -> io::Result<PathBuf> {
    let this = Path::new("/proc/self/exe");
    if this.exists() { Ok(this.to_owned()) } else { env::current_exe() }
}

/// A child has no ID after its end.
pub(super) fn id_of(child: Option<u32>) -> io::Result<Pid> {
    let id = child.and_then(|id| i32::try_from(id).ok());
    id.map(Pid::from_raw).ok_or_else(|| io::Error::other("the process has no ID"))
}

fn next<T: FromStr>(arguments: &mut impl Iterator<Item = OsString>) -> Option<T> {
    arguments.next()?.to_str()?.parse().ok()
}

fn execute(mut arguments: impl Iterator<Item = OsString>) -> Option<u8> {
    let parent = Pid::from_raw(next(&mut arguments)?);
    #[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
    let mark: Mark = next(&mut arguments)?;
    let latest = Mono::from_nanos(next(&mut arguments)?);
    let program = arguments.next()?;
    #[cfg(target_os = "linux")]
    mark.set_as_limit();
    // This helps if `tasklock` and its watcher are killed together. Only the process itself can ask for it.
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL).ok()?;
    // `tasklock` may have died before that call. If it was stopped before this process began, the watcher may be done.
    if parent != getppid() || Clock::current().now() >= latest {
        return Some(LOST);
    }
    let error = Command::new(&program).args(arguments).exec();
    say!("cannot run {}: {error}", program.display());
    Some(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 })
}
