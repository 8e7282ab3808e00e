//! Provides the keys for each request.

mod issuers;
#[cfg_attr(not(feature = "profiles"), path = "keys/no_profile.rs")]
pub(crate) mod profile;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use object_store::{
    CredentialProvider, RetryConfig,
    aws::{AmazonS3Builder, AwsCredential, AwsCredentialProvider},
};
use tasklock_aws::{Charset, Loader, check_credentials, time_to_sign};
use tasklock_connect::Login;
use tasklock_core::backend::{BackendError, StepResult};
use tokio::time::timeout;

use self::issuers::{Cached, Expiring, Issuer};
use super::transport::Transport;
use crate::{
    config::keys::{CREDENTIALS_HINT, INSTANCE, KeySource, PROFILE},
    error::{Failure, printable},
};

/// How long loaded credentials stay usable, unless they expire earlier. `object_store` hides the expiry, but returns cached
/// credentials only while they are valid for five more minutes.
const USABLE_FOR: Duration = Duration::from_secs(240);
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for loading a profile's credentials. It is long, because a profile may run a program that waits for
/// user input.
const PROFILE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) enum Keys {
    Login(Login),
    Fixed(Arc<AwsCredential>),
    Role(Loader<Expiring>),
}

/// The code that fetches temporary keys.
#[derive(Clone)]
enum Provider {
    Own(Arc<Cached>),
    ObjectStore(AwsCredentialProvider),
}

impl Provider {
    async fn keys(&self) -> object_store::Result<Expiring> {
        match self {
            Provider::Own(issuer) => issuer.keys().await,
            Provider::ObjectStore(provider) => Ok(Expiring { keys: provider.get_credential().await?, expiry: None }),
        }
    }
}

impl Keys {
    /// `client` and `transport` reach the service that issues keys.
    pub(super) fn new(
        source: KeySource,
        client: AmazonS3Builder,
        transport: Transport,
        region: &str,
    ) -> StepResult<Self> {
        let name = source.name();
        let own = |issuer| Provider::Own(Arc::new(Cached::new(issuer)));
        let source = match source {
            KeySource::Login(login) => return Ok(Keys::Login(login)),
            KeySource::Environment(keys) => return Ok(Keys::Fixed(Arc::new(keys))),
            KeySource::Container { url, token } => own(Issuer::Container { transport, url, token }),
            KeySource::WebIdentity(identity) => {
                own(Issuer::WebIdentity { transport, sts: identity.sts(region), identity })
            }
            KeySource::Profile(name) => own(Issuer::Profile { name, region: region.to_owned() }),
            KeySource::Role { settings, .. } => {
                let client = settings.into_iter().fold(client, |client, (key, value)| client.with_config(key, value));
                let client = client.with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() }).build();
                let client = client.map_err(|error| BackendError::fatal(error.to_string()))?;
                Provider::ObjectStore(client.credentials().clone())
            }
        };
        Ok(Keys::Role(Loader::new(name, time_left, |_| false, move || load(name, source.clone()))))
    }

    pub(super) async fn current(&self) -> StepResult<Arc<AwsCredential>> {
        let keys = match self {
            Keys::Fixed(keys) => keys.clone(),
            Keys::Role(role) => role.credentials().await?.keys,
            Keys::Login(login) => {
                let login = login.credentials().await?;
                let [key_id, secret_key] =
                    [login.user(), login.password_text()?].map(|text| text.unwrap_or_default().into());
                Arc::new(AwsCredential { key_id, secret_key, token: None })
            }
        };
        check_credentials(&keys.key_id, keys.token.as_deref(), Charset::Ascii).map_err(BackendError::fatal)?;
        Ok(keys)
    }
}

/// Returns for how long keys of this age stay usable.
fn time_left(keys: &Expiring, age: Duration) -> Duration {
    USABLE_FOR.saturating_sub(age).min(time_to_sign(keys.expiry, SystemTime::now()))
}

async fn load(name: &'static str, source: Provider) -> StepResult<Expiring> {
    let limit = if name == PROFILE { PROFILE_TIMEOUT } else { LOAD_TIMEOUT };
    let failure = match timeout(limit, source.keys()).await {
        Ok(Ok(keys)) => return Ok(keys),
        // If no request has failed, the cause is a missing file or a reply without credentials.
        Ok(Err(error)) => Failure::find_in_sources(&error)
            .unwrap_or_else(|| Failure::Explained(BackendError::fatal(printable(&error.to_string())))),
        Err(_) => Failure::Unreachable(format!("no answer within {limit:?}")),
    };
    let problem = format!("no credentials for S3 from {name} ({})", failure.to_string().trim_end());
    let may_pass = match failure {
        // An unreachable instance metadata service is a permanent error: most machines have none, and the user has not
        // said that this machine has one.
        Failure::Unreachable(_) => name != INSTANCE,
        _ => failure.is_outage(),
    };
    Err(if may_pass {
        BackendError::transient(problem)
    } else if name == PROFILE {
        BackendError::fatal(format!("{problem}: check the profile with `aws sts get-caller-identity`"))
    } else {
        BackendError::fatal(format!("{problem}: fix the role, or {CREDENTIALS_HINT}"))
    })
}

#[async_trait]
impl CredentialProvider for Keys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        Ok(self.current().await.map_err(Failure::Explained)?)
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keys")
    }
}
