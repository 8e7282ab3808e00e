//! Runs a command once for each tick: `once` and `schedule`.

use std::{
    io::{IsTerminal as _, stderr},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use tasklock::{
    __private::{
        self, LONGEST_WAIT,
        jobs::{
            CallEvent, CallSettings, Failed, RetryRule, Trigger, delay_of, may_repeat, period_from, run_once,
            run_schedule,
        },
        rounded,
    },
    LockError, Locker, OnLost, ReleaseMode, Wait,
    locks::{Cron, FailureCause, Once, ScheduleEvent},
};

use crate::{
    args::{self, Guarded},
    exit::{Failure, LOST, STORE, TOO_LONG},
    input::{Input, JobCommand},
    nesting::check_parents,
    outage::{self, announce},
    supervisor::{Limits, Link, Outcome},
    tick::{self, utc},
};

/// The longest expected time between the starts of the same run on different machines.
const MAX_START_SKEW: Duration = Duration::from_secs(600);
/// `once` announces a backoff after a failed run if it is longer than this.
const LONGEST_SILENT_BACKOFF: Duration = Duration::from_secs(2);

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
    announce_delay(&once.key, &once.job, verbose && once.tick.is_none());
    let cron = once.cron.as_ref().map(|expression| Cron::new(expression, &once.job.zone));
    let cron = cron.transpose().map_err(LockError::from)?;
    // By default, a waiter leaves when the next start replaces it. Otherwise, waiters would pile up behind a hung job.
    let interval = once.every.or_else(|| cron.as_ref()?.next_after(tick)?.duration_since(tick).ok());
    let default_wait = interval.filter(|_| once.wait.wait.is_none() && !once.wait.r#try);
    let wait = default_wait.map_or(once.wait.limit(), |interval| Wait::For(interval.min(LONGEST_WAIT)));
    let mut job = lock
        .once(&once.key, once.every.map_or(tick.into(), |period| period_from(tick, period)))
        .ttl(ttl)
        .wait(wait)
        .jitter(once.job.jitter.filter(|_| once.tick.is_none()).unwrap_or_default())
        .take_over(true)
        .on_lost(OnLost::Finish) // the supervisor ends the command
        .release_mode(ReleaseMode::Background);
    if once.job.at_most_once {
        job = job.at_most_once();
    }
    let runner = Runner::new(JobCommand::Once, &once.guarded, &once.job, link);
    let command = || async {
        let attempted = runner.attempt(tick).await;
        if attempted.as_ref().is_err_and(|failed| failed.cause == FailureCause::Interrupted) {
            link.set_waiting();
        }
        attempted
    };
    let warn = |text| say!("warning: {:?}: {text}", once.key);
    let has_announced_backoff = AtomicBool::new(false);
    let has_pause_ended = AtomicBool::new(false);
    let on_event = |event| match event {
        CallEvent::Backoff(backoff)
            if backoff > LONGEST_SILENT_BACKOFF && !has_announced_backoff.swap(true, Relaxed) =>
        {
            let backoff = humantime::format_duration(rounded(backoff));
            say!(
                "backing off for {backoff}, because the last run of {:?} has failed: add `--try` to start at once",
                once.key
            );
        }
        CallEvent::Backoff(_) => {}
        CallEvent::PauseHasEnded => has_pause_ended.store(true, Relaxed),
    };
    let trigger = match (once.tick, &cron) {
        (Some(_), _) => Trigger::Repeat,
        (None, Some(_)) => Trigger::Crontab,
        (None, None) => Trigger::Call,
    };
    let retries = RetryRule::fail_fast().for_outage(once.wait.outage_timeout()).announcing(&announce);
    let settings =
        CallSettings { stop: link.stop.clone(), warn: &warn, on_event: &on_event, retries: Some(retries), trigger };
    match run_once(job.retries(once.job.retries), cron, settings, command).await? {
        Once::Paused if runner.has_begun() => {
            let message = format!("{:?} is paused, so its interrupted run is not repeated", once.key);
            return Err(Failure::new(LOST, message));
        }
        Once::Paused if once.tick.is_some() => {
            let state = if has_pause_ended.load(Relaxed) {
                "was paused while this command waited: start it again"
            } else {
                "is paused: run `tasklock unpause` first"
            };
            return Err(once.wait.conflict(format!("{:?} {state}", once.key)));
        }
        Once::Paused if has_pause_ended.load(Relaxed) => {
            let tick = utc(tick);
            say!(
                "{:?} skips the tick {tick}, because of a pause that has ended: to run it, add `--tick {tick}`",
                once.key
            );
        }
        // Cron mails each line on stderr.
        Once::Paused if verbose || stderr().is_terminal() => {
            say!("{:?} skips the tick {}, because of a pause", once.key, utc(tick));
        }
        Once::Done if once.tick.is_some() => {
            say!("the tick {0} is done already: `tasklock forget` with `--tick {0}` lets it run again", utc(tick));
        }
        Once::Done if was_done_long_before(lock, once, tick, start).await => {
            tick::warn_of_schedule_mismatch(once, tick, start)?
        }
        Once::Done if verbose => say!("{:?} is done for this period (tick {})", once.key, utc(tick)),
        Once::Ran(()) if runner.was_outlasted.load(Relaxed) => return Ok(TOO_LONG),
        Once::Ran(()) | Once::Done | Once::Paused => {}
        Once::RunningAt(_) if link.stop.is_cancelled() => return Err(link.stop_failure()),
        Once::RunningAt(holder) => {
            let by = holder.map_or_else(String::new, |holder| format!(" by {holder}"));
            return Err(once.wait.conflict(format!("{:?} is being run{by}", once.key)));
        }
    }
    Ok(0)
}

/// Whether the run of this tick ended so long ago that this start was probably meant as another run.
async fn was_done_long_before(lock: &Locker, once: &args::Once, tick: SystemTime, start: SystemTime) -> bool {
    let is_long_before = |time: SystemTime| time + MAX_START_SKEW <= start;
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
    let key = wanted.key.clone();
    let limits = Limits::of(&wanted.guarded);
    let supervisor = link.clone();
    let is_in_pause = AtomicBool::new(false);
    let observe = move |event: &ScheduleEvent| {
        if let ScheduleEvent::Warning { .. } | ScheduleEvent::Overdue { .. } = event {
            return say!("warning: {key:?}: {event}");
        }
        supervisor.set_waiting();
        let is_paused = matches!(event, ScheduleEvent::Paused(_));
        let begins_pause =
            !matches!(event, ScheduleEvent::Next(_)) && !is_in_pause.swap(is_paused, Relaxed) && is_paused;
        let is_outage = matches!(event, ScheduleEvent::Interrupted { error: LockError::Backend(_), .. });
        // The report of an outage promises retries, which a stopping schedule does not make.
        if is_outage && !supervisor.stop.is_cancelled() {
            outage::report(Failure::new(STORE, format!("{key:?}: {event}")), Duration::MAX);
        } else if verbose || event.is_problem() || begins_pause {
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
    let runner = Runner::new(JobCommand::Schedule, &wanted.guarded, &wanted.job, link);
    run_schedule(schedule.until(link.stop.cancelled()), |tick| runner.attempt_until_lost(tick)).await?;
    if link.stop.is_cancelled() { Err(link.stop_failure()) } else { Ok(0) }
}

fn announce_delay(key: &str, job: &args::Job, verbose: bool) {
    if let Some(Ok(delay)) = job.jitter.filter(|_| verbose).map(|jitter| delay_of(key, jitter)) {
        say!("--jitter delays {key:?} by {}", humantime::format_duration(rounded(delay)));
    }
}

/// Runs the command of a job, under the lock of the current task.
struct Runner<'a> {
    caller: JobCommand,
    guarded: &'a Guarded,
    job: &'a args::Job,
    link: &'a Link,
    /// The latest tick, and the input before its first attempt.
    first_attempt: Mutex<Option<(SystemTime, Input)>>,
    /// The latest tick of a schedule, and how often its command has started.
    starts: Mutex<(SystemTime, u32)>,
    /// Whether a run has counted as done although its background work has reached `--max-hold`.
    was_outlasted: AtomicBool,
}

impl<'a> Runner<'a> {
    fn new(caller: JobCommand, guarded: &'a Guarded, job: &'a args::Job, link: &'a Link) -> Self {
        let starts = Mutex::new((SystemTime::UNIX_EPOCH, 0));
        Runner {
            caller,
            guarded,
            job,
            link,
            first_attempt: Mutex::default(),
            starts,
            was_outlasted: AtomicBool::new(false),
        }
    }

    /// Runs the command, and runs it again if it was terminated for a nearly lost lease that is then renewed after all.
    /// If the lease is lost, this returns, and the schedule acquires the lock again.
    async fn attempt_until_lost(&self, tick: SystemTime) -> Result<(), Failed<()>> {
        let limits = Limits::of(self.guarded);
        loop {
            let starts = self.count_start(tick);
            let Err(failed) = self.attempt(tick).await else { return Ok(()) };
            let runs_again =
                failed.cause == FailureCause::Interrupted && !self.job.at_most_once && may_repeat(starts - 1);
            match tasklock::current().filter(|_| runs_again) {
                Some(lease) if self.link.stop.run_until_cancelled(limits.recovers(&lease)).await == Some(true) => {}
                _ => return Err(failed.map(drop)),
            }
        }
    }

    fn has_begun(&self) -> bool {
        __private::lock(&self.first_attempt).is_some()
    }

    fn count_start(&self, tick: SystemTime) -> u32 {
        let mut starts = __private::lock(&self.starts);
        *starts = (tick, if starts.0 == tick { starts.1 + 1 } else { 1 });
        starts.1
    }

    async fn attempt(&self, tick: SystemTime) -> Result<(), Failed<Failure>> {
        let not_started = |error: Failure| {
            let text = error.message.clone().unwrap_or_default();
            Failed { text, ..Failed::new(error, FailureCause::Error) }
        };
        let lease = tasklock::current().ok_or_else(|| not_started(LockError::NoLocker.into()))?;
        if let Err(obstacle) = self.prepare_input(tick) {
            let error = Failure::new(1, no_retry_message(obstacle));
            return Err(Failed { obstacle: Some(obstacle), ..not_started(error) });
        }
        let outcome = self.link.run(self.guarded, &lease, Some(tick)).await.map_err(not_started)?;
        let obstacle = __private::lock(&self.first_attempt).as_ref().and_then(|(_, input)| input.obstacle());
        let failed = match outcome {
            Outcome::Status(0) => return Ok(()),
            Outcome::Outlasted => {
                self.was_outlasted.store(true, Relaxed);
                return Ok(());
            }
            Outcome::Status(status) => Failed::new(Failure::silent(status), FailureCause::Exit(status)),
            Outcome::Stopped(status) => {
                Failed { is_unfinished: true, ..Failed::new(Failure::silent(status), FailureCause::Exit(status)) }
            }
            Outcome::TooLong => Failed::new(Failure::silent(TOO_LONG), FailureCause::MaxHold),
            Outcome::Lost => {
                let error = match obstacle {
                    Some(obstacle) if !self.job.at_most_once => Failure::new(LOST, no_retry_message(obstacle)),
                    _ => Failure::silent(LOST),
                };
                Failed {
                    text: "the lock could not be kept".to_owned(),
                    ..Failed::new(error, FailureCause::Interrupted)
                }
            }
            Outcome::NotStarted => {
                if self.job.at_most_once {
                    let tick = utc(tick);
                    say!(
                        "the command has not run, but its tick {tick} is recorded as done: `tasklock forget` with \
                         `--tick {tick}` lets it run"
                    );
                }
                Failed::new(self.link.stop_failure(), FailureCause::Interrupted)
            }
        };
        Err(Failed { obstacle, ..failed })
    }

    /// Notes the input before the first attempt of a tick, and rewinds it before further ones.
    fn prepare_input(&self, tick: SystemTime) -> Result<(), &'static str> {
        match &mut *__private::lock(&self.first_attempt) {
            Some((latest, input)) if *latest == tick => input.rewind(),
            first_attempt => {
                *first_attempt = Some((tick, Input::now(self.caller)));
                Ok(())
            }
        }
    }
}

fn no_retry_message(obstacle: &str) -> String {
    format!("not running the job again, because {obstacle}")
}
