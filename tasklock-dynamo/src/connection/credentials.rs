//! Loads credentials in the background, so that a slow or failed refresh ends no lock.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use aws_credential_types::{
    Credentials,
    provider::{self, ProvideCredentials, SharedCredentialsProvider, error::CredentialsError, future},
};
use tasklock_core::__private::connect::aws::{TokenFile, is_outage, warn_if_slow};
use tokio::{sync::Mutex, task::JoinHandle, time::timeout};

use super::repeat::repeat_if;

/// After this time, a load counts as failed, and the next request starts another one.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The SDK loads credentials within a request, and drops the load when that request times out. So a source that is slower than
/// one request would never deliver. Here the next request continues to wait for the same load.
#[derive(Debug)]
pub(super) struct BackgroundCredentials {
    source: Arc<Source>,
    loading: Mutex<Option<JoinHandle<provider::Result>>>,
}

#[derive(Debug)]
struct Source {
    provider: SharedCredentialsProvider,
    token_file: Option<TokenFile>,
    has_delivered: AtomicBool,
}

impl BackgroundCredentials {
    pub(super) fn new(provider: SharedCredentialsProvider, token_file: Option<TokenFile>) -> Self {
        let source = Arc::new(Source { provider, token_file, has_delivered: AtomicBool::new(false) });
        BackgroundCredentials { source, loading: Mutex::default() }
    }
}

impl ProvideCredentials for BackgroundCredentials {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(async {
            let mut loading = self.loading.lock().await;
            let loaded = loading.get_or_insert_with(|| tokio::spawn(self.source.clone().load())).await;
            *loading = None;
            loaded.map_err(CredentialsError::provider_error)?
        })
    }

    fn fallback_on_interrupt(&self) -> Option<Credentials> {
        self.source.provider.fallback_on_interrupt()
    }
}

impl Source {
    /// Returns a `ProviderError` or `ProviderTimedOut` if a later load may succeed.
    async fn load(self: Arc<Self>) -> provider::Result {
        let has_failed = |error: &CredentialsError| matches!(error, CredentialsError::ProviderError(_));
        let load = warn_if_slow("the AWS SDK", repeat_if(has_failed, || self.load_once()));
        let loaded = timeout(LOAD_TIMEOUT, load).await;
        match loaded.map_err(|_| CredentialsError::provider_timed_out(LOAD_TIMEOUT))? {
            Ok(credentials) => {
                self.has_delivered.store(true, Ordering::Relaxed);
                Ok(credentials)
            }
            // The SDK reports some failures of a source, such as a silent metadata service, as "no credentials".
            Err(error) if self.has_delivered.load(Ordering::Relaxed) => Err(CredentialsError::provider_error(error)),
            Err(error) if has_failed(&error) && !is_outage(&error) => {
                Err(CredentialsError::invalid_configuration(error))
            }
            Err(error) => Err(error),
        }
    }

    async fn load_once(&self) -> provider::Result {
        if let Some(file) = &self.token_file {
            // The file may be half-written, so this failure is retried like any other of the source.
            file.check().map_err(CredentialsError::provider_error)?;
        }
        self.provider.provide_credentials().await
    }
}
