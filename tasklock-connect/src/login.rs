//! [`Login`]: where user and password of a connection come from.

use std::{fmt, future::pending, panic::AssertUnwindSafe, path::PathBuf, time::Duration};

use futures_util::FutureExt as _;
use tokio::time::{sleep, timeout};

use super::{
    address::Address,
    credentials::{Credentials, CredentialsProvider},
    files::{LastValid, read_password},
};
use tasklock_core::__private::{Backoff, warn};
use tasklock_core::{backend::BackendError, errors::InvalidUrl};

/// How often an open connection checks its password file for changes.
const FILE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The time limit for one call to a credentials provider.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum time between two renewals of a login.
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_millis(100);

/// The user, and the source of the password. Setting a password, file or provider replaces the previous source.
#[derive(Clone, Default)]
pub struct Login {
    user: Option<String>,
    source: Source,
}

#[derive(Clone, Default)]
enum Source {
    #[default]
    None,
    Fixed(Vec<u8>),
    File(PathBuf, LastValid<(), Vec<u8>>),
    Provider(CredentialsProvider),
}

impl Login {
    /// Reads `user:password@`. The backend passes the parameter `password_file` to [`set_file`](Login::set_file).
    pub fn of(address: &Address) -> Result<Self, InvalidUrl> {
        let password = address.password();
        let has_password = password.is_some() || address.peek("password").or(address.peek("pass")).is_some();
        if has_password && address.peek("password_file").is_some() {
            return Err(address.wrong("has a password and `password_file`: remove one of them"));
        }
        Ok(Login { user: address.user()?, source: password.map_or(Source::None, Source::Fixed) })
    }

    /// Returns the configured user. A provider may override it in the credentials that it returns.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// Returns whether there is any source of a password.
    #[must_use]
    pub fn has_password(&self) -> bool {
        !matches!(self.source, Source::None)
    }

    /// Sets the user. An empty text means none.
    pub fn set_user(&mut self, user: &str) {
        self.user = Some(user.to_owned()).filter(|user| !user.is_empty());
    }

    /// Uses this password.
    pub fn set_password(&mut self, password: impl Into<Vec<u8>>) {
        self.source = Source::Fixed(password.into());
    }

    /// Uses the content of this file as the password, without the line breaks at its end.
    pub fn set_file(&mut self, path: impl Into<PathBuf>) {
        self.source = Source::File(path.into(), LastValid::default());
    }

    /// Uses this provider.
    pub fn set_provider(&mut self, provider: CredentialsProvider) {
        self.source = Source::Provider(provider);
    }

    /// Returns the credentials for a new connection. A file that was never valid is a fatal error, and the failure of a
    /// provider is a transient one.
    pub async fn credentials(&self) -> Result<Credentials, BackendError> {
        let password = match &self.source {
            Source::None => None,
            Source::Fixed(password) => Some(password.clone()),
            Source::File(path, last) => {
                Some(last.or_last((), read_password(path), "password").map_err(BackendError::fatal)?)
            }
            Source::Provider(provider) => {
                let provided = ask(provider).await?;
                return Ok(Credentials { user: provided.user.or_else(|| self.user.clone()), ..provided });
            }
        };
        Ok(Credentials { user: self.user.clone(), password, valid_for: None })
    }

    /// Waits until an open connection should log in again, and returns the new credentials. Call this as soon as the
    /// connection has logged in with `present`. Never completes for a fixed password, or if a provider does not set
    /// [`Credentials::valid_for`].
    pub async fn renewal(&self, present: &Credentials) -> Credentials {
        let mut valid_for = present.valid_for;
        loop {
            match (&self.source, valid_for) {
                (Source::File(..), _) => sleep(FILE_POLL_INTERVAL).await,
                (Source::Provider(_), Some(time)) => sleep((time / 3 * 2).max(MIN_RENEWAL_INTERVAL)).await,
                _ => pending().await,
            }
            let mut backoff = Backoff::new(MIN_RENEWAL_INTERVAL, Duration::from_secs(10));
            let next = loop {
                match self.credentials().await {
                    Ok(next) => break next,
                    Err(error) => warn(format_args!("the login cannot be renewed yet: {error}")),
                }
                backoff.wait().await;
            };
            if (&next.user, &next.password) != (&present.user, &present.password) {
                return next;
            }
            // A provider with a cache still has the old token, which now has a third of its time left.
            valid_for = valid_for.map(|time| time / 3).min(next.valid_for).max(Some(Duration::from_secs(1)));
        }
    }
}

async fn ask(provider: &CredentialsProvider) -> Result<Credentials, BackendError> {
    // Catch a panic in the provider, which would otherwise end the task that maintains the connection.
    let why = match timeout(PROVIDER_TIMEOUT, AssertUnwindSafe(async { provider.ask().await }).catch_unwind()).await {
        Ok(Ok(Ok(credentials))) => return Ok(credentials),
        Ok(Ok(Err(error))) => error.to_string(),
        Ok(Err(_)) => "it panicked".to_owned(),
        Err(_) => format!("no answer within {PROVIDER_TIMEOUT:?}"),
    };
    Err(BackendError::transient(format!("the credentials provider failed: {why}")))
}

/// Omits the user and password.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Login")
    }
}
