//! [`Program`]: a command that runs, with its watcher.

use std::{
    env, io,
    os::unix::process::ExitStatusExt as _,
    process::{self, ExitStatus},
    time::{Duration, SystemTime},
};

use nix::sys::signal::Signal::{self, SIGCONT, SIGHUP, SIGINT, SIGPIPE, SIGQUIT, SIGTERM, SIGWINCH};
use tasklock::{
    Lease, LockError,
    backend::{Clock, Mono},
};
use tokio::{
    process::{Child, Command},
    select,
    time::sleep,
};

use super::{
    family::{self, Family, KILLED},
    limits::Limits,
    mark::{MARKS, Mark},
    order::{Order, Times},
    phase::{Event, Limit},
    role,
    watcher::Watcher,
};
use crate::{
    args::{Guarded, OnLost},
    nesting::TOKENS,
    terminal::Terminal,
    tick::utc,
};

/// The keyboard may have sent its signal before the command existed.
const STARTS: Duration = Duration::from_millis(100);
/// The watcher learns of a renewal within this time, and sooner if the deadline is near.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// How a command has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// As in a shell: the exit status, or 128 and the number of a signal.
    Status(u8),
    TooLong,
    /// The command was ended before another one could have its lock.
    Lost,
    /// A signal has ended `tasklock` before the command began.
    NotStarted,
}

pub(super) struct Program {
    process: Child,
    watcher: Watcher,
    lease: Lease,
    limits: Limits,
    terminal: Option<Terminal>,
    clock: Clock,
    started: Mono,
    /// The times that follow from the lease. They no longer change after `Limit::Lease`.
    deadline: Times,
    /// The times after the decision to end all processes.
    end: Option<Times>,
    /// The limits that were reached, in their order.
    reached: Vec<Limit>,
    /// The limit that has ended the command.
    cause: Option<Limit>,
    /// The latest signal for the command that may end it, and when it came.
    heard: Option<(Signal, Mono)>,
    status: Option<ExitStatus>,
    is_watched: bool,
    /// When to say that KILL has had no effect. It counts from when `tasklock`, which may have been stopped, finds KILL due.
    warn_at: Option<Mono>,
}

impl Program {
    /// Starts a command, which knows its lock by environment variables.
    pub(super) fn start(guarded: &Guarded, limits: Limits, lease: Lease, tick: Option<SystemTime>) -> io::Result<Self> {
        let (clock, terminal) = (Clock::current(), Terminal::open());
        let mut watcher = Watcher::start(Mark::fresh())?;
        let mut deadline = limits.of_lease(&lease, clock);
        if !limits.has_time(&lease) {
            deadline.term = Mono::NEVER; // after a slow grant, a renewal is on its way
        }
        watcher.send(Order::Deadline(deadline));

        let mut command = Command::new(role::this_program()?);
        let (mark, latest) = (watcher.mark().to_string(), deadline.first().as_nanos().to_string());
        command.args([role::EXECUTE, &process::id().to_string(), &mark, &latest]);
        describe(&mut command, guarded, &lease, tick);
        append(&mut command, MARKS, &mark);
        if terminal.is_none() {
            command.process_group(0);
        }
        let process = command.spawn()?;
        watcher.send(Order::Watch { command: role::id_of(process.id())?, has_group: terminal.is_none() });
        Ok(Program {
            process,
            watcher,
            lease,
            limits,
            terminal,
            clock,
            started: clock.now(),
            deadline,
            end: None,
            reached: Vec::new(),
            cause: None,
            heard: None,
            status: None,
            is_watched: true,
            warn_at: None,
        })
    }

    /// Returns the next event. Meanwhile, sends each new deadline to the watcher.
    ///
    /// # Cancel safety
    ///
    /// No event is lost if this future is dropped.
    pub(super) async fn next(&mut self) -> io::Result<Event> {
        loop {
            if let Some(event) = self.find_event()? {
                return Ok(event);
            }
            let (pause, notices_loss) = (self.pause(), !self.reached.contains(&Limit::Lease));
            select! {
                ended = self.process.wait(), if self.status.is_none() => ended.map(drop)?,
                was_overdue = self.watcher.ended(), if self.is_watched => self.watcher_ended(was_overdue)?,
                _ = self.lease.ended(), if notices_loss => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// Returns the event for a signal that `tasklock` has received.
    pub(super) fn hear(&mut self, signal: Signal) -> Event {
        let now = self.clock.now();
        let command = role::id_of(self.process.id()).ok();
        let is_of_terminal =
            now.since(self.started) >= STARTS && self.terminal.as_ref().is_some_and(|it| it.reaches(command));
        if matches!(signal, SIGHUP | SIGINT | SIGQUIT) && self.heard.is_none_or(|(earlier, _)| earlier != SIGTERM) {
            self.heard = Some((signal, now));
        }
        match signal {
            SIGINT | SIGQUIT | SIGWINCH | SIGCONT if is_of_terminal => Event::Keyboard(signal),
            _ => Event::Signal(signal),
        }
    }

    pub(super) fn order(&mut self, order: Order) {
        if order == Order::SignalAll(SIGTERM) {
            self.heard = Some((SIGTERM, self.clock.now()));
        }
        self.watcher.send(order);
    }

    pub(super) fn end(&mut self, limit: Limit) {
        if self.status.is_none() {
            self.blame(limit);
        }
        self.end_at(match limit {
            Limit::MaxHold | Limit::Moved => self.limits.with_grace(self.clock.now()),
            Limit::Lease => self.deadline,
        });
    }

    /// Gives the processes that the command has left behind the grace period. Many programs take a second signal as an order to
    /// stop cleaning up. But the background jobs of a script ignore INT and QUIT, so they need TERM at last.
    pub(super) fn end_children(&mut self) {
        let times = self.limits.with_grace(self.clock.now());
        // A signal for the whole group can end the command before `tasklock` hears it.
        let fatal = self.status.and_then(|status| Signal::try_from(status.signal()?).ok());
        let term = match (self.heard.map(|(signal, _)| signal), fatal) {
            (Some(SIGTERM), _) => Mono::NEVER,
            (Some(SIGINT | SIGQUIT), _) | (_, Some(SIGINT | SIGQUIT | SIGTERM)) => {
                times.term.after(self.limits.grace / 2)
            }
            _ => times.term,
        };
        self.end_at(Times { term, ..times });
    }

    /// Returns how the command has ended, and whether SIGINT has ended it.
    pub(super) fn finish(self) -> (Outcome, bool) {
        let signal = self.status.and_then(|status| status.signal());
        if let Some(terminal) = self.terminal.filter(|_| signal.is_some() || self.cause.is_some()) {
            terminal.restore();
        }
        let code = self.status.and_then(|status| status.code()).or(signal.map(|signal| 128 + signal));
        let outcome = match self.cause {
            Some(Limit::Lease) => Outcome::Lost,
            Some(Limit::MaxHold) => Outcome::TooLong,
            Some(Limit::Moved) | None => Outcome::Status(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)),
        };
        (outcome, signal == Some(SIGINT as i32))
    }

    /// Without a watcher, this process kills the processes itself.
    pub(super) fn kill(self) {
        let mut family = Family::new(self.watcher.mark());
        if let Ok(command) = role::id_of(self.process.id()) {
            family.add_command(command, self.terminal.is_none());
        }
        family.kill();
    }

    fn find_event(&mut self) -> io::Result<Option<Event>> {
        // This comes first: a command that has ended by itself while `tasklock` was stopped has done its work.
        if self.status.is_none()
            && let Some(status) = self.process.try_wait()?
        {
            self.status = Some(status);
            let was_signalled = self.heard.is_some_and(|(_, at)| self.clock.now() <= at.after(self.limits.grace));
            let by_signal = was_signalled || status.signal().is_some_and(|signal| signal != SIGPIPE as i32);
            return Ok(Some(Event::CommandEnded { by_signal }));
        }
        if self.status.is_some() && !self.is_watched {
            return Ok(Some(Event::AllEnded));
        }
        if !self.reached.contains(&Limit::Lease) && !self.follow_lease() {
            self.reached.push(Limit::Lease);
            if self.limits.on_lost != OnLost::Keep {
                return Ok(Some(Event::Limit(Limit::Lease)));
            }
            say!("lost {:?}, and the command continues", self.lease.key().name());
        }
        let now = self.clock.now();
        if now >= self.max_hold() {
            self.reached.push(Limit::MaxHold);
            return Ok(Some(Event::Limit(Limit::MaxHold)));
        }
        if now >= self.times().kill && now >= *self.warn_at.get_or_insert(now.after(KILLED)) {
            self.warn_at = Some(Mono::NEVER);
            say!("cannot end the command, which may belong to another user: tasklock waits for its end");
        }
        Ok(None)
    }

    /// Sends the present deadline to the watcher. Returns `false` if the lease is lost, or if the renewal has come too late.
    fn follow_lease(&mut self) -> bool {
        let (renewed, now) = (self.limits.of_lease(&self.lease, self.clock), self.clock.now());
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
            self.send_times();
        }
        true
    }

    fn watcher_ended(&mut self, was_overdue: io::Result<bool>) -> io::Result<()> {
        self.is_watched = false;
        if was_overdue? {
            self.blame(Limit::Lease);
        }
        Ok(())
    }

    fn blame(&mut self, limit: Limit) {
        let key = self.lease.key().name();
        match (self.cause, limit) {
            (None, Limit::Lease) => say!("cannot keep {key:?}, and ends the command"),
            (None, Limit::MaxHold) => say!("the command of {key:?} has reached --max-hold, and is ended"),
            (None, Limit::Moved) => {}
            (Some(_), _) => return,
        }
        self.cause = Some(limit);
    }

    fn end_at(&mut self, times: Times) {
        self.end = Some(self.end.unwrap_or(Times::NEVER).earliest(times));
        self.send_times();
    }

    fn send_times(&mut self) {
        self.watcher.send(if self.end.is_some() { Order::End(self.times()) } else { Order::Deadline(self.times()) });
    }

    fn times(&self) -> Times {
        self.deadline.earliest(self.end.unwrap_or(Times::NEVER))
    }

    fn max_hold(&self) -> Mono {
        let limit = self.limits.max_hold.filter(|_| self.status.is_none() && !self.reached.contains(&Limit::MaxHold));
        limit.map_or(Mono::NEVER, |limit| self.started.after(limit))
    }

    fn pause(&self) -> Duration {
        let now = self.clock.now();
        (self.deadline.first().since(now) / 8).clamp(family::LOOK, LONGEST_PAUSE).min(self.max_hold().since(now))
    }
}

/// Adds the arguments and the variables of the user's command.
fn describe(command: &mut Command, guarded: &Guarded, lease: &Lease, tick: Option<SystemTime>) {
    command.args(&guarded.command);
    if let Some(script) = &guarded.script {
        let shell = env::var_os("SHELL").filter(|shell| !shell.is_empty());
        command.arg(shell.unwrap_or_else(|| "/bin/sh".into())).arg("-c").arg(script);
    }
    let token = lease.fencing_token().to_string();
    command.env("TASKLOCK_KEY", lease.key().name()).env("TASKLOCK_TOKEN", &token);
    command.env("TASKLOCK_FULL_KEY", lease.key().as_str());
    command.envs(tick.map(|tick| ("TASKLOCK_TICK", utc(tick))));
    if let Some((index, count)) = guarded.shard {
        command.env("TASKLOCK_SHARD", index.to_string()).env("TASKLOCK_SHARDS", count.to_string());
    }
    command.envs(guarded.store.as_ref().map(|url| ("TASKLOCK_URL", url)));
    append(command, TOKENS, &token);
}

/// Adds a word to a variable that has one word for each outer `tasklock`.
fn append(command: &mut Command, variable: &str, word: &str) {
    command.env(variable, env::var(variable).map_or_else(|_| word.to_owned(), |outer| format!("{outer} {word}")));
}
