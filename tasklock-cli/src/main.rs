//! The command `tasklock`: a lock around any program, on any store.
//!
//! | file | content |
//! |---|---|
//! | `args` | the arguments |
//! | `usage` | explains mistakes in them |
//! | `guarded` | runs a command under a lock: `run` and `leader` |
//! | `tickets` | locks that outlive the command: `acquire`, `renew`, `release` and `run --ticket` |
//! | `jobs` | runs a command once for each tick: `once` and `schedule` |
//! | `input` | gives a retry the same standard input |
//! | `shards` | runs one command for each shard of this machine: `shards` |
//! | `tick` | the tick of `once`, and the coming ticks: `next` |
//! | `nesting` | commands that would wait for the command that has started them |
//! | `holders` | the name of this holder, and the holder that it waits for |
//! | `address` | finds the address of the store |
//! | `store` | connects to it |
//! | `outage` | reports the retries while it fails |
//! | `supervisor` | hears signals, and starts and ends commands |
//! | `descriptors` | raises the limit of open files |
//! | `terminal` | the size of the terminal |
//! | `show` | shows locks: `ls` and `who` |
//! | `revoke` | breaks a lock: `break` |
//! | `fleet` | shows the owners of shards: `fleet` |
//! | `history`, `health` | show the history of jobs, and find their problems: `jobs` |
//! | `forget` | lets ticks run again: `forget` |
//! | `pause` | pauses jobs: `pause` and `unpause` |
//! | `output`, `table` | write text, JSON and tables, without control characters |
//! | `messages` | writes to stderr without blocking |
//! | `doctor` | checks a store, and lets clients race on it |
//! | `sweep` | deletes idle records |
//! | `schema` | prints and applies the schema of PostgreSQL or MySQL: `schema` |
//! | `generate` | writes completions and manual pages |
//! | `warnings` | prints the library's warnings about the set-up |
//! | `exit` | failures and their exit status |

/// Prints a message to stderr, with control characters escaped. A failed write is ignored.
macro_rules! say {
    ($($text:tt)*) => {
        $crate::messages::say(&$crate::output::escape_lines(&format!($($text)*)))
    };
}

mod address;
mod args;
mod descriptors;
mod doctor;
mod exit;
mod fleet;
mod forget;
mod generate;
mod guarded;
mod health;
mod history;
mod holders;
mod input;
mod jobs;
mod messages;
mod nesting;
mod outage;
mod output;
mod pause;
mod revoke;
mod schema;
mod shards;
mod show;
mod store;
mod supervisor;
mod sweep;
mod table;
mod terminal;
mod tick;
mod tickets;
mod usage;
mod warnings;

use std::{
    process::{self, ExitCode},
    time::{Duration, SystemTime},
};

use clap::Parser as _;
use tasklock::{__private::with_owner, LockError, Locker, locks::Cron};
use tokio::select;

use crate::{
    args::{Cli, Run, Task},
    exit::Failure,
    supervisor::{BlockedSignals, Link, Signals, Supervisor, first_process, process_list},
};

fn main() -> ExitCode {
    process_list::hide_secrets();
    let status = supervisor::run_internal_role()
        .unwrap_or_else(|| run(BlockedSignals::from_now()).unwrap_or_else(Failure::report));
    messages::flush();
    status.into()
}

fn run(blocked: BlockedSignals) -> Result<u8, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended = runtime.block_on(parse_and_run(blocked));
    runtime.shutdown_background(); // do not wait for a lookup of the store's host name, which may hang
    ended
}

async fn parse_and_run(blocked: BlockedSignals) -> Result<u8, Failure> {
    if process::id() == 1 {
        return Ok(first_process::serve(Signals::listen(blocked)?).await?);
    }
    let cli = match Cli::try_parse_from(process_list::arguments()) {
        Ok(cli) => cli,
        Err(error) => {
            drop(blocked);
            return Ok(usage::explain(error));
        }
    };
    warnings::print(matches!(cli.task, Task::Shards(_)));
    if !cli.task.needs_supervisor() {
        drop(blocked);
        return without_supervisor(&cli).await;
    }
    let (mut supervisor, link) = Supervisor::new(Signals::listen(blocked)?, cli.task.job());
    let status = with_supervisor(cli, &mut supervisor, &link).await.unwrap_or_else(Failure::report);
    supervisor.pass_on_interrupt(status);
    Ok(status)
}

async fn without_supervisor(cli: &Cli) -> Result<u8, Failure> {
    match &cli.task {
        Task::Doctor(wanted) => doctor::check(cli, wanted).await,
        Task::Schema { apply } => schema::perform(cli, *apply).await,
        Task::Spare { command } => Ok(supervisor::spare(command)?),
        Task::Next(next) => tick::print_next(next),
        Task::Completions { shell } => generate::completions(*shell),
        Task::Manpages { directory } => generate::manpages(directory),
        _ => Ok(0),
    }
}

async fn with_supervisor(mut cli: Cli, supervisor: &mut Supervisor, link: &Link) -> Result<u8, Failure> {
    store::apply_defaults(&mut cli);
    usage::check_key(&mut cli.task)?;
    let background = cli.task.background();
    if let Some((_, guarded)) = cli.task.guarded() {
        guarded.background = background;
    }
    // The store may answer only in the next period, so the clock is read first.
    let now = SystemTime::now();
    let due = match &cli.task {
        Task::Once(once) => tick::for_once(once, now)?,
        Task::Schedule(wanted) => {
            let cron = Cron::new(&wanted.cron, &wanted.job.zone).map_err(LockError::from)?;
            tick::warn_of_jitter(&wanted.job, tick::shortest_distance(&cron, now));
            now
        }
        _ => now,
    };
    let mut lock = supervisor.supervise(store::connect(&cli)).await?;
    if cli.verbose {
        say!("using {}", store::describe(&cli, &lock));
    }
    let permits = if let Task::Run(run) = &cli.task { run.permits } else { None };
    let mut awaited = None;
    if let Some((key, guarded)) = cli.task.guarded() {
        lock = with_owner(&lock, holders::this_owner(guarded.name.as_deref(), permits));
        guarded.store.clone_from(&cli.url);
        awaited = cli.verbose.then(|| key.to_owned());
    }
    if let Task::Acquire(wanted) = &cli.task {
        lock = with_owner(&lock, holders::this_owner(wanted.name.as_deref(), None));
        awaited = cli.verbose.then(|| wanted.key.clone());
    }
    if let Task::Shards(wanted) = &cli.task {
        let ended = shards::run(&lock, wanted, supervisor.signals(), cli.verbose).await;
        store::shut_down(&lock).await;
        return ended;
    }
    link.set_waiting();
    let announce = holders::announce(&lock, awaited.as_deref().unwrap_or_default(), || link.is_waiting());
    let ended = select! {
        ended = supervisor.supervise(Box::pin(use_locks(&cli, &lock, due, link))) => ended,
        never = announce, if awaited.is_some() => match never {},
    };
    if link.stop.is_cancelled() {
        tickets::release_printed(cli.verbose).await;
    }
    store::shut_down(&lock).await;
    ended
}

/// Runs a subcommand that needs a connected locker. `due` is the tick of `once`, or the start time of `schedule`.
async fn use_locks(cli: &Cli, lock: &Locker, due: SystemTime, link: &Link) -> Result<u8, Failure> {
    match &cli.task {
        Task::Run(run) => match &run.ticket {
            Some(ticket) => tickets::run(lock, run, ticket, link, cli.verbose).await,
            None => guarded::run(lock, run, link, cli.verbose).await,
        },
        Task::Acquire(wanted) => tickets::acquire_and_park(lock, wanted, cli.verbose).await,
        Task::Renew(ticketed) => tickets::renew(lock, ticketed).await,
        Task::Release(ticketed) => tickets::release(lock, ticketed).await,
        Task::Once(once) => jobs::once(lock, once, due, link, cli.verbose).await,
        Task::Schedule(schedule) => jobs::schedule(lock, schedule, due, link, cli.verbose).await,
        Task::Leader(leader) => guarded::lead(lock, leader, link, cli.verbose).await,
        Task::Ls(list) => show::list(lock, list).await,
        Task::Who { keys, output } => show::holders(lock, keys, output.json, cli.verbose).await,
        Task::Jobs(jobs) => history::list(cli, lock, jobs).await,
        Task::Fleet(fleet) => fleet::show(lock, fleet).await,
        Task::Forget(wanted) => forget::perform(lock, wanted).await,
        Task::Pause(wanted) => pause::pause(lock, wanted).await,
        Task::Unpause { keys, output } => pause::unpause(lock, keys, output.json).await,
        Task::Break(wanted) => revoke::perform(lock, wanted).await,
        Task::Sweep { output } => sweep::perform(cli, lock, output.json).await,
        _ => Ok(0),
    }
}

impl Task {
    fn needs_supervisor(&self) -> bool {
        !matches!(
            self,
            Task::Doctor(_)
                | Task::Schema { .. }
                | Task::Spare { .. }
                | Task::Next(_)
                | Task::Completions { .. }
                | Task::Manpages { .. }
        )
    }

    /// How long to wait for a store that fails.
    fn outage_timeout(&self) -> Duration {
        match self {
            Task::Run(Run { ticket: Some(_), wait, .. }) => tickets::outage_timeout(wait.wait.filter(|_| !wait.r#try)),
            Task::Renew(ticketed) | Task::Release(ticketed) => tickets::outage_timeout(ticketed.wait),
            Task::Run(run) => run.wait.outage_timeout(),
            Task::Acquire(acquire) => acquire.wait.outage_timeout(),
            Task::Once(once) => once.wait.outage_timeout(),
            Task::Leader(_) | Task::Schedule(_) | Task::Shards(_) => Duration::MAX,
            _ => Duration::ZERO,
        }
    }
}
