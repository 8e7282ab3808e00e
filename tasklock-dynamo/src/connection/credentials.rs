//! Gives the SDK its credentials through a [`Loader`].

use std::{sync::OnceLock, time::Duration};

use aws_credential_types::{
    Credentials,
    provider::{ProvideCredentials, SharedCredentialsProvider, error::CredentialsError, future},
};
use tasklock_aws::{Charset, Loader, TokenSource, check_credentials, sdk};
use tasklock_connect::tls_failure;
use tasklock_core::backend::{BackendError, StepResult};
use tokio::time::timeout;

use super::repeat::retry_if;

/// After this time, a load counts as failed, and the next request starts another one.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct BackgroundCredentials {
    provider: SharedCredentialsProvider,
    loader: Loader<Credentials>,
}

impl BackgroundCredentials {
    pub(super) fn new(provider: SharedCredentialsProvider, token_source: Option<TokenSource>) -> Self {
        let source = provider.clone();
        // No grace period: the SDK caches credentials until just before they expire, so the old credentials are of no
        // use during a refresh.
        let loader = Loader::new("the AWS SDK", Duration::ZERO, move || load(source.clone(), token_source.clone()));
        BackgroundCredentials { provider, loader }
    }
}

impl ProvideCredentials for BackgroundCredentials {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        let for_sdk = |error: BackendError| match error.is_retryable() {
            true => CredentialsError::provider_error(error.to_string()),
            false => CredentialsError::invalid_configuration(error.to_string()),
        };
        future::ProvideCredentials::new(async move { self.loader.credentials().await.map_err(for_sdk) })
    }

    fn fallback_on_interrupt(&self) -> Option<Credentials> {
        self.provider.fallback_on_interrupt()
    }
}

async fn load(provider: SharedCredentialsProvider, token_source: Option<TokenSource>) -> StepResult<Credentials> {
    let first_permanent = OnceLock::new();
    let load_once = || async {
        token_source.iter().try_for_each(TokenSource::check).map_err(BackendError::fatal)?;
        // Keep the first permanent error. The SDK reports a profile's error only once, and afterwards says that it is
        // "already taken".
        sdk::load(&provider).await.map_err(|error| match error.is_retryable() {
            true => error,
            false => first_permanent.get_or_init(|| error).clone(),
        })
    };
    // Retry even permanent errors, because a file may be half-written. Skip TLS failures, which the SDK has already
    // retried.
    let loaded = timeout(LOAD_TIMEOUT, retry_if(|error: &BackendError| tls_failure(error).is_none(), load_once)).await;
    let loaded = loaded.map_err(|_| BackendError::transient(format!("no credentials within {LOAD_TIMEOUT:?}")))?;
    let credentials =
        loaded?.ok_or_else(|| BackendError::fatal("no variable, AWS file or role supplies credentials"))?;
    check_credentials(credentials.access_key_id(), credentials.session_token(), Charset::Unicode)
        .map_err(BackendError::fatal)?;
    Ok(credentials)
}
