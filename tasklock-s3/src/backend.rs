//! [`S3Store`]: the adapter, and its checks at `connect`.

use std::{
    env, fmt,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tasklock_core::{
    __private::{Expected, warn},
    LockError,
    backend::{BackendError, Findings, StepResult},
};
use tasklock_record::{Page, Record, RecordLock, RecordStore, Reply, Stored, Write};
use tokio::{runtime::Handle, time::timeout};

use crate::{
    config::{S3Config, keys::KeySource},
    connection::{Connection, keys::profile},
    error::{Action, is_denied},
    layout::MISSING_KEY,
};

/// The time limit for the first reply, including the time to load a role's credentials.
const FIRST_REPLY_TIMEOUT: Duration = Duration::from_secs(15);

/// Locks in a bucket. [`S3Config::connect`] returns this backend.
pub type S3Lock = RecordLock<S3Store>;

/// The records in one folder of a bucket. Clones share their connections.
#[derive(Clone)]
pub struct S3Store(Arc<Connection>);

impl S3Config {
    /// Connects, and checks that the server obeys the conditions of writes. A client that may only read gets a warning
    /// instead.
    ///
    /// # Errors
    ///
    /// - [`LockError::InvalidOption`] if the region is unknown, or if region or endpoint is invalid.
    /// - [`LockError::Backend`] if the server cannot be reached, ignores conditions or is known to be unsafe, or if
    ///   credentials, bucket or permissions are missing. Also if the endpoint's host includes the bucket while that of
    ///   other clients does not, because they would lock different objects.
    /// - [`LockError::NoRuntime`] outside a tokio runtime.
    pub async fn connect(self) -> Result<S3Lock, LockError> {
        Handle::try_current().map_err(|_| LockError::NoRuntime)?;
        let variables = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
        let keys = self.key_source(&variables)?;
        let region = if let KeySource::Profile(name) = &keys { profile::region(name).await? } else { None };
        let has_profile = matches!(keys, KeySource::Profile(_));
        let settings = self.settings(keys, region, &variables)?;
        let may_be_own_host = settings.may_be_own_host;
        let connection = Connection::new(settings)?;
        // Load the credentials before the timeout starts. A profile's credential process may wait for user input, which
        // must not count as an unresponsive server.
        if has_profile {
            connection.load_keys().await?;
        }
        let first_replies = async {
            if may_be_own_host { connection.check_host().await } else { connection.read(MISSING_KEY).await.map(drop) }
        };
        let silent = |_| BackendError::transient(format!("S3 at {} does not answer", connection.error_context.host));
        timeout(FIRST_REPLY_TIMEOUT, first_replies).await.map_err(silent)??;
        connection.check_server()?;

        let lock = RecordLock::new(S3Store(Arc::new(connection)), self.options);
        match lock.check_conditions().await {
            Ok(()) => {}
            // Tolerate only a denied write. A client that may write but not read could acquire locks on a server that
            // it has not checked.
            Err(error) if is_denied(Action::Write, &error) => {
                warn(format_args!("this client cannot acquire locks, and has not checked the server: {error}"));
            }
            Err(error) if error.is_retryable() => return Err(error.into()),
            Err(error) => {
                // Some versions of Ceph send an `ETag` in quotes, and match it only without them.
                lock.store().0.flips_quotes.store(true, Relaxed);
                lock.check_conditions().await.map_err(|other| if other.is_retryable() { other } else { error })?;
            }
        }
        Ok(lock)
    }

    /// Returns the capabilities and extensions to assume before connecting, for `start_offline=true`.
    #[doc(hidden)]
    #[must_use]
    pub fn expected(&self) -> Expected {
        S3Lock::expected(&self.options)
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

    async fn findings(&self) -> StepResult<Findings> {
        self.0.findings().await
    }

    async fn close(&self) {
        self.0.close();
    }
}

impl fmt::Debug for S3Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "S3Store({} at {})", self.0.error_context.folder_uri, self.0.error_context.host)
    }
}
