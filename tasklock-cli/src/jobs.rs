//! Runs a command once for each tick: `once` and `schedule`.

use std::{
    convert::Infallible,
    future::pending,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, SystemTime},
};

use nix::sys::signal::Signal;
use tasklock::{
    __private::jobs::{Failed, delay_of, period_from, run_once, run_schedule, times_of},
    LockError, Locker, OnLost, ReleaseMode, Wait,
    locks::{Cron, FailureCause, Once, ScheduleEvent},
};
use tokio::{select, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    args::{self, Guarded},
    exit::{Failure, LOST, TOO_LONG},
    nesting::check_parents,
    signals::Signals,
    store::retry,
    tick::{self, utc},
};

/// How long the store has for the writes of a job after a signal.
const LAST_WRITES: Duration = Duration::from_secs(5);
/// Machines start a job within this time of each other.
const OTHER_START: Duration = Duration::from_secs(600);

/// `tasklock once`.
pub(crate) async fn once(
    lock: &Locker,
    once: &args::Once,
    tick: SystemTime,
    stop: &CancellationToken,
    verbose: bool,
) -> Result<u8, Failure> {
    let start = SystemTime::now();
    let ttl = once.guarded.checked_ttl()?;
    check_parents(lock, &once.key, once.wait.limit()).await?;
    announce_delay(&once.key, &once.job, verbose);
    let cron = once.cron.as_ref().map(|expression| Cron::new(expression, &once.job.zone));
    let times = cron.transpose().map_err(LockError::from)?.as_ref().map(times_of);
    let mut job = lock
        .once(&once.key, if times.is_some() { tick.into() } else { period_from(tick) })
        .ttl(ttl)
        .wait(once.wait.limit())
        .jitter(once.job.jitter.unwrap_or_default())
        .take_over(true)
        .on_lost(OnLost::Finish) // `Guarded::run` ends the command
        .release_mode(ReleaseMode::Background);
    if once.job.at_most_once {
        job = job.at_most_once();
    }
    let (job, has_succeeded) = (job.retries(once.job.retries), AtomicBool::new(false));
    let command = || async {
        // If the store has failed after the end of the command, the tick only has to be marked as done.
        if has_succeeded.load(Relaxed) {
            return Ok(());
        }
        // After an error, the tick is not done: another machine, or the next call, runs the command again.
        match run_command(&once.guarded, &once.job, tick, stop).await {
            Err(failed) if once.job.at_most_once && failed.cause == FailureCause::Interrupted => {
                Err(Failed { error: Failure::silent(LOST), ..failed })
            }
            ended => ended.inspect(|()| has_succeeded.store(true, Relaxed)),
        }
    };
    let mut signals = Signals::listen()?;
    let warn = |text| say!("warning: {:?}: {text}", once.key);
    let run = async || run_once(job.clone(), times.clone(), stop.clone(), &warn, command).await;
    let end_retries = async {
        end_signal(&mut signals).await;
        stop.cancel();
        pending::<Infallible>().await
    };
    match select! { biased; never = end_retries => match never {}, ended = retry(once.wait.patience(), run) => ended? }
    {
        Once::Done if was_done_long_before(lock, once, tick, start).await => tick::warn_of_zone(once, tick, start)?,
        Once::Done if verbose => say!("{:?} is done for this period, whose tick is {}", once.key, utc(tick)),
        Once::Ran(()) | Once::Done => {}
        Once::RunningAt(_) if stop.is_cancelled() => return Err(Failure::silent(128 + Signal::SIGTERM as u8)),
        Once::RunningAt(holder) => {
            let by = holder.map_or_else(String::new, |holder| format!(" by {holder}"));
            return Err(once.wait.conflict(format!("{:?} is being run{by}", once.key)));
        }
    }
    Ok(0)
}

/// Whether the run of this tick ended so long ago that this start was probably meant as another run.
async fn was_done_long_before(lock: &Locker, once: &args::Once, tick: SystemTime, start: SystemTime) -> bool {
    let is_long_before = |time: SystemTime| time + OTHER_START <= start;
    if once.cron.is_none() || !is_long_before(tick) {
        return false;
    }
    let run = lock.job(&once.key).last_run().await.ok().flatten();
    run.is_some_and(|run| run.tick == tick && run.ended.is_some_and(is_long_before))
}

/// `tasklock schedule`. Ticks count from `start`, however long the connection has taken.
pub(crate) async fn schedule(
    lock: &Locker,
    wanted: &args::Schedule,
    start: SystemTime,
    stop: &CancellationToken,
    verbose: bool,
) -> Result<u8, Failure> {
    let key = wanted.key.clone();
    let say = move |event: &ScheduleEvent| match event {
        ScheduleEvent::Warning { .. } | ScheduleEvent::Overdue { .. } => say!("warning: {key:?}: {event}"),
        _ if verbose || event.is_problem() => say!("{key:?}: {event}"),
        _ => {}
    };
    let mut schedule = lock
        .schedule(&wanted.key, &wanted.cron, &wanted.job.zone)?
        .since(start)
        .max_delay(wanted.max_delay)
        .retries(wanted.job.retries)
        .jitter(wanted.job.jitter.unwrap_or_default())
        .ttl(wanted.guarded.checked_ttl()?)
        .on_lost(OnLost::Finish) // `Guarded::run` ends the command
        .release_mode(ReleaseMode::Background)
        .on_event(say);
    if wanted.catch_up {
        schedule = schedule.catch_up();
    }
    if wanted.job.at_most_once {
        schedule = schedule.at_most_once();
    }
    check_parents(lock, &wanted.key, Wait::Forever).await?;
    // A command that runs receives the signal, too. The schedule ends after that command.
    let (mut signals, mut status) = (Signals::listen()?, 0);
    let until = stop.run_until_cancelled(async { status = 128 + end_signal(&mut signals).await as u8 });
    announce_delay(&wanted.key, &wanted.job, verbose);
    run_schedule(schedule.until(until), |tick| run_for(wanted, tick, stop)).await?;
    Ok(status)
}

/// After a signal, lets `once` or `schedule` record what its command has done.
pub(crate) async fn finish(work: impl Future<Output = Result<u8, Failure>>) {
    match timeout(LAST_WRITES, work).await {
        Ok(ended) => _ = ended.map_err(Failure::report),
        Err(_) => say!("the store does not answer, so a tick may be repeated or left out: see `tasklock jobs`"),
    }
}

fn announce_delay(key: &str, job: &args::Job, verbose: bool) {
    if let Some(Ok(delay)) = job.jitter.filter(|_| verbose).map(|jitter| delay_of(key, jitter)) {
        say!("--jitter delays {key:?} by {}", humantime::format_duration(delay));
    }
}

async fn run_for(wanted: &args::Schedule, tick: SystemTime, stop: &CancellationToken) -> Result<(), Failed<()>> {
    loop {
        let Err(Failed { cause, text, .. }) = run_command(&wanted.guarded, &wanted.job, tick, stop).await else {
            return Ok(());
        };
        // After a loss, the schedule acquires the lock again.
        match tasklock::current().filter(|_| cause == FailureCause::Interrupted && !wanted.job.at_most_once) {
            Some(lease) if !stop.is_cancelled() && wanted.guarded.recovers(&lease).await => {}
            _ => return Err(Failed { error: (), cause, text }),
        }
    }
}

/// Runs the command under the lock of its job.
async fn run_command(
    guarded: &Guarded,
    job: &args::Job,
    tick: SystemTime,
    stop: &CancellationToken,
) -> Result<(), Failed<Failure>> {
    if stop.is_cancelled() {
        if job.at_most_once {
            say!(
                "the command has not run, but its tick {} is recorded as done: `tasklock forget` lets it run",
                utc(tick)
            );
        }
        return Err(Failed::new(Failure::silent(LOST), FailureCause::Interrupted));
    }
    let not_started =
        |error: Failure| Failed { text: error.message.clone().unwrap_or_default(), cause: FailureCause::Error, error };
    let lease = tasklock::current().ok_or_else(|| not_started(LockError::NoLocker.into()))?;
    Err(match guarded.run(&lease, Some(tick)).await.map_err(not_started)? {
        Some(0) => return Ok(()),
        Some(TOO_LONG) if guarded.max_hold.is_some() => Failed::new(Failure::silent(TOO_LONG), FailureCause::MaxHold),
        Some(status) => Failed::new(Failure::silent(status), FailureCause::Exit(status)),
        None => {
            let text = "the lock could not be kept".to_owned();
            Failed { error: Failure::lost(), cause: FailureCause::Interrupted, text }
        }
    })
}

async fn end_signal(signals: &mut Signals) -> Signal {
    loop {
        if let signal @ (Signal::SIGINT | Signal::SIGQUIT | Signal::SIGTERM) = signals.next().await {
            return signal;
        }
    }
}
