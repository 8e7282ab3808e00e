//! The limit of open files, which is usually too low for many shards.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors needed for each command: for its watcher's socket and process, the terminal, and with `file:` its lock.
const PER_COMMAND: u64 = 6;
/// Descriptors reserved for the store, the runtime, and the files that `tasklock` has inherited.
const BASE_DESCRIPTORS: u64 = 256;

/// Raises the soft limit if it is too low for this many commands. Returns the former limit if it was raised. The
/// commands run with the former limit, because a program that uses `select` fails on a descriptor above 1023.
pub(crate) fn raise_limit_for(commands: u32) -> Option<u64> {
    let needed = u64::from(commands) * PER_COMMAND + BASE_DESCRIPTORS;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let former = current.filter(|current| *current < needed)?;
    let allowed = maximum.map_or(needed, |maximum| maximum.min(needed));
    if allowed < needed {
        say!("warning: {commands} shards may need {needed} open files, but the limit is {allowed}: raise `ulimit -Hn`");
    }
    set_limit(allowed).ok().map(|()| former)
}

/// Sets the soft limit.
pub(crate) fn set_limit(limit: u64) -> io::Result<()> {
    Ok(setrlimit(Resource::Nofile, Rlimit { current: Some(limit), ..getrlimit(Resource::Nofile) })?)
}
