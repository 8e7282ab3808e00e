//! [`Watcher`]: the process that runs [`watch`](super::watch), as `tasklock` sees it.

use std::{
    io::{self, Write as _},
    os::{fd::OwnedFd, unix::net::UnixStream},
    process::Stdio,
    time::Duration,
};

use nix::sys::signal::{Signal, kill};
use tokio::process::{Child, Command};

use super::{mark::Mark, order::Order, role};
use crate::exit::LOST;

/// So many watchers of one command may be killed. Further ones would probably die, too.
const REPLACEMENTS: u32 = 10;
/// How long an order waits if a flood of signals has filled the socket.
const FULL_SOCKET: Duration = Duration::from_secs(1);

/// If this is dropped before the watcher has ended, the watcher kills the processes of the command.
pub(super) struct Watcher {
    process: Child,
    socket: UnixStream,
    mark: Mark,
    /// What a replacement must know: the latest order of each lasting kind.
    lasting: [Option<Order>; 3],
    replaced: u32,
}

impl Watcher {
    pub(super) fn start(mark: Mark) -> io::Result<Self> {
        let (socket, other_end) = UnixStream::pair()?;
        socket.set_write_timeout(Some(FULL_SOCKET))?;
        let mut command = Command::new(role::this_program()?);
        // With another name and process group, it survives `pkill tasklock`, Ctrl-Z, and a KILL for the group.
        command.arg0("lock-watcher").arg(role::WATCH).arg(mark.to_string()).process_group(0);
        let process = command.stdin(OwnedFd::from(other_end)).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Watcher { process, socket, mark, lasting: [None; 3], replaced: 0 })
    }

    pub(super) fn mark(&self) -> Mark {
        self.mark
    }

    pub(super) fn send(&mut self, order: Order) {
        match order {
            Order::Watch { .. } => self.lasting[0] = Some(order),
            Order::Deadline(_) | Order::End(_) => self.lasting[1] = Some(order),
            Order::Leave => self.lasting[2] = Some(order),
            Order::SignalAll(_) | Order::SignalCommand(_) => {}
        }
        // A watcher that somebody has stopped must continue. `ended` replaces a watcher that has died.
        _ = role::id_of(self.process.id()).map(|id| kill(id, Signal::SIGCONT));
        _ = self.socket.write_all(order.to_bytes().as_flattened());
    }

    /// Waits until the watcher is done. Returns whether a deadline has ended the command.
    ///
    /// # Cancel safety
    ///
    /// This future can be dropped at any time.
    pub(super) async fn ended(&mut self) -> io::Result<bool> {
        loop {
            let status = self.process.wait().await?;
            match status.code() {
                Some(code) if code == 0 || code == i32::from(LOST) => return Ok(code != 0),
                None if self.replaced < REPLACEMENTS => self.replace()?,
                _ => return Err(io::Error::other(status.to_string())),
            }
            say!("warning: the watcher of the command has ended ({status}), and tasklock has started another one");
        }
    }

    fn replace(&mut self) -> io::Result<()> {
        let lasting = self.lasting;
        *self = Watcher { replaced: self.replaced + 1, ..Watcher::start(self.mark)? };
        lasting.into_iter().flatten().for_each(|order| self.send(order));
        Ok(())
    }
}
