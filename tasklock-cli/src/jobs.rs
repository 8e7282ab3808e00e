//! Runs a command once for each tick: `once` and `schedule`.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, SystemTime},
};

use tasklock::{
    __private::jobs::{Failed, delay_of, period_from, run_once, run_schedule, times_of},
    LockError, Locker, OnLost, ReleaseMode, Wait,
    locks::{Cron, FailureCause, Once, ScheduleEvent},
};

use crate::{
    args::{self, Guarded},
    exit::{Failure, LOST, TOO_LONG},
    nesting::check_parents,
    store::retry,
    supervisor::{Limits, Link, Outcome},
    tick::{self, utc},
};

/// Machines start a job within this time of each other.
const OTHER_START: Duration = Duration::from_secs(600);

/// `tasklock once`.
pub(crate) async fn once(
    lock: &Locker,
    once: &args::Once,
    tick: SystemTime,
    link: &Link,
    verbose: bool,
) -> Result<u8, Failure> {
    let start = SystemTime::now();
    let ttl = Limits::of(&once.guarded).ttl;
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
        .on_lost(OnLost::Finish) // the supervisor ends the command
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
        run_command(&once.guarded, &once.job, tick, link).await.inspect(|()| has_succeeded.store(true, Relaxed))
    };
    let warn = |text| say!("warning: {:?}: {text}", once.key);
    let run = async || {
        link.waits();
        let ended = run_once(job.clone(), times.clone(), link.stop.clone(), &warn, command).await;
        // After a signal, no further attempt follows.
        ended.map_err(|failure| Failure { is_temporary: failure.is_temporary && !link.stop.is_cancelled(), ..failure })
    };
    match retry(once.wait.patience(), run).await? {
        Once::Done if was_done_long_before(lock, once, tick, start).await => tick::warn_of_zone(once, tick, start)?,
        Once::Done if verbose => say!("{:?} is done for this period, whose tick is {}", once.key, utc(tick)),
        Once::Ran(()) | Once::Done => {}
        Once::RunningAt(_) if link.stop.is_cancelled() => return Err(link.stopped()),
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
    link: &Link,
    verbose: bool,
) -> Result<u8, Failure> {
    let (key, limits, supervisor) = (wanted.key.clone(), Limits::of(&wanted.guarded), link.clone());
    let observe = move |event: &ScheduleEvent| {
        if let ScheduleEvent::Warning { .. } | ScheduleEvent::Overdue { .. } = event {
            return say!("warning: {key:?}: {event}");
        }
        supervisor.waits();
        if verbose || event.is_problem() {
            say!("{key:?}: {event}");
        }
    };
    let mut schedule = lock
        .schedule(&wanted.key, &wanted.cron, &wanted.job.zone)?
        .since(start)
        .max_delay(wanted.max_delay)
        .retries(wanted.job.retries)
        .jitter(wanted.job.jitter.unwrap_or_default())
        .ttl(limits.ttl)
        .on_lost(OnLost::Finish) // the supervisor ends the command
        .release_mode(ReleaseMode::Background)
        .on_event(observe);
    if wanted.catch_up {
        schedule = schedule.catch_up();
    }
    if wanted.job.at_most_once {
        schedule = schedule.at_most_once();
    }
    check_parents(lock, &wanted.key, Wait::Forever).await?;
    announce_delay(&wanted.key, &wanted.job, verbose);
    run_schedule(schedule.until(link.stop.cancelled()), |tick| run_for(wanted, limits, tick, link)).await?;
    if link.stop.is_cancelled() { Err(link.stopped()) } else { Ok(0) }
}

fn announce_delay(key: &str, job: &args::Job, verbose: bool) {
    if let Some(Ok(delay)) = job.jitter.filter(|_| verbose).map(|jitter| delay_of(key, jitter)) {
        say!("--jitter delays {key:?} by {}", humantime::format_duration(delay));
    }
}

async fn run_for(wanted: &args::Schedule, limits: Limits, tick: SystemTime, link: &Link) -> Result<(), Failed<()>> {
    loop {
        let Err(Failed { cause, text, .. }) = run_command(&wanted.guarded, &wanted.job, tick, link).await else {
            return Ok(());
        };
        // After a loss, the schedule acquires the lock again.
        match tasklock::current().filter(|_| cause == FailureCause::Interrupted && !wanted.job.at_most_once) {
            Some(lease) if link.stop.run_until_cancelled(limits.recovers(&lease)).await == Some(true) => {}
            _ => return Err(Failed { error: (), cause, text }),
        }
    }
}

/// Runs the command under the lock of its job.
async fn run_command(guarded: &Guarded, job: &args::Job, tick: SystemTime, link: &Link) -> Result<(), Failed<Failure>> {
    let not_started =
        |error: Failure| Failed { text: error.message.clone().unwrap_or_default(), cause: FailureCause::Error, error };
    let lease = tasklock::current().ok_or_else(|| not_started(LockError::NoLocker.into()))?;
    Err(match link.run(guarded, &lease, Some(tick)).await.map_err(not_started)? {
        Outcome::Status(0) => return Ok(()),
        Outcome::Status(status) => Failed::new(Failure::silent(status), FailureCause::Exit(status)),
        Outcome::TooLong => Failed::new(Failure::silent(TOO_LONG), FailureCause::MaxHold),
        Outcome::Lost => {
            let error = if job.at_most_once { Failure::silent(LOST) } else { Failure::lost() };
            Failed { error, cause: FailureCause::Interrupted, text: "the lock could not be kept".to_owned() }
        }
        Outcome::NotStarted => {
            if job.at_most_once {
                let tick = utc(tick);
                say!("the command has not run, but its tick {tick} is recorded as done: `tasklock forget` lets it run");
            }
            Failed::new(link.stopped(), FailureCause::Interrupted)
        }
    })
}
