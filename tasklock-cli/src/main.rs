//! The command `tasklock`: a lock around any program, on any store.
//!
//! | file | content |
//! |---|---|
//! | `args` | the arguments |
//! | `guarded` | runs a command under a lock: `run` and `leader` |
//! | `jobs` | runs a command once for each tick: `once` and `schedule` |
//! | `tick` | the tick of `once`, and the coming ticks: `next` |
//! | `nesting` | commands that would wait for the command that has started them |
//! | `holders` | the name of this holder, and the holder that it waits for |
//! | `store` | finds the store, and connects to it |
//! | `child` | the process of that command |
//! | `family` | the processes that the command has started |
//! | `terminal` | the settings of the terminal |
//! | `signals` | the signals that `tasklock` receives |
//! | `show` | shows and breaks locks: `ls`, `who` and `break` |
//! | `history` | shows and changes the history of jobs: `jobs` and `forget` |
//! | `output` | writes tables and JSON, without control characters |
//! | `doctor` | checks a store |
//! | `schema` | prints and applies the schema of PostgreSQL or MySQL: `schema` |
//! | `warnings` | prints the library's warnings about the set-up |
//! | `exit` | failures and their exit status |

/// Says something to the user. Nothing depends on whether anybody reads it.
macro_rules! say {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        _ = writeln!(std::io::stderr(), "tasklock: {}", $crate::output::escape_lines(&format!($($text)*)));
    }};
}

mod args;
mod child;
mod doctor;
mod exit;
mod family;
mod guarded;
mod history;
mod holders;
mod jobs;
mod nesting;
mod output;
mod schema;
mod show;
mod signals;
mod store;
mod terminal;
mod tick;
mod warnings;

use std::{
    env, io,
    process::ExitCode,
    time::{Duration, SystemTime},
};

use clap::{CommandFactory as _, Parser as _};
use tasklock::{__private::with_owner, LockError, Locker, locks::Cron};
use tokio::select;
use tokio_util::sync::CancellationToken;

use crate::{
    args::{Cli, Task},
    exit::{Failure, USAGE},
};

fn main() -> ExitCode {
    let mut arguments = env::args_os().skip(1);
    match arguments.next() {
        Some(first) if first == child::EXECUTE => return child::execute(arguments),
        Some(first) if first == child::INTERRUPTED => return child::interrupt_this(),
        _ => {}
    }
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            print_without_addresses(&error);
            return if error.use_stderr() { USAGE.into() } else { ExitCode::SUCCESS };
        }
    };
    warnings::print();
    // The main thread starts the commands: if the thread that started a command ends, the command is killed.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let ended = runtime.map_err(Failure::from).and_then(|runtime| runtime.block_on(perform(cli)));
    child::end(ended.unwrap_or_else(Failure::report))
}

/// The parser repeats a wrong argument. That may be an address with its password, if the user has forgotten `--url`.
fn print_without_addresses(error: &clap::Error) {
    let (message, words) = (error.to_string(), env::args_os().map(|word| word.to_string_lossy().into_owned()));
    let addresses = words.filter(|word| error.use_stderr() && (word.contains("://") || word.contains("password=")));
    let hidden = addresses.fold(message.clone(), |message, word| {
        let value = word.split_once('=').filter(|_| word.starts_with("--")).map_or(word.as_str(), |(_, value)| value);
        message.replace(value, "…")
    });
    if hidden == message {
        _ = error.print();
    } else {
        say!("{}\nThe address of a store belongs after --url, or in TASKLOCK_URL.", hidden.trim_end());
    }
}

async fn perform(mut cli: Cli) -> Result<u8, Failure> {
    if let Task::Completions { shell } = cli.task {
        clap_complete::generate(shell, &mut Cli::command(), "tasklock", &mut io::stdout());
        return Ok(0);
    }
    if let Task::Doctor { output } = &cli.task {
        return doctor::check(&cli, output.json).await;
    }
    if let Task::Schema { apply } = cli.task {
        return schema::perform(&cli, apply).await;
    }
    if let Task::Next(next) = &cli.task {
        return tick::print_next(next);
    }
    store::complete(&mut cli);
    // The store may answer only in the next period, so the clock is read first.
    let now = SystemTime::now();
    let due = match &cli.task {
        Task::Once(once) => tick::of(once, now)?,
        Task::Schedule(wanted) => Cron::new(&wanted.cron, &wanted.job.zone).map(|_| now).map_err(LockError::from)?,
        _ => now,
    };
    let mut lock = store::connect(&cli).await?;
    if cli.verbose {
        say!("uses {}", store::describe(&cli, &lock));
    }
    let permits = if let Task::Run(run) = &cli.task { run.permits } else { None };
    let mut awaited = None;
    if let Some((key, guarded)) = cli.task.guarded() {
        lock = with_owner(&lock, holders::this(guarded.name.as_deref(), permits));
        guarded.store.clone_from(&cli.url);
        awaited = cli.verbose.then(|| key.to_owned());
    }
    let stop = CancellationToken::new();
    let mut work = Box::pin(use_locks(&cli, &lock, due, &stop));
    let ended = select! {
        biased; // a signal that arrives while the command ends was for the command
        status = child::interrupted() => {
            stop.cancel();
            if matches!(cli.task, Task::Once(_) | Task::Schedule(_)) {
                jobs::finish(&mut work).await;
            }
            status
        }
        ended = &mut work => ended,
        never = holders::announce(&lock, awaited.as_deref().unwrap_or_default()), if awaited.is_some() => match never {},
    };
    drop(work);
    store::leave(&lock).await;
    ended
}

/// `due` is the tick of `once`, or the start of `schedule`. After `stop`, these two begin no command.
async fn use_locks(cli: &Cli, lock: &Locker, due: SystemTime, stop: &CancellationToken) -> Result<u8, Failure> {
    match &cli.task {
        Task::Run(run) => guarded::run(lock, run, cli.verbose).await,
        Task::Once(once) => jobs::once(lock, once, due, stop, cli.verbose).await,
        Task::Schedule(schedule) => jobs::schedule(lock, schedule, due, stop, cli.verbose).await,
        Task::Leader(leader) => guarded::lead(lock, leader, cli.verbose).await,
        Task::Ls(list) => show::list(lock, list).await,
        Task::Who { keys, output } => show::holders(lock, keys, output.json).await,
        Task::Jobs(jobs) => history::list(lock, jobs).await,
        Task::Forget(forget) => history::forget(lock, forget).await,
        Task::Break { key, if_silent, output } => show::end(lock, key, *if_silent, output.json).await,
        Task::Doctor { .. } | Task::Schema { .. } | Task::Completions { .. } | Task::Next(_) => Ok(0),
    }
}

impl Task {
    /// How long to wait for a store that fails.
    fn patience(&self) -> Duration {
        match self {
            Task::Run(run) => run.wait.patience(),
            Task::Once(once) => once.wait.patience(),
            Task::Leader(_) | Task::Schedule(_) => Duration::MAX,
            _ => Duration::ZERO,
        }
    }
}
