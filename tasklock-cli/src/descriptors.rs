//! The limit of open files, which is usually too low for many shards.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// A command needs its watcher's socket and process, the terminal, and on `file:` its lock.
const PER_COMMAND: u64 = 6;
/// For the store, the runtime, and what `tasklock` has inherited.
const OTHERS: u64 = 256;

/// Raises the soft limit if so many commands need that. Then returns the former limit, which the commands get: a program that uses
/// `select` fails with a descriptor above 1023.
pub(crate) fn allow_for(commands: u32) -> Option<u64> {
    let needed = u64::from(commands) * PER_COMMAND + OTHERS;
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
