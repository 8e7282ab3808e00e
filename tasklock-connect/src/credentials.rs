//! [`Credentials`] and [`CredentialsProvider`]: passwords that come from the application.

use std::{error::Error, fmt, future::Future, pin::Pin, sync::Arc, time::Duration};

use tasklock_core::backend::BackendError;

/// A user and a password. `Debug` shows neither.
#[derive(Clone)]
pub struct Credentials {
    pub(super) user: Option<String>,
    pub(super) password: Option<Vec<u8>>,
    pub(super) valid_for: Option<Duration>,
}

impl Credentials {
    /// Creates the credentials. If `user` is empty, the user from the address applies.
    #[must_use]
    pub fn new(user: impl Into<String>, password: impl Into<String>) -> Self {
        let user = Some(user.into()).filter(|user| !user.is_empty());
        Credentials { user, password: Some(password.into().into_bytes()), valid_for: None }
    }

    /// Sets how long these credentials are valid. Use it if the server closes connections whose login has expired.
    ///
    /// On Redis and RabbitMQ, tasklock then calls the provider after two thirds of the time, and renews the login of
    /// open connections. PostgreSQL checks a password only when a connection opens.
    #[must_use]
    pub fn valid_for(mut self, time: Duration) -> Self {
        self.valid_for = Some(time);
        self
    }
}

/// For the crates of this project.
#[doc(hidden)]
impl Credentials {
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    #[must_use]
    pub fn password(&self) -> Option<&[u8]> {
        self.password.as_deref()
    }

    /// Returns the password as a string, for client libraries that do not accept bytes.
    pub fn password_text(&self) -> Result<Option<&str>, BackendError> {
        let text = self.password().map(std::str::from_utf8).transpose();
        text.map_err(|_| BackendError::fatal("the password is not UTF-8: in an address, write `%` as `%25`"))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("valid_for", &self.valid_for).finish_non_exhaustive()
    }
}

type CredentialsFuture = Pin<Box<dyn Future<Output = Result<Credentials, Box<dyn Error + Send + Sync>>> + Send>>;

/// An async function that returns the current [`Credentials`], for example a token of a cloud provider.
///
/// Pass it to `credentials_from` of a store's configuration. tasklock calls the function for each new connection, so
/// let it cache a token that is expensive to get. An error counts as an outage: its text appears in messages, and
/// tasklock tries again.
///
/// # Examples
///
/// ```
/// # mod tasklock { pub use tasklock_connect as auth; }
/// use std::time::Duration;
/// use tasklock::auth::{Credentials, CredentialsProvider};
///
/// # async fn fetch_token() -> std::io::Result<String> { Ok(String::new()) }
/// let provider = CredentialsProvider::new(|| async {
///     let token = fetch_token().await?;
///     Ok::<_, std::io::Error>(Credentials::new("service", token).valid_for(Duration::from_mins(15)))
/// });
/// # drop(provider);
/// ```
#[derive(Clone)]
pub struct CredentialsProvider(Arc<dyn Fn() -> CredentialsFuture + Send + Sync>);

impl CredentialsProvider {
    /// Creates a provider that calls this function.
    #[must_use]
    pub fn new<F, Fut, E>(function: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Credentials, E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        CredentialsProvider(Arc::new(move || {
            let asked = function();
            Box::pin(async move { asked.await.map_err(Into::into) })
        }))
    }

    pub(super) fn ask(&self) -> CredentialsFuture {
        (self.0)()
    }
}

impl fmt::Debug for CredentialsProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CredentialsProvider")
    }
}
