//! The runtime of a [`Locker`](crate::blocking::Locker) that was made in synchronous code, or of a locker whose
//! caller has only one worker.

use std::{fmt, sync::Mutex, thread, time::Duration};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};
use tokio_util::sync::CancellationToken;

use crate::error::LockError;

/// A current-thread runtime in its own thread.
pub(crate) struct Background {
    handle: Handle,
    /// The release for which a drop's wait has timed out. Until it ends, other drops do not wait, so an outage delays
    /// the program only once.
    pub(crate) overdue_release: Mutex<Option<CancellationToken>>,
    _end: oneshot::Sender<()>,
}

impl Background {
    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    pub(crate) fn start() -> Result<Self, LockError> {
        let runtime = Builder::new_current_thread().enable_all().build().map_err(|_| LockError::NoRuntime)?;
        let handle = runtime.handle().clone();
        let (end, ended) = oneshot::channel::<()>();
        let run = move || {
            runtime.block_on(async {
                let _ = ended.await;
                // The last task ends when all locks are released, also those with a minimum hold.
                until_idle().await;
            });
        };
        thread::Builder::new().name("tasklock".to_owned()).spawn(run).map_err(|_| LockError::NoRuntime)?;
        Ok(Background { handle, overdue_release: Mutex::default(), _end: end })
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
