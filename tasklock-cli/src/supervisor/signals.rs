//! [`Signals`]: the signals to this process.

use std::{
    fs,
    future::{pending, poll_fn},
    io,
    task::Poll,
};

use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use tokio::{
    signal::unix::{self, SignalKind},
    sync::broadcast,
};

/// The signals that would end this process, and those about the terminal.
const HEARD: &[Signal] = &[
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

/// While this exists, signals wait for their handler. The system discards a signal without a handler if it is for the first process of a
/// container.
pub(crate) struct Deferred(Option<SigSet>);

impl Deferred {
    pub(crate) fn from_now() -> Self {
        Deferred(HEARD.iter().copied().collect::<SigSet>().thread_swap_mask(SigmaskHow::SIG_BLOCK).ok())
    }
}

impl Drop for Deferred {
    fn drop(&mut self) {
        _ = self.0.map(|before| before.thread_set_mask());
    }
}

pub(crate) enum Signals {
    Heard(Vec<(Signal, unix::Signal)>),
    /// Another part of this process hears the signals, and passes them to several supervisors.
    Passed(broadcast::Receiver<Signal>),
}

impl Signals {
    /// Listens for signals, also for the deferred ones. Signals that were ignored at the start, as by `nohup`, stay ignored.
    pub(crate) fn listen(_deferred: Deferred) -> io::Result<Self> {
        // If the parent of this process ignores SIGCHLD, the system would forget each exit status.
        _ = unix::signal(SignalKind::child())?;
        let ignored = ignored();
        let heard = HEARD.iter().copied().filter(|signal| ignored >> (*signal as u32 - 1) & 1 == 0);
        let listen = |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal as i32))?));
        heard.map(listen).collect::<io::Result<_>>().map(Signals::Heard)
    }

    /// Returns the next signal.
    ///
    /// # Cancel safety
    ///
    /// No signal is lost if this future is dropped.
    pub(crate) async fn next(&mut self) -> Signal {
        let streams = match self {
            Signals::Heard(streams) => streams,
            Signals::Passed(passed) => loop {
                match passed.recv().await {
                    Ok(signal) => return signal,
                    Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => return pending().await,
                }
            },
        };
        poll_fn(|cx| {
            for (signal, stream) in &mut *streams {
                if stream.poll_recv(cx).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// Only Linux says which signals are ignored.
fn ignored() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}
