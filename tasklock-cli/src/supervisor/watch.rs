//! The code of the watcher: a second process, which sends all signals to the processes of a command.
//!
//! It needs no store, no terminal and no runtime. So it keeps its times while `tasklock` is stopped or blocked. If its socket closes,
//! `tasklock` has died, and the watcher kills all processes.

use std::{
    io::{self, ErrorKind, Read as _},
    os::{fd::AsFd as _, unix::net::UnixStream},
    time::Duration,
};

use nix::sys::signal::{SigSet, Signal};
use tasklock::backend::{Clock, Mono};

use super::{
    family::{self, Family},
    mark::Mark,
    order::{Bytes, Order, Times},
};
use crate::exit::LOST;

/// A timer does not count the time in which the machine sleeps, but a lease does.
const LONGEST_SLEEP: Duration = Duration::from_millis(250);
/// More orders than a socket holds, so that one read finds the latest deadline.
const ORDERS: usize = 1024;

struct Watch {
    family: Family,
    times: Times,
    state: State,
    has_sent_term: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Watching,
    Ending,
    /// A deadline has come while the command ran. Its exit status then says nothing about its work.
    Overdue,
    Dismissed,
}

/// Returns the exit status: [`LOST`] if a deadline has ended the command.
pub(super) fn watch(mark: Mark) -> io::Result<u8> {
    // A service manager may send its TERM to every process of the service.
    SigSet::all().thread_block()?;
    #[cfg(target_os = "linux")]
    nix::sys::prctl::set_name(c"lock-watcher")?;
    let (mut socket, clock) = (UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?), Clock::current());
    let mut watch =
        Watch { family: Family::new(mark), times: Times::NEVER, state: State::Watching, has_sent_term: false };
    loop {
        let Some(orders) = receive(&mut socket, watch.pause(clock.now())) else {
            watch.family.kill();
            return Ok(LOST);
        };
        orders.into_iter().for_each(|order| watch.obey(order));
        if let Some(status) = watch.act(clock.now()) {
            return Ok(status);
        }
    }
}

/// Returns `None` if `tasklock` has died.
fn receive(socket: &mut UnixStream, longest: Duration) -> Option<Vec<Order>> {
    let mut orders = [Bytes::default(); ORDERS];
    // macOS refuses this option after the other end has closed. The read then returns at once.
    _ = socket.set_read_timeout(Some(longest.max(Duration::from_millis(1))));
    match socket.read(orders.as_flattened_mut().as_flattened_mut()) {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Some(Vec::new()),
        Ok(0) | Err(_) => None,
        Ok(length) => {
            Some(orders[..length / size_of::<Bytes>()].iter().copied().filter_map(Order::from_bytes).collect())
        }
    }
}

impl Watch {
    fn pause(&self, now: Mono) -> Duration {
        if self.state == State::Watching { self.times.first().since(now).min(LONGEST_SLEEP) } else { family::LOOK }
    }

    fn obey(&mut self, order: Order) {
        match (self.state, order) {
            (State::Dismissed, _) => {}
            (_, Order::Watch { command, has_group }) => self.family.add_command(command, has_group),
            (_, Order::SignalAll(signal)) => self.family.pass_on(signal),
            (_, Order::SignalCommand(signal)) => self.family.signal_command(signal),
            (State::Watching, Order::Deadline(times)) => self.times = times,
            (State::Watching, Order::Leave) => self.state = State::Dismissed,
            (State::Watching | State::Ending, Order::End(times)) => (self.state, self.times) = (State::Ending, times),
            (State::Overdue, Order::End(times)) => self.times = self.times.earliest(times),
            (State::Ending | State::Overdue, Order::Deadline(_) | Order::Leave) => {}
        }
    }

    /// Returns the exit status if nothing is left to do.
    fn act(&mut self, now: Mono) -> Option<u8> {
        match self.state {
            State::Dismissed => return Some(0),
            State::Watching if now < self.times.first() => return None,
            State::Watching if self.family.command_has_ended() => self.state = State::Ending,
            State::Watching => self.state = State::Overdue,
            State::Ending | State::Overdue => {}
        }
        if now >= self.times.kill {
            self.family.kill();
        } else if now >= self.times.term && !self.has_sent_term {
            self.family.signal(Signal::SIGTERM);
            self.has_sent_term = true;
        }
        (!self.family.is_alive()).then_some(if self.state == State::Overdue { LOST } else { 0 })
    }
}
