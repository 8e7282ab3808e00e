//! The arguments of the command line.

use std::{ffi::OsString, time::Duration};

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use humantime::DurationError;
use tasklock::Ttl;

/// Locks for programs on any number of machines.
///
/// All machines must use the same store: a Redis or PostgreSQL server, for example. Without a store, the locks are files on this
/// machine.
#[derive(Parser, Debug)]
#[command(name = "tasklock", version, max_term_width = 100)]
pub(crate) struct Cli {
    /// Address of the store, such as redis://host. Default: the address in TASKLOCK_URL, else the Redis server in
    /// REDIS_HOST, else files on this machine
    #[arg(long, global = true, value_name = "ADDRESS", hide_env_values = true)]
    pub(crate) url: Option<String>,
    /// Say which store is used, and what happens to the lock
    #[arg(long, short, global = true)]
    pub(crate) verbose: bool,
    #[command(subcommand)]
    pub(crate) task: Task,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Task {
    /// Run a command under a lock
    Run(Run),
    /// Run a command once in each period, on one machine
    Once(Once),
    /// Run a command on one machine, and on another one when the command ends or the machine fails
    Leader(Leader),
    /// List the held locks
    Ls(List),
    /// Show the holder of some locks
    Who {
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Break a lock: the next waiter gets it, even if the present holder still runs
    Break {
        key: String,
        /// Only if the holder has not renewed the lock for this time
        #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
        if_silent: Option<Duration>,
        #[command(flatten)]
        output: Output,
    },
    /// Check the store, and say what to change
    Doctor {
        #[command(flatten)]
        output: Output,
    },
    /// Print the SQL script that creates or upgrades the schema in PostgreSQL
    Schema {
        /// Run the script on the store instead. Locks may be in use meanwhile
        #[arg(long)]
        apply: bool,
    },
    /// Print a script that completes commands in your shell
    Completions { shell: Shell },
}

#[derive(Args, Debug)]
pub(crate) struct Run {
    /// Name of the lock
    pub(crate) key: String,
    /// Let other commands with --shared run at the same time
    #[arg(long, conflicts_with = "permits")]
    pub(crate) shared: bool,
    /// Let this number of commands run at the same time
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) permits: Option<u32>,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) guarded: Guarded,
}

#[derive(Args, Debug)]
pub(crate) struct Once {
    /// Name of the job
    pub(crate) key: String,
    /// The period, such as 1d or 15min. Days begin at midnight, local time
    #[arg(long, value_name = "TIME", value_parser = parse_period)]
    pub(crate) every: Duration,
    /// Do not repeat a command that fails, or whose machine fails
    #[arg(long)]
    pub(crate) at_most_once: bool,
    #[command(flatten)]
    pub(crate) wait: Wait,
    #[command(flatten)]
    pub(crate) guarded: Guarded,
}

#[derive(Args, Debug)]
pub(crate) struct Leader {
    /// Name of the election
    pub(crate) key: String,
    #[command(flatten)]
    pub(crate) guarded: Guarded,
}

/// What to do if the lock is held.
#[derive(Args, Debug)]
pub(crate) struct Wait {
    /// Do not wait if the lock is held
    #[arg(long, short = 'n', conflicts_with = "wait")]
    pub(crate) r#try: bool,
    /// Longest time to wait for the lock, such as 30s. Default: `wait` in the address of the store, or forever
    #[arg(long, short, value_name = "TIME", value_parser = parse_wait)]
    pub(crate) wait: Option<tasklock::Wait>,
    /// Exit status if the lock was not acquired
    #[arg(long, short = 'E', value_name = "CODE", default_value_t = 75)]
    pub(crate) conflict_exit_code: u8,
    /// Do not say that the lock was not acquired
    #[arg(long, short)]
    pub(crate) quiet: bool,
}

/// A command, and what happens to it if the lock is lost.
#[derive(Args, Debug)]
pub(crate) struct Guarded {
    /// Time from the last renewal until another command can get the lock. Default: `ttl` in the address of the store, or 30s
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    pub(crate) ttl: Option<Ttl>,
    /// What happens to the command if the lock cannot be renewed, or is broken
    #[arg(long, value_enum, default_value_t = OnLost::Term)]
    pub(crate) on_lost: OnLost,
    /// Time from TERM to KILL: at most half of the ttl. Default: a third of the ttl, but at most 10s
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub(crate) grace: Option<Duration>,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum OnLost {
    /// Send TERM, and KILL after the grace period
    Term,
    /// Send KILL
    Kill,
    /// Let the command continue beside the next one
    Keep,
}

#[derive(Args, Debug)]
pub(crate) struct List {
    /// Only locks whose name begins with this text
    #[arg(default_value = "")]
    pub(crate) prefix: String,
    /// Refresh the list every 2 s
    #[arg(long)]
    pub(crate) watch: bool,
    /// Highest number of locks to show. Default: 1000, and all with --json
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<usize>,
    #[command(flatten)]
    pub(crate) output: Output,
}

#[derive(Args, Debug)]
pub(crate) struct Output {
    /// Print JSON: one object per line
    #[arg(long)]
    pub(crate) json: bool,
}

fn parse_period(text: &str) -> Result<Duration, String> {
    let period = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if period < Duration::from_secs(1) { Err("the shortest period is 1s".to_owned()) } else { Ok(period) }
}

/// Reads a ttl as an address has it.
pub(crate) fn parse_ttl(text: &str) -> Result<Ttl, DurationError> {
    if text == "never" { Ok(Ttl::Never) } else { humantime::parse_duration(text).map(Ttl::from) }
}

/// Reads the longest wait as an address has it.
pub(crate) fn parse_wait(text: &str) -> Result<tasklock::Wait, DurationError> {
    if text == "forever" { Ok(tasklock::Wait::Forever) } else { humantime::parse_duration(text).map(Into::into) }
}
