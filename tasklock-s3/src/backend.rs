//! [`S3Store`]: the adapter, and its checks at `connect`.

use std::{env, fmt, sync::Arc, time::Duration};

use tasklock_core::{
    __private::connect::{Pauses, warn},
    LockError,
    backend::{Advice, BackendError, StepResult},
};
use tasklock_record::{Page, Record, RecordLock, RecordStore, Reply, Stored, Write};
use tokio::{runtime::Handle, time::timeout};

use crate::{
    config::S3Config,
    connection::Connection,
    error::{Action, is_denied},
    layout::MISSING,
};

/// The longest time for the first reply, with the keys of a role.
const FIRST_REPLY: Duration = Duration::from_secs(15);

/// Locks in a bucket. [`S3Config::connect`] returns this backend.
pub type S3Lock = RecordLock<S3Store>;

/// The records in one folder of a bucket. Clones share their connections.
#[derive(Clone)]
pub struct S3Store(Arc<Connection>);

impl S3Config {
    /// Connects, and checks that the server obeys the conditions of writes. A client that may only read gets a warning instead.
    ///
    /// # Errors
    ///
    /// - [`LockError::InvalidOption`] if the region is unknown, or if region or endpoint is invalid.
    /// - [`LockError::Backend`] if the server cannot be reached or ignores conditions, or if keys, bucket or rights are missing.
    /// - [`LockError::NoRuntime`] outside a tokio runtime.
    pub async fn connect(self) -> Result<S3Lock, LockError> {
        Handle::try_current().map_err(|_| LockError::NoRuntime)?;
        let settings = self.settings(&|name| env::var(name).ok().filter(|value| !value.is_empty()))?;
        let connection = Connection::new(settings)?;
        let silent = |_| BackendError::transient(format!("S3 at {} does not answer", connection.subject.host));
        timeout(FIRST_REPLY, connection.read(MISSING)).await.map_err(silent)??;

        let lock = RecordLock::new(S3Store(Arc::new(connection)), self.options);
        let (mut pauses, mut attempts) = (Pauses::new(Duration::from_millis(200), Duration::from_secs(1)), 1..3);
        loop {
            match lock.check_conditions().await {
                Ok(()) => return Ok(lock),
                // A client that may write but not read could lock on a server that it has not checked.
                Err(error) if is_denied(Action::Write, &error) => {
                    warn(format_args!("this client cannot acquire locks, and has not checked the server: {error}"));
                    return Ok(lock);
                }
                Err(error) if error.is_retryable() && attempts.next().is_some() => pauses.wait().await,
                Err(error) => return Err(error.into()),
            }
        }
    }
}

impl RecordStore for S3Store {
    /// The `ETag`.
    type Version = String;

    const NAME: &'static str = "s3";

    async fn read(&self, key: &str) -> StepResult<Reply<Option<Stored<String>>>> {
        self.0.read(key).await
    }

    async fn create(&self, record: &Record) -> StepResult<Reply<Write<String>>> {
        self.0.write(record, None).await
    }

    async fn replace(&self, record: &Record, version: &String) -> StepResult<Reply<Write<String>>> {
        self.0.write(record, Some(version)).await
    }

    async fn list(&self, prefix: &str, from: Option<&str>) -> StepResult<Page> {
        self.0.list(prefix, from).await
    }

    async fn advice(&self) -> StepResult<Vec<Advice>> {
        self.0.advice().await
    }

    async fn close(&self) {
        self.0.close();
    }
}

impl fmt::Debug for S3Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "S3Store({} at {})", self.0.subject.place, self.0.subject.host)
    }
}
