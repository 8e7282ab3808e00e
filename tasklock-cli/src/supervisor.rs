//! [`Supervisor`]: the one place that receives signals, and that starts and terminates commands.
//!
//! | file | content |
//! |---|---|
//! | `phase` | what each event does in each phase |
//! | `signals` | the signals that `tasklock` receives |
//! | `program` | a command that runs: its events, and when it must end |
//! | `limits` | the times that follow from `--ttl`, `--grace` and `--on-lost` |
//! | `watcher` | starts the watcher: a second process, which is the parent of the command, and ends it even if `tasklock` cannot |
//! | `protocol`, `channel` | the messages between both processes, and their socket |
//! | `watch` | the code of the watcher: what it does when |
//! | `descendants` | how the watcher reaches all processes that the command has started |
//! | `processes`, `kills` | lists processes, and names the killed ones in the log |
//! | `spare` | starts a daemon that the watcher leaves alone |
//! | `terminal` | whether the keyboard reaches a command, and the settings that a killed one leaves |
//! | `role` | starts this program as one of these processes |
//! | `process_list` | hides the secrets in the arguments of all these processes from `ps` |
//! | `start_error` | explains why a program has not started |
//! | `first_process` | reaps orphans in a container |
//!
//! On Linux, the watcher is a *child subreaper*: it adopts every orphaned descendant. No descendant can escape, even
//! with `setsid`, `env -i` or `su -`, or when `hidepid` hides it. Unrelated processes on the machine do not slow the
//! watcher down.

mod channel;
mod descendants;
pub(crate) mod first_process;
mod kills;
mod limits;
mod phase;
pub(crate) mod process_list;
mod processes;
mod program;
mod protocol;
mod role;
mod signals;
mod spare;
mod start_error;
mod terminal;
mod watch;
mod watcher;

use std::{
    future::pending,
    pin::pin,
    sync::Arc,
    time::{Duration, SystemTime},
};

use nix::sys::signal::Signal;
use tasklock::Lease;
use tokio::{
    runtime, select,
    sync::{Notify, mpsc, oneshot},
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

pub(crate) use self::{
    limits::Limits,
    program::Outcome,
    signals::{BlockedSignals, Signals},
    spare::spare,
};
use self::{
    phase::{Action, Context, Event, Limit, Phase, Step, react},
    program::Program,
};
use crate::{
    args::{Guarded, Job},
    exit::{Failure, LOST},
    messages, outage,
};

/// After a signal, how long a job may take to finish its writes to the store.
const FINAL_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Supervisor {
    link: Link,
    signals: Signals,
    requests: mpsc::UnboundedReceiver<Request>,
    /// A request whose command has not started.
    request: Option<Request>,
    program: Option<(Program, Reply)>,
    drain: Duration,
    /// The moment of [`Event::TimeIsOver`].
    time_limit: Option<Instant>,
    interrupted: Option<Interrupted>,
}

/// What SIGINT has interrupted.
#[derive(Clone, Copy)]
enum Interrupted {
    LastCommand,
    /// A wait for the lock, for a tick, or before a retry.
    Wait,
}

/// A handle to the supervisor, for the code that uses the store.
#[derive(Clone)]
pub(crate) struct Link {
    state: tokio::sync::watch::Sender<(Phase, Context)>,
    requests: mpsc::UnboundedSender<Request>,
    /// Ends the wait of a job.
    pub(crate) stop: CancellationToken,
    /// Ends the command with its grace period, because its shard moves.
    pub(crate) shard_moved: Arc<Notify>,
}

struct Request {
    guarded: Guarded,
    lease: Lease,
    tick: Option<SystemTime>,
    reply: Reply,
}

type Reply = oneshot::Sender<Result<Outcome, Failure>>;

/// Runs the internal [`role`] that the first argument names, and returns the exit status. Returns `None` if the
/// argument names no role, as when the user has started this process.
pub(crate) fn run_internal_role() -> Option<u8> {
    let arguments: Vec<_> = process_list::arguments().skip(1).collect();
    let (name, arguments) = arguments.split_first()?;
    let watch = || runtime::Builder::new_current_thread().enable_all().build()?.block_on(watch::watch());
    Some(match name.to_str()? {
        role::WATCH => {
            watch().map_or_else(|error| Failure::new(1, format!("cannot start the command: {error}")).report(), |()| 0)
        }
        role::EXECUTE => role::execute(arguments),
        role::KEEP => spare::keep(arguments),
        role::RAISE_SIGNAL => role::interrupt(arguments),
        _ => return None,
    })
}

impl Supervisor {
    pub(crate) fn new(signals: Signals, job: Option<&Job>) -> (Self, Link) {
        let drain = job.and_then(|job| job.drain).unwrap_or_default();
        let context = Context { is_job: job.is_some(), drains: !drain.is_zero(), stopped_by: None };
        let (sender, requests) = mpsc::unbounded_channel();
        let state = tokio::sync::watch::Sender::new((Phase::Connecting, context));
        let link = Link { state, requests: sender, stop: CancellationToken::new(), shard_moved: Arc::default() };
        let supervisor = Supervisor {
            link: link.clone(),
            signals,
            requests,
            request: None,
            program: None,
            drain,
            time_limit: None,
            interrupted: None,
        };
        (supervisor, link)
    }

    /// Runs `work` until it ends, or until a signal ends it.
    pub(crate) async fn supervise<T>(&mut self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        let mut work = pin!(work);
        loop {
            let event = select! { biased; event = self.next_event() => event, ended = &mut work => return ended };
            let (phase, context) = *self.link.state.borrow();
            let step = react(phase, event, context);
            self.enter(step);
            if step.action == Action::Exit {
                if event == Event::TimeIsOver && context.is_job {
                    say!("the store does not answer, so a tick may be repeated or skipped: see `tasklock jobs`");
                }
                return Err(self.link.stop_failure());
            }
            self.perform(step.action);
        }
    }

    /// Returns the signal source, for a task that runs several commands, each with its own supervisor.
    pub(crate) fn signals(&mut self) -> &mut Signals {
        &mut self.signals
    }

    /// Terminates this process by SIGINT if SIGINT has caused this exit status. Otherwise, returns.
    pub(crate) fn pass_on_interrupt(&self, status: u8) {
        let comes_from_it = match self.interrupted {
            Some(Interrupted::LastCommand) => status == 128 + Signal::SIGINT as u8,
            Some(Interrupted::Wait) => status != 0,
            None => false,
        };
        if comes_from_it {
            messages::flush();
            role::end_by_interrupt();
        }
    }

    /// # Cancel safety
    ///
    /// No event is lost if this future is dropped.
    async fn next_event(&mut self) -> Event {
        let runs = self.program.is_some();
        let of_program = async {
            let Some((program, _)) = &mut self.program else { return pending().await };
            program.next().await
        };
        let time_limit = self.time_limit;
        select! {
            biased; // a signal that arrives while the command ends was for the command
            signal = self.signals.next() => match &mut self.program {
                Some((program, _)) => program.on_signal(signal),
                None => Event::Signal(signal),
            },
            event = of_program => event,
            Some(request) = self.requests.recv() => {
                self.request = Some(request);
                Event::Granted
            }
            () = self.link.shard_moved.notified(), if runs => Event::Limit(Limit::Moved),
            () = sleep_until(time_limit.unwrap_or_else(Instant::now)), if time_limit.is_some() => Event::TimeIsOver,
        }
    }

    fn enter(&mut self, Step { next, stop, .. }: Step) {
        let (phase, mut context) = *self.link.state.borrow();
        let is_first_stop = stop.is_some() && context.stopped_by.is_none();
        if is_first_stop {
            context.stopped_by = stop;
            if stop == Some(Signal::SIGINT) && self.program.is_none() {
                self.interrupted = Some(Interrupted::Wait);
            }
            self.link.stop.cancel();
        }
        if next != phase || is_first_stop {
            let time = match next {
                Phase::Draining => Some(self.drain),
                Phase::Waiting | Phase::Recording => context.stopped_by.map(|_| FINAL_WRITE_TIMEOUT),
                Phase::Connecting | Phase::Running | Phase::Ending => None,
            };
            self.time_limit = time.and_then(|time| Instant::now().checked_add(time));
        }
        if next == Phase::Draining && phase != next {
            let drain = humantime::format_duration(self.drain);
            say!("letting the command continue for up to {drain} after TERM; a second signal reaches it at once");
        }
        self.link.state.send_replace((next, context));
    }

    fn perform(&mut self, action: Action) {
        match (action, self.request.take(), &mut self.program) {
            (Action::Start, Some(request), _) => self.start(request),
            (Action::Refuse, Some(request), _) => _ = request.reply.send(Ok(Outcome::NotStarted)),
            (Action::SignalAll(signal), _, Some((program, _))) => program.signal_all(signal),
            (Action::SignalCommand(signal), _, Some((program, _))) => program.signal_command(signal),
            (Action::End(limit), _, Some((program, _))) => program.end(limit),
            (Action::EndChildren, _, Some((program, _))) => program.end_children(),
            (Action::LeaveChildren, _, Some((program, _))) => program.leave_children(),
            (Action::AwaitChildren, _, Some((program, _))) => program.await_children(),
            (Action::Report, ..) => self.report(),
            _ => {}
        }
    }

    fn start(&mut self, Request { guarded, lease, tick, reply }: Request) {
        match Program::start(&guarded, lease, tick) {
            Ok(program) => self.program = Some((program, reply)),
            Err(error) => {
                _ = reply.send(Err(Failure::new(1, format!("cannot start the command: {error}"))));
                self.enter(Step { action: Action::Nothing, next: Phase::Recording, stop: None });
            }
        }
    }

    fn report(&mut self) {
        let Some((program, reply)) = self.program.take() else { return };
        let (outcome, is_interrupted) = program.finish();
        self.interrupted = is_interrupted.then_some(Interrupted::LastCommand);
        _ = reply.send(Ok(match outcome {
            // Otherwise, the caller would run the command again.
            Outcome::Lost if self.link.stop.is_cancelled() => Outcome::Stopped(self.link.stop_failure().code),
            outcome => outcome,
        }));
    }
}

impl Link {
    /// Runs a command under this lease. After the return, no process of the command needs the lock.
    pub(crate) async fn run(
        &self,
        guarded: &Guarded,
        lease: &Lease,
        tick: Option<SystemTime>,
    ) -> Result<Outcome, Failure> {
        outage::end();
        let (reply, outcome) = oneshot::channel();
        _ = self.requests.send(Request { guarded: guarded.clone(), lease: lease.clone(), tick, reply });
        outcome.await.unwrap_or(Ok(Outcome::NotStarted))
    }

    /// Tells the supervisor that the caller begins to wait for a lock or for a tick.
    pub(crate) fn set_waiting(&self) {
        self.state.send_modify(|(phase, _)| {
            if matches!(phase, Phase::Connecting | Phase::Recording) {
                *phase = Phase::Waiting;
            }
        });
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.state.borrow().0 == Phase::Waiting
    }

    /// Returns the silent failure with which to exit after a stop: 128 plus the signal number, or [`LOST`] without a
    /// signal.
    pub(crate) fn stop_failure(&self) -> Failure {
        Failure::silent(self.state.borrow().1.stopped_by.map_or(LOST, |signal| 128 + signal as u8))
    }
}
