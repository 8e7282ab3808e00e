//! [`Program`]: a command that runs, with its watcher.

use std::{
    env,
    ffi::OsString,
    io,
    mem::replace,
    os::unix::process::ExitStatusExt as _,
    process::ExitStatus,
    time::{Duration, SystemTime},
};

use nix::{
    sys::signal::{
        SigSet,
        Signal::{self, SIGCONT, SIGHUP, SIGINT, SIGKILL, SIGPIPE, SIGQUIT, SIGTERM, SIGWINCH},
    },
    unistd::Pid,
};
use tasklock::{
    __private::why_not_kept,
    Lease, LockError,
    backend::{Clock, Mono},
};
use tokio::{
    select,
    task::{JoinHandle, spawn_blocking, yield_now},
    time::sleep,
};

use super::{
    limits::{Limits, POLL},
    phase::{Event, Leftovers, Limit},
    protocol::{Group, Launch, Order, Recipients, Report, Times},
    signals::forward,
    terminal::Terminal,
    watcher::Watcher,
};
use crate::{
    args::{Background, Guarded, OnLost},
    nesting::{TOKENS, env_with_appended},
    tick::utc,
};

/// For this long after the command starts, keyboard signals are still forwarded to it, because the terminal may have
/// sent them before the command existed.
const STARTUP_WINDOW: Duration = Duration::from_millis(100);
/// The watcher learns of a renewal within this time, and sooner if the deadline is near.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// How a command has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// As in a shell: the exit status, or 128 and the number of a signal.
    Status(u8),
    /// As `Status`, for a job that has received a stop signal, or a command that has lost its lock after one. The status is never 0.
    Stopped(u8),
    TooLong,
    /// The command has succeeded, but its background work has outlasted `--max-hold`, and continues.
    Outlasted,
    /// The command was ended before another one could have its lock.
    Lost,
    /// A signal has ended `tasklock` before the command began.
    NotStarted,
}

/// The state of the processes that the command has left in its session.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    /// The lock waits for no such process.
    Ignored,
    Reported,
    Awaited,
    /// `--max-hold` has ended the wait.
    Left,
}

pub(super) struct Program {
    watcher: Watcher,
    /// Ends the processes if the watcher has died.
    fallback_killer: Option<JoinHandle<()>>,
    lease: Lease,
    limits: Limits,
    background: Background,
    work: Work,
    is_job: bool,
    /// The first TERM, INT or QUIT that has reached the command of a job, or awaited background work.
    stopped_by: Option<Signal>,
    terminal: Option<Terminal>,
    clock: Clock,
    started: Mono,
    /// The process of the command, and when the watcher has reported it.
    command: Option<(Pid, Mono)>,
    /// The times that follow from the lease. They no longer change after `Limit::Lease`.
    deadline: Times,
    /// The earliest time of KILL in an order to end the processes.
    grace_ends: Mono,
    /// Whether the watcher may leave processes of another user running.
    has_given_up: bool,
    /// The limits that were reached, in their order.
    reached: Vec<Limit>,
    /// The limit that has ended the command.
    cause: Option<Limit>,
    /// The latest signal for the command that may end it, and when it came.
    last_stop_signal: Option<(Signal, Mono)>,
    /// The signals that `tasklock` or its watcher may have sent to the command.
    sent: SigSet,
    status: Option<ExitStatus>,
}

impl Program {
    /// Starts a command, which knows its lock by environment variables.
    pub(super) fn start(guarded: &Guarded, lease: Lease, tick: Option<SystemTime>) -> io::Result<Self> {
        let limits = Limits::of(guarded);
        let clock = Clock::current();
        let terminal = Terminal::open();
        let mut deadline = limits.times_for_lease(&lease, clock);
        if !limits.has_time(&lease) {
            deadline.term = Mono::NEVER; // after a slow grant, a renewal is on its way
        }
        let launch = Launch {
            key: lease.key().name().to_owned(),
            command: command_line(guarded),
            group: if terminal.is_some() { Group::Shared } else { Group::Own },
            descriptors: guarded.descriptors,
            deadline,
            grace: limits.grace,
            recipients: limits.recipients,
        };
        Ok(Program {
            watcher: Watcher::start(&launch, variables(guarded, &lease, tick))?,
            fallback_killer: None,
            lease,
            limits,
            background: guarded.background,
            work: Work::Ignored,
            is_job: tick.is_some(),
            stopped_by: None,
            terminal,
            clock,
            started: clock.now(),
            command: None,
            deadline,
            grace_ends: Mono::NEVER,
            has_given_up: false,
            reached: Vec::new(),
            cause: None,
            last_stop_signal: None,
            sent: SigSet::empty(),
            status: None,
        })
    }

    /// Returns the next event. Meanwhile, sends each new deadline to the watcher.
    ///
    /// # Cancel safety
    ///
    /// No event is lost if this future is dropped.
    pub(super) async fn next(&mut self) -> Event {
        loop {
            // The reports come first: a command that has ended by itself while `tasklock` was stopped has done its
            // work.
            while let Some(report) = self.watcher.receive() {
                match report {
                    Report::Started(id) => self.command = Some((Pid::from_raw(id), self.clock.now())),
                    Report::Overdue => self.record_cause(Limit::Lease),
                    Report::LeavesWork => self.work = Work::Reported,
                    Report::Exited(status) => return self.exited(ExitStatus::from_raw(status)),
                    Report::Awaits(processes) => self.announce_wait(&processes),
                    Report::Signal(number) => {
                        _ = Signal::try_from(number).map(|signal| forward(signal, self.command.map(|(id, _)| id)));
                        yield_now().await; // the supervisor hears the signal before the next report
                    }
                }
            }
            if let Some(status) = self.watcher.status() {
                self.watcher_ended(status).await;
                return Event::AllEnded;
            }
            if let Some(limit) = self.find_limit() {
                return Event::Limit(limit);
            }
            // A lease that was only nearly lost may be renewed, and then still protects the processes that remain.
            if self.reached.contains(&Limit::Lease) && !self.lease.is_held() {
                self.give_up();
            }
            let pause = self.pause();
            let follows_lease = !self.reached.contains(&Limit::Lease) || !self.has_given_up;
            select! {
                () = self.watcher.changed() => {}
                _ = self.lease.ended(), if follows_lease => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Returns the event for a signal that `tasklock` has received.
    pub(super) fn on_signal(&mut self, signal: Signal) -> Event {
        let now = self.clock.now();
        let has_existed = self.command.is_some_and(|(_, since)| now.since(since) >= STARTUP_WINDOW);
        // The background jobs of a script ignore the keyboard.
        let can_hear = has_existed && self.work != Work::Awaited;
        let is_of_terminal = can_hear && self.terminal.as_ref().is_some_and(|it| it.reaches(self.running()));
        if matches!(signal, SIGHUP | SIGINT | SIGQUIT)
            && self.last_stop_signal.is_none_or(|(earlier, _)| earlier != SIGTERM)
        {
            self.last_stop_signal = Some((signal, now));
        }
        if matches!(signal, SIGTERM | SIGINT) && now >= self.grace_ends {
            self.give_up();
        }
        if matches!(signal, SIGINT | SIGQUIT) {
            self.note_stop(signal);
        }
        match signal {
            SIGINT | SIGQUIT | SIGWINCH | SIGCONT if is_of_terminal => Event::Keyboard(signal),
            _ => Event::Signal(signal),
        }
    }

    pub(super) fn signal_all(&mut self, signal: Signal) {
        if signal == SIGTERM {
            self.last_stop_signal = Some((SIGTERM, self.clock.now()));
            self.note_stop(signal);
        }
        self.sent.add(signal);
        self.watcher.send(Order::SignalAll(signal as i32));
        if self.work == Work::Awaited {
            self.end_children();
        }
    }

    fn note_stop(&mut self, signal: Signal) {
        if self.is_job && self.status.is_none() || self.work == Work::Awaited {
            self.stopped_by.get_or_insert(signal);
        }
    }

    pub(super) fn signal_command(&mut self, signal: Signal) {
        self.sent.add(signal);
        self.watcher.send(Order::SignalCommand(signal as i32));
    }

    pub(super) fn leave_children(&mut self) {
        self.watcher.send(Order::Leave);
    }

    pub(super) fn await_children(&mut self) {
        self.work = Work::Awaited;
        self.watcher.send(Order::LeaveAfterWork);
    }

    /// Whether the command runs, or its background work is awaited.
    fn is_working(&self) -> bool {
        self.status.is_none() || self.work == Work::Awaited
    }

    pub(super) fn end(&mut self, limit: Limit) {
        let has_succeeded = self.cause.is_none() && self.status.is_some_and(|status| status.success());
        if limit == Limit::MaxHold && self.work == Work::Awaited && has_succeeded {
            // The script may have started a server on purpose.
            say!("releasing {:?} after --max-hold; its background processes continue", self.lease.key().name());
            self.work = Work::Left;
            return self.leave_children();
        }
        if self.is_working() {
            self.record_cause(limit);
        }
        match limit {
            Limit::MaxHold | Limit::Moved => self.end_at(self.limits.with_grace(self.clock.now())),
            Limit::Lease => {
                self.grace_ends = self.grace_ends.min(self.deadline.kill);
                self.watcher.send(Order::Deadline(self.deadline));
            }
        }
    }

    /// Terminates the processes that the command has left behind, with the grace period.
    ///
    /// TERM is omitted if they have already received it, because many programs abort their clean-up on a second signal.
    /// After INT or QUIT, TERM is only delayed, because the background jobs of a script ignore those two signals.
    pub(super) fn end_children(&mut self) {
        let times = self.limits.with_grace(self.clock.now());
        // A signal for the whole group can end the command before `tasklock` hears it.
        let fatal = self.status.and_then(|status| Signal::try_from(status.signal()?).ok());
        let term = match (self.last_stop_signal.map(|(signal, _)| signal), fatal) {
            // The children have received no signal yet.
            _ if self.limits.recipients == Recipients::Command => times.term,
            (Some(SIGTERM), _) => Mono::NEVER,
            (Some(SIGINT | SIGQUIT), _) | (_, Some(SIGINT | SIGQUIT | SIGTERM)) => {
                times.term.after(self.limits.grace / 2)
            }
            _ => times.term,
        };
        self.end_at(Times { term, ..times });
    }

    fn end_at(&mut self, times: Times) {
        self.work = Work::Ignored;
        self.grace_ends = self.grace_ends.min(times.kill);
        self.watcher.send(Order::End(times));
    }

    fn announce_wait(&self, processes: &[String]) {
        // A killed `sudo` leaves the terminal raw, so that Ctrl-C could not end this wait.
        self.terminal.iter().for_each(Terminal::restore);
        if self.has_given_up || !self.lease.is_held() {
            return;
        }
        let key = self.lease.key().name();
        for processes in processes {
            let way_out = "kill it as root, or send tasklock another TERM to release the lock anyway";
            say!("keeping {key:?} locked while waiting for another user's {processes}: {way_out}");
        }
    }

    /// Stops waiting for processes of another user. They may then run concurrently with the next holder.
    fn give_up(&mut self) {
        if !replace(&mut self.has_given_up, true) {
            self.watcher.send(Order::GiveUp);
        }
    }

    /// Returns how the command has ended, and whether SIGINT has ended it.
    pub(super) fn finish(self) -> (Outcome, bool) {
        let signal = self.status.and_then(|status| status.signal());
        if let Some(terminal) = self.terminal.filter(|_| signal.is_some() || self.cause.is_some()) {
            terminal.restore();
        }
        let code = self.status.and_then(|status| status.code()).or(signal.map(|signal| 128 + signal));
        let status = code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
        let outcome = match (self.cause, self.stopped_by) {
            (Some(Limit::Lease), _) => Outcome::Lost,
            (Some(Limit::MaxHold), _) => Outcome::TooLong,
            _ if self.work == Work::Left => Outcome::Outlasted,
            // A handler such as `trap 'cleanup; exit' TERM` exits with 0, although the job is not done.
            (_, Some(signal)) => Outcome::Stopped(if status == 0 { 128 + signal as u8 } else { status }),
            (Some(Limit::Moved) | None, None) => Outcome::Status(status),
        };
        (outcome, signal == Some(SIGINT as i32))
    }

    /// Returns the process of the command while it runs.
    fn running(&self) -> Option<Pid> {
        self.command.filter(|_| self.status.is_none()).map(|(id, _)| id)
    }

    fn exited(&mut self, status: ExitStatus) -> Event {
        self.status = Some(status);
        self.report_crash(status);
        let was_signalled =
            self.last_stop_signal.is_some_and(|(_, at)| self.clock.now() <= at.after(self.limits.grace));
        let by_signal = was_signalled || status.signal().is_some_and(|signal| signal != SIGPIPE as i32);
        Event::CommandEnded(match self.background {
            _ if by_signal => Leftovers::End,
            Background::Await if self.work == Work::Reported => Leftovers::Await,
            Background::EndAfterFailure if !status.success() => Leftovers::End,
            _ => Leftovers::Stay,
        })
    }

    /// Prints a message if an unexpected signal has killed the command, because cron sends mail only if there is
    /// output. As in a shell, INT and PIPE are not reported.
    fn report_crash(&self, status: ExitStatus) {
        let Some(number) = status.signal() else { return };
        let is_expected = |signal| matches!(signal, SIGINT | SIGPIPE) || self.sent.contains(signal);
        if !Signal::try_from(number).is_ok_and(is_expected) {
            say!("the command for {:?} was killed by {status}", self.lease.key().name());
        }
    }

    /// Returns when no process needs the lock any more.
    async fn watcher_ended(&mut self, status: ExitStatus) {
        if status.success() {
            return;
        }
        if self.command.is_none() && status.signal() != Some(SIGKILL as i32) {
            // The watcher could not start the command, or a signal meant for the command killed the watcher before it
            // had installed its handlers.
            self.status = Some(status);
            return;
        }
        if self.fallback_killer.is_none() {
            let key = self.lease.key().name();
            say!("the watcher of {key:?} exited ({status}); terminating the command as if the lock were lost");
            if self.is_working() {
                self.cause.get_or_insert(Limit::Lease);
            }
            let group = self.command.filter(|_| self.terminal.is_none()).map(|(id, _)| id);
            let fallback_killer = self.watcher.fallback_killer(key, self.running(), group, self.limits.grace);
            self.fallback_killer = Some(spawn_blocking(fallback_killer));
        }
        if let Some(fallback_killer) = &mut self.fallback_killer {
            _ = fallback_killer.await;
        }
    }

    fn find_limit(&mut self) -> Option<Limit> {
        if !self.reached.contains(&Limit::Lease) && !self.follow_lease() {
            self.reached.push(Limit::Lease);
            if self.limits.on_lost != OnLost::Keep {
                return Some(Limit::Lease);
            }
            say!("lost {:?}, and the command continues: {}", self.lease.key().name(), why_not_kept(&self.lease));
        }
        if self.clock.now() >= self.max_hold() {
            self.reached.push(Limit::MaxHold);
            self.give_up();
            // Otherwise, the termination of the children is already scheduled.
            return self.is_working().then_some(Limit::MaxHold);
        }
        None
    }

    /// Sends the present deadline to the watcher. Returns `false` if the lease is lost, or if the renewal has come too
    /// late.
    fn follow_lease(&mut self) -> bool {
        let renewed = self.limits.times_for_lease(&self.lease, self.clock);
        let now = self.clock.now();
        if let Err(error) = self.lease.check() {
            let reason = if let LockError::Lost { reason, .. } = error { Some(reason) } else { None };
            if self.limits.on_lost != OnLost::Keep {
                self.deadline = self.deadline.earliest(self.limits.after_loss(reason, now));
            }
            return false;
        }
        if now >= self.deadline.first() {
            return false;
        }
        if now < renewed.first() {
            self.deadline = renewed;
            self.watcher.send(Order::Deadline(renewed));
        }
        true
    }

    fn record_cause(&mut self, limit: Limit) {
        let key = self.lease.key().name();
        match (self.cause, limit) {
            (None, Limit::Lease) => {
                say!("cannot keep {key:?}, so the command is being terminated: {}", why_not_kept(&self.lease))
            }
            (None, Limit::MaxHold) => say!("the command for {key:?} reached --max-hold; terminating it"),
            (None, Limit::Moved) => {}
            (Some(_), _) => return,
        }
        self.cause = Some(limit);
        self.sent.extend([SIGTERM, SIGKILL]);
    }

    fn max_hold(&self) -> Mono {
        let limit = self.limits.max_hold.filter(|_| !self.reached.contains(&Limit::MaxHold));
        limit.map_or(Mono::NEVER, |limit| self.started.after(limit))
    }

    fn pause(&self) -> Duration {
        let now = self.clock.now();
        let deadline = if self.reached.contains(&Limit::Lease) { Mono::NEVER } else { self.deadline.first() };
        (deadline.since(now) / 8).clamp(POLL, LONGEST_PAUSE).min(self.max_hold().since(now))
    }
}

/// Returns the user's command and its arguments.
fn command_line(guarded: &Guarded) -> Vec<OsString> {
    let Some(script) = &guarded.script else { return guarded.command.clone() };
    let shell = env::var_os("SHELL").filter(|shell| !shell.is_empty());
    vec![shell.unwrap_or_else(|| "/bin/sh".into()), "-c".into(), script.clone()]
}

fn variables(guarded: &Guarded, lease: &Lease, tick: Option<SystemTime>) -> Vec<(&'static str, String)> {
    let token = lease.fencing_token().to_string();
    let mut variables = vec![
        ("TASKLOCK_KEY", lease.key().name().to_owned()),
        ("TASKLOCK_FULL_KEY", lease.key().as_str().to_owned()),
        (TOKENS, env_with_appended(TOKENS, &token)),
        ("TASKLOCK_TOKEN", token),
    ];
    variables.extend(tick.map(|tick| ("TASKLOCK_TICK", utc(tick))));
    if let Some((index, count)) = guarded.shard {
        variables.extend([("TASKLOCK_SHARD", index.to_string()), ("TASKLOCK_SHARDS", count.to_string())]);
    }
    variables.extend(guarded.store.clone().map(|url| ("TASKLOCK_URL", url)));
    variables
}
