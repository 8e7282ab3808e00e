//! Runs one command for each shard of this machine: `shards`.

use std::{convert::Infallible, future::pending, sync::Arc, sync::OnceLock, time::Duration};

use nix::sys::signal::Signal::{self, SIGINT, SIGQUIT, SIGTERM};
use tasklock::{Locker, OnLost, locks::Shard};
use tokio::{select, sync::broadcast};
use tokio_util::sync::CancellationToken;

use crate::{
    args::{self, Guarded},
    descriptors,
    exit::Failure,
    supervisor::{Limits, Outcome, Signals, Supervisor},
};

/// As in a shell: the program cannot be executed, or does not exist.
const CANNOT_RUN: [u8; 2] = [126, 127];
/// The highest number of shards.
const MAX_SHARDS: u32 = 256;

/// What the commands of all shards share.
struct SharedState {
    guarded: Guarded,
    verbose: bool,
    signals: broadcast::Sender<Signal>,
    stop: CancellationToken,
    /// The exit status of `tasklock`, once it is to end.
    status: OnceLock<u8>,
}

/// `tasklock shards`.
pub(crate) async fn run(
    lock: &Locker,
    wanted: &args::Shards,
    signals: &mut Signals,
    verbose: bool,
) -> Result<u8, Failure> {
    // The library rejects a higher count.
    let descriptors = descriptors::raise_limit_for(wanted.count.min(MAX_SHARDS));
    let guarded = Guarded { descriptors, ..wanted.guarded.clone() };
    let stop = CancellationToken::new();
    let shared =
        Arc::new(SharedState { guarded, verbose, signals: broadcast::Sender::new(64), stop, status: OnceLock::new() });
    let mut shards = lock.shards(&wanted.key, wanted.count).ttl(Limits::of(&wanted.guarded).ttl);
    if let Some(max) = wanted.max_shards {
        shards = shards.max_shards(max);
    }
    // Each supervisor ends its command in time. The library must wait for that.
    let shards = shards.grace(Duration::MAX).on_lost(OnLost::Finish).until(shared.stop.cancelled());
    let work = shards.run_result(|shard| SharedState::supervise(shared.clone(), shard, shared.signals.subscribe()));
    select! { biased; never = shared.pass_on(signals) => match never {}, ended = work => ended? }
    Ok(shared.status.get().copied().unwrap_or(0))
}

impl SharedState {
    async fn pass_on(&self, signals: &mut Signals) -> Infallible {
        loop {
            let signal = signals.next().await;
            _ = self.signals.send(signal);
            if matches!(signal, SIGTERM | SIGINT | SIGQUIT) {
                self.end_with(128 + signal as u8);
            }
        }
    }

    fn end_with(&self, status: u8) {
        _ = self.status.set(status);
        self.stop.cancel();
    }

    /// Runs the command of a shard once. The library logs the error.
    async fn supervise(self: Arc<Self>, shard: Shard, signals: broadcast::Receiver<Signal>) -> Result<(), String> {
        let (mut supervisor, link) = Supervisor::new(Signals::Passed(signals), None);
        let guarded = Guarded { shard: Some((shard.index(), shard.count())), ..self.guarded.clone() };
        let key = shard.key().name();
        if self.verbose {
            say!("acquired {key:?} with token {}", shard.fencing_token());
        }
        let moves = async {
            shard.cancellation_token().cancelled().await;
            // Report a move, unless the lease is lost or a signal is stopping this process. The supervisor handles a
            // loss by itself, and has already forwarded that signal.
            if shard.is_held() && self.status.get().is_none_or(|status| *status < 128) {
                link.shard_moved.notify_one();
            }
            pending().await
        };
        link.set_waiting();
        let command = async {
            select! { outcome = link.run(&guarded, &shard, None) => outcome, never = moves => never }
        };
        match supervisor.supervise(command).await {
            _ if shard.cancellation_token().is_cancelled() => {
                if self.verbose && shard.is_held() {
                    say!("releasing {key:?}");
                }
            }
            Ok(Outcome::Status(status)) if CANNOT_RUN.contains(&status) => self.end_with(status),
            Ok(Outcome::Status(0)) => {
                if self.verbose {
                    say!("the command for {key:?} exited with status 0; restarting it in 2s");
                }
            }
            Ok(Outcome::Status(status)) => {
                return Err(format!("the command for {key:?} exited with status {status}"));
            }
            Ok(Outcome::TooLong | Outcome::Outlasted) => {
                return Err(format!("the command for {key:?} reached --max-hold"));
            }
            Ok(Outcome::Lost | Outcome::NotStarted | Outcome::Stopped(_)) => {}
            Err(failure) => {
                return Err(failure.message.unwrap_or_else(|| format!("the command for {key:?} failed")));
            }
        }
        Ok(())
    }
}
