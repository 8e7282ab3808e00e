//! [`Signals`]: the signals to this process.

use std::{
    collections::HashMap,
    fs,
    future::{pending, poll_fn},
    io,
    sync::LazyLock,
    task::Poll,
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{SigSet, SigmaskHow, Signal},
    unistd::Pid,
};
use tokio::{
    select,
    signal::unix::{self, SignalKind},
    sync::broadcast,
};

use super::role;

/// The signals that would end this process, and those about the terminal.
pub(super) const HANDLED: &[Signal] = &[
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGALRM,
    Signal::SIGVTALRM,
    Signal::SIGPROF,
    Signal::SIGIO,
    #[cfg(target_os = "linux")]
    Signal::SIGPWR,
    Signal::SIGWINCH,
    Signal::SIGCONT,
];

/// Within this time, equal signals that arrive by different routes count as one. A service manager may signal every
/// process of the service, including each watcher, which then forwards a duplicate.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(1);

static FORWARDED: LazyLock<broadcast::Sender<(Signal, Route)>> = LazyLock::new(|| broadcast::Sender::new(64));

#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Direct,
    /// Through the watcher of this command.
    Watcher(Option<Pid>),
}

/// Delivers a signal that the watcher of `command` has received to the listener of this process.
pub(super) fn forward(signal: Signal, command: Option<Pid>) {
    _ = FORWARDED.send((signal, Route::Watcher(command)));
}

/// A guard that blocks the handled signals, so that they stay pending until their handlers are installed. The kernel
/// discards a signal without a handler if it is for the first process of a container.
pub(crate) struct BlockedSignals(Option<SigSet>);

impl BlockedSignals {
    pub(crate) fn from_now() -> Self {
        BlockedSignals(HANDLED.iter().copied().collect::<SigSet>().thread_swap_mask(SigmaskHow::SIG_BLOCK).ok())
    }
}

impl Drop for BlockedSignals {
    fn drop(&mut self) {
        _ = self.0.map(|before| before.thread_set_mask());
    }
}

pub(crate) enum Signals {
    Listening(Listener),
    /// Another part of this process hears the signals, and passes them to several supervisors.
    Passed(broadcast::Receiver<Signal>),
}

pub(crate) struct Listener {
    streams: Vec<(Signal, unix::Signal)>,
    forwarded: broadcast::Receiver<(Signal, Route)>,
    /// The last signal of each kind that was no copy.
    last: HashMap<Signal, (Route, Instant)>,
}

impl Signals {
    /// Listens for signals, also for the blocked ones. Signals that were ignored at the start, as by `nohup`, stay
    /// ignored.
    pub(crate) fn listen(_blocked: BlockedSignals) -> io::Result<Self> {
        // If the parent of this process ignores SIGCHLD, the system would forget each exit status.
        _ = unix::signal(SignalKind::child())?;
        let ignored = ignored();
        let handled = HANDLED.iter().copied().filter(|signal| !ignored.contains(*signal));
        let listen = |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal as i32))?));
        let streams = handled.map(listen).collect::<io::Result<_>>()?;
        Ok(Signals::Listening(Listener { streams, forwarded: FORWARDED.subscribe(), last: HashMap::new() }))
    }

    /// Returns the next signal.
    ///
    /// # Cancel safety
    ///
    /// No signal is lost if this future is dropped.
    pub(crate) async fn next(&mut self) -> Signal {
        match self {
            Signals::Listening(listener) => listener.next().await,
            Signals::Passed(passed) => next_of(passed).await,
        }
    }
}

impl Listener {
    async fn next(&mut self) -> Signal {
        loop {
            let direct = poll_fn(|cx| {
                for (signal, stream) in &mut self.streams {
                    if stream.poll_recv(cx).is_ready() {
                        return Poll::Ready((*signal, Route::Direct));
                    }
                }
                Poll::Pending
            });
            let (signal, route) = select! { biased; it = direct => it, it = next_of(&mut self.forwarded) => it };
            let is_copy =
                self.last.get(&signal).is_some_and(|(first, at)| *first != route && at.elapsed() < DUPLICATE_WINDOW);
            if !is_copy {
                self.last.insert(signal, (route, Instant::now()));
                return signal;
            }
        }
    }
}

async fn next_of<T: Clone>(receiver: &mut broadcast::Receiver<T>) -> T {
    loop {
        match receiver.recv().await {
            Ok(signal) => return signal,
            Err(broadcast::error::RecvError::Lagged(_)) => {}
            Err(broadcast::error::RecvError::Closed) => return pending().await,
        }
    }
}

/// Returns the signals that this process ignores. Only Linux lists them. Elsewhere, each test starts a process, so only
/// two are tested: HUP, which `nohup` ignores, and INT, which the background jobs of a script ignore.
fn ignored() -> SigSet {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    match mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()) {
        Some(mask) => HANDLED.iter().copied().filter(|signal| mask >> (*signal as u32 - 1) & 1 == 1).collect(),
        None => [Signal::SIGHUP, Signal::SIGINT].into_iter().filter(|signal| role::is_ignored(*signal)).collect(),
    }
}
