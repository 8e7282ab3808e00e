//! Gives the SDK its credentials through a [`Loader`].

use std::{sync::Arc, time::Duration};

use aws_config::provider_config::ProviderConfig;
use aws_credential_types::{
    Credentials,
    provider::{ProvideCredentials, SharedCredentialsProvider, error::CredentialsError, future},
};
use tasklock_aws::{Charset, Files, Loader, TokenSource, check_credentials, outlasts_request, sdk};
use tasklock_connect::tls_failure;
use tasklock_core::backend::{BackendError, StepResult};
use tokio::time::timeout;

use super::repeat::retry_if;

/// After this time, a load counts as failed, and the next request starts another one.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Where the credentials of a client come from.
pub(super) enum Source {
    /// The profile, which no other source may replace.
    Profile(Box<(Files, ProviderConfig)>),
    /// The SDK's chain of sources, and the token that it reads to log in.
    Chain(SharedCredentialsProvider, Option<TokenSource>),
}

#[derive(Debug)]
pub(super) struct BackgroundCredentials {
    loader: Loader<Credentials>,
}

impl Source {
    async fn load_once(&self) -> StepResult<Credentials> {
        match self {
            Source::Profile(profile) => {
                let (files, config) = &**profile;
                sdk::load_profile(files, config.clone()).await
            }
            Source::Chain(provider, token) => {
                token.iter().try_for_each(TokenSource::check).map_err(BackendError::fatal)?;
                sdk::load(provider, |_| "no variable, AWS file or role supplies credentials".to_owned()).await
            }
        }
    }
}

impl BackgroundCredentials {
    pub(super) fn new(source: Source) -> Self {
        let source = Arc::new(source);
        // The SDK requests new credentials minutes before the expiry, and all calls wait for the answer.
        let is_usable = |old: &Credentials, _| outlasts_request(old.expiry());
        BackgroundCredentials { loader: Loader::new("the AWS SDK", is_usable, move || load(source.clone())) }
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
}

async fn load(source: Arc<Source>) -> StepResult<Credentials> {
    let load_once = || source.load_once();
    // Retry even permanent errors, because a file may be half-written. Skip TLS failures, which the SDK has already
    // retried.
    let loaded = timeout(LOAD_TIMEOUT, retry_if(|error: &BackendError| tls_failure(error).is_none(), load_once)).await;
    let credentials =
        loaded.map_err(|_| BackendError::transient(format!("no credentials within {LOAD_TIMEOUT:?}")))??;
    check_credentials(credentials.access_key_id(), credentials.session_token(), Charset::Unicode)
        .map_err(BackendError::fatal)?;
    Ok(credentials)
}

#[cfg(test)]
mod tests {
    use std::{
        future::pending,
        sync::atomic::{AtomicBool, Ordering},
        time::SystemTime,
    };

    use aws_credential_types::credential_fn::provide_credentials_fn;
    use tokio::time::sleep;

    use super::*;

    /// Whether a request gets credentials in time, if their source hangs after it has delivered some with this lifetime.
    async fn survives_a_hanging_refresh(lifetime: Option<Duration>) -> bool {
        let has_answered = AtomicBool::new(false);
        let source = provide_credentials_fn(move || {
            let hangs = has_answered.swap(true, Ordering::Relaxed);
            async move {
                if hangs {
                    pending::<()>().await;
                }
                let expiry = lifetime.map(|lifetime| SystemTime::now() + lifetime);
                Ok(Credentials::new("test", "hunter2", None, expiry, "test"))
            }
        });
        let credentials = BackgroundCredentials::new(Source::Chain(SharedCredentialsProvider::new(source), None));
        credentials.provide_credentials().await.unwrap();
        sleep(Duration::from_mins(1)).await;
        matches!(timeout(Duration::from_secs(3), credentials.provide_credentials()).await, Ok(Ok(_)))
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_a_refresh_only_if_its_credentials_are_about_to_expire() {
        assert!(survives_a_hanging_refresh(Some(Duration::from_mins(15))).await);
        assert!(survives_a_hanging_refresh(None).await);
        assert!(!survives_a_hanging_refresh(Some(Duration::from_secs(10))).await);
    }
}
