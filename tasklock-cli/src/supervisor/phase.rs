//! [`react`]: what each event does in each phase. The manual's page "CLI reference" describes the effects for users.
//!
//! | event | connecting | waiting | running | draining | ending | recording |
//! |---|---|---|---|---|---|---|
//! | TERM, INT or QUIT | exit | record | pass to all | pass to all | pass to all | record |
//! | TERM, with `--drain` | exit | record | drain | pass to all | pass to all | record |
//! | HUP | exit | record | pass to command | pass to command | pass to command | record |
//! | another signal | – | – | pass to command | pass to command | pass to command | – |
//! | the time of `--drain`, or the 5 s to record, are over | – | exit | – | pass to all | – | exit |
//! | a lost lock, or `--max-hold` | – | – | end all | end all | end all | – |
//! | the command exits | – | – | leave children | leave children | end children | – |
//! | the command exits, and leaves background work | – | – | await children | await children | end children | – |
//! | a signal ends the command | – | – | end children | end children | end children | – |

use nix::sys::signal::Signal::{self, SIGHUP, SIGINT, SIGQUIT, SIGTERM};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    Connecting,
    /// Waiting for the lock, or for a tick.
    Waiting,
    Running,
    /// The command runs, and a TERM is held back.
    Draining,
    /// The lock is kept until all processes of the command have ended.
    Ending,
    /// A job writes its result to the store.
    Recording,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Event {
    Signal(Signal),
    /// A signal that the terminal has sent to the command, too.
    Keyboard(Signal),
    /// The command has its lock.
    Granted,
    /// The time of `--drain`, or for the last writes of a job, is over.
    TimeIsOver,
    Limit(Limit),
    CommandEnded(Leftovers),
    /// The watcher has nothing left to do.
    AllEnded,
}

/// What becomes of the processes that a command leaves behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Leftovers {
    Stay,
    /// The processes in the command's session count as the command, until they have ended.
    Await,
    /// A signal has ended the command, or the command of a leader or shard has failed.
    End,
}

/// Why `tasklock` ends a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Limit {
    /// The lock is lost, or nearly lost.
    Lease,
    MaxHold,
    /// The shard of the command moves to another machine.
    Moved,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Nothing,
    Exit,
    Start,
    /// Does not start the command.
    Refuse,
    /// With `--signal-command-only`, the watcher spares the children while the command runs.
    SignalAll(Signal),
    SignalCommand(Signal),
    /// Sends TERM and KILL to all processes.
    End(Limit),
    /// Ends the processes that the command has left behind.
    EndChildren,
    /// Lets the processes that the command has left behind keep running.
    LeaveChildren,
    /// As `LeaveChildren`, after the background work has ended.
    AwaitChildren,
    /// Tells the caller how the command has ended.
    Report,
}

/// The inputs of [`react`] other than the phase and the event.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Context {
    /// `once` or `schedule`.
    pub(super) is_job: bool,
    /// `--drain`.
    pub(super) drains: bool,
    pub(super) stopped_by: Option<Signal>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Step {
    pub(super) action: Action,
    pub(super) next: Phase,
    /// This signal ends `tasklock` later: it waits for no further lock, tick or retry.
    pub(super) stop: Option<Signal>,
}

pub(super) fn react(phase: Phase, event: Event, context: Context) -> Step {
    use Phase::{Connecting, Draining, Ending, Recording, Running, Waiting};
    let step = |action, next| Step { action, next, stop: None };
    let stop = |signal, action, next| Step { action, next, stop: Some(signal) };
    // Many programs continue after INT or QUIT, and a leader then stays a candidate.
    let stop_job = |signal, action, next| Step { action, next, stop: context.is_job.then_some(signal) };
    match (phase, event) {
        (Connecting | Waiting | Recording, Event::Signal(signal @ (SIGTERM | SIGINT | SIGQUIT | SIGHUP))) => {
            let may_write = phase == Recording || phase == Waiting && context.is_job;
            stop(signal, if may_write { Action::Nothing } else { Action::Exit }, phase)
        }
        (Waiting | Recording, Event::TimeIsOver) => step(Action::Exit, phase),
        (Waiting | Recording, Event::Granted) => match context.stopped_by {
            None => step(Action::Start, Running),
            // Start despite the TERM: with `--at-most-once` the tick is already recorded, so no other instance would
            // run it.
            Some(SIGTERM) if context.drains => step(Action::Start, Draining),
            Some(_) => step(Action::Refuse, Recording),
        },

        (Running, Event::Signal(SIGTERM)) if context.drains => stop(SIGTERM, Action::Nothing, Draining),
        (Running | Draining | Ending, Event::Signal(signal)) => match signal {
            SIGTERM => stop(signal, Action::SignalAll(signal), Ending),
            SIGINT | SIGQUIT => stop_job(signal, Action::SignalAll(signal), Ending),
            // For example, a service reads its settings again after HUP, but its children would end.
            _ => step(Action::SignalCommand(signal), phase),
        },
        (Running | Draining | Ending, Event::Keyboard(signal @ (SIGINT | SIGQUIT))) => {
            stop_job(signal, Action::Nothing, phase)
        }
        (Draining, Event::TimeIsOver) => step(Action::SignalAll(SIGTERM), Ending),
        (Running | Draining | Ending, Event::Limit(limit)) => step(Action::End(limit), Ending),

        (Running | Draining, Event::CommandEnded(Leftovers::Stay)) => step(Action::LeaveChildren, Ending),
        (Running | Draining, Event::CommandEnded(Leftovers::Await)) => step(Action::AwaitChildren, phase),
        (Running | Draining | Ending, Event::CommandEnded(_)) => step(Action::EndChildren, Ending),
        (Running | Draining | Ending, Event::AllEnded) => step(Action::Report, Recording),
        _ => step(Action::Nothing, phase),
    }
}

#[cfg(test)]
mod tests {
    use super::{Phase::*, *};

    const JOB: Context = Context { is_job: true, drains: false, stopped_by: None };

    /// A cell of the table in the header.
    fn cell(phase: Phase, event: Event, context: Context) -> &'static str {
        match react(phase, event, context) {
            Step { action: Action::Exit, .. } => "exit",
            Step { action: Action::Nothing, next: Draining, stop: Some(_) } => "drain",
            Step { action: Action::Nothing, stop: Some(_), .. } => "record",
            Step { action: Action::Nothing, .. } => "–",
            Step { action: Action::SignalAll(_), .. } => "pass to all",
            Step { action: Action::SignalCommand(_), .. } => "pass to command",
            Step { action: Action::End(_), .. } => "end all",
            Step { action: Action::EndChildren, .. } => "end children",
            Step { action: Action::LeaveChildren, .. } => "leave children",
            Step { action: Action::AwaitChildren, .. } => "await children",
            step => panic!("the table has no word for {step:?}"),
        }
    }

    #[test]
    fn the_header_shows_the_reactions() {
        let signals = |signals: &[Signal]| signals.iter().copied().map(Event::Signal).collect::<Vec<_>>();
        let rows = [
            ("TERM, INT or QUIT", signals(&[SIGTERM, SIGINT, SIGQUIT]), JOB),
            ("TERM, with `--drain`", signals(&[SIGTERM]), Context { drains: true, ..JOB }),
            ("HUP", signals(&[SIGHUP]), JOB),
            ("another signal", signals(&[Signal::SIGUSR1, Signal::SIGWINCH, Signal::SIGCONT]), JOB),
            ("the time of `--drain`, or the 5 s to record, are over", vec![Event::TimeIsOver], JOB),
            ("a lost lock, or `--max-hold`", vec![Event::Limit(Limit::Lease), Event::Limit(Limit::MaxHold)], JOB),
            ("the command exits", vec![Event::CommandEnded(Leftovers::Stay)], JOB),
            ("the command exits, and leaves background work", vec![Event::CommandEnded(Leftovers::Await)], JOB),
            ("a signal ends the command", vec![Event::CommandEnded(Leftovers::End)], JOB),
        ];
        let header: Vec<_> = include_str!("phase.rs").lines().filter_map(|line| line.strip_prefix("//! ")).collect();
        assert!(header.contains(&"| event | connecting | waiting | running | draining | ending | recording |"));
        for (name, events, context) in rows {
            for event in events {
                let cells =
                    [Connecting, Waiting, Running, Draining, Ending, Recording].map(|it| cell(it, event, context));
                let row = format!("| {name} | {} |", cells.join(" | "));
                assert!(header.contains(&row.as_str()), "the header lacks this row for {event:?}:\n{row}");
            }
        }
    }

    #[test]
    fn only_a_job_that_drains_starts_after_a_signal() {
        let action =
            |drains, signal| react(Waiting, Event::Granted, Context { drains, stopped_by: signal, ..JOB }).action;
        assert_eq!([action(false, None), action(true, Some(SIGTERM))], [Action::Start; 2]);
        assert_eq!([action(false, Some(SIGTERM)), action(true, Some(SIGINT))], [Action::Refuse; 2]);
    }
}
