//! The runtime of a [`Locker`](crate::blocking::Locker) that was made in synchronous code, or of a locker whose
//! caller has only one worker.

use std::{
    convert::Infallible,
    fmt,
    sync::{Mutex, OnceLock, mpsc},
    thread,
    time::{Duration, Instant},
};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};
use tokio_util::sync::CancellationToken;

use crate::{error::lock_error::LockError, policy::time_limits::CLEANUP_WAIT, runtime::mutex::lock};

/// A current-thread runtime in its own thread.
pub(crate) struct Background {
    handle: Handle,
    /// The release for which a drop's wait has timed out. Until it ends, other drops do not wait, so an outage delays
    /// the program only once.
    pub(crate) overdue_release: Mutex<Option<CancellationToken>>,
    /// Set when the drop of the locker's last guard or clone begins to wait for releases. The wait of a blocking guard
    /// follows that one, and has the same deadline.
    pub(crate) last_drop_deadline: OnceLock<Instant>,
    _end: oneshot::Sender<()>,
}

impl Background {
    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Whether a dropped guard has waited in vain for a release that is still in flight.
    pub(crate) fn has_overdue_release(&self) -> bool {
        lock(&self.overdue_release).as_ref().is_some_and(|ended| !ended.is_cancelled())
    }

    pub(crate) fn start() -> Result<Self, LockError> {
        Self::until(CancellationToken::new(), ())
    }

    /// Starts a runtime that ends with `caller`, as a locker on that runtime would. Otherwise, it would release the locks
    /// of dropped bodies while their blocking work continues.
    pub(crate) fn start_beside(caller: &Handle) -> Result<Self, LockError> {
        let stop = CancellationToken::new();
        let (runs, has_ended) = mpsc::channel();
        // `runs` is dropped first, so the task below never blocks if the thread ends by itself.
        let background = Self::until(stop.clone(), (runs, stop.clone().drop_guard()))?;
        let stop_on_drop = StopOnDrop { stop: stop.clone(), has_ended };
        caller.spawn(async move {
            let _stop_on_drop = stop_on_drop;
            stop.cancelled().await;
        });
        Ok(background)
    }

    /// Starts a runtime that ends with `stop` at the latest. Its thread drops `witness` after all tasks.
    fn until(stop: CancellationToken, witness: impl Send + 'static) -> Result<Self, LockError> {
        let runtime = Builder::new_current_thread().enable_all().build().map_err(|_| LockError::NoRuntime)?;
        let handle = runtime.handle().clone();
        let (end, ended) = oneshot::channel::<()>();
        let run = move || {
            runtime.block_on(stop.run_until_cancelled(async {
                let _ = ended.await;
                // The last task ends when all locks are released, also those with a minimum hold.
                until_idle().await;
            }));
            runtime.shutdown_background();
            drop(witness);
        };
        thread::Builder::new().name("tasklock".to_owned()).spawn(run).map_err(|_| LockError::NoRuntime)?;
        Ok(Background { handle, overdue_release: Mutex::default(), last_drop_deadline: OnceLock::new(), _end: end })
    }
}

/// Ends a background thread when the caller's runtime drops its tasks. It waits, so that the locker has stopped by the
/// time that runtime is gone.
struct StopOnDrop {
    stop: CancellationToken,
    has_ended: mpsc::Receiver<Infallible>,
}

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.stop.cancel();
        _ = self.has_ended.recv_timeout(CLEANUP_WAIT);
    }
}

/// Tokio has no signal for the end of its last task, so this function polls. The pauses grow, because a task may run
/// for hours.
async fn until_idle() {
    let mut pause = Duration::from_millis(2);
    while Handle::current().metrics().num_alive_tasks() > 0 {
        tokio::time::sleep(pause).await;
        pause = Duration::from_secs(1).min(pause * 2);
    }
}

impl fmt::Debug for Background {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Background")
    }
}
