//! Provides the keys for each request.

mod issuers;
#[cfg_attr(not(feature = "profiles"), path = "keys/no_profile.rs")]
pub(crate) mod profile;
#[cfg(test)]
mod tests;

use std::{fmt, mem, sync::Arc, time::Duration};

use async_trait::async_trait;
use object_store::{
    CredentialProvider, RetryConfig,
    aws::{AmazonS3Builder, AwsCredential, AwsCredentialProvider},
};
use tasklock_core::{
    __private::connect::{Login, aws::warn_if_slow, warn},
    backend::{BackendError, StepResult},
};
use tokio::{
    sync::Mutex,
    task::JoinHandle,
    time::{Instant, timeout},
};

use self::issuers::{Cached, Issuer};
use super::transport::Transport;
use crate::{
    config::keys::{INSTANCE, KeySource, PROFILE, SET_KEYS},
    error::{Failure, printable},
};

/// After this time, a request starts the next load. Most loads end in the cache of `object_store`.
const FRESH: Duration = Duration::from_secs(5);
/// `object_store` returns keys from its cache only while they are valid for five more minutes.
const USABLE: Duration = Duration::from_secs(240);
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// A profile may run a program that waits for a person.
const PROFILE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) enum Keys {
    Login(Login),
    Fixed(Arc<AwsCredential>),
    Role(Role),
}

/// `object_store` renews keys within a request, which then shares each delay and failure of their source. Here a task renews them.
pub(super) struct Role {
    name: &'static str,
    source: AwsCredentialProvider,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last: Option<Loaded>,
    loading: Option<JoinHandle<Result<Loaded, Failure>>>,
    /// Whether the log has the failure of the loads since `last`.
    has_warned: bool,
}

type Loaded = (Arc<AwsCredential>, Instant);

impl Keys {
    /// `client` and `transport` reach the service that issues keys.
    pub(super) fn new(
        source: KeySource,
        client: AmazonS3Builder,
        transport: Transport,
        region: &str,
    ) -> StepResult<Self> {
        let name = source.name();
        let source: AwsCredentialProvider = match source {
            KeySource::Login(login) => return Ok(Keys::Login(login)),
            KeySource::Environment(keys) => return Ok(Keys::Fixed(Arc::new(keys))),
            KeySource::Container { url, token } => Arc::new(Cached::new(Issuer::Container { transport, url, token })),
            KeySource::WebIdentity(identity) => {
                Arc::new(Cached::new(Issuer::WebIdentity { transport, sts: identity.sts(region), identity }))
            }
            KeySource::Profile(name) => Arc::new(Cached::new(Issuer::Profile { name, region: region.to_owned() })),
            KeySource::Role { settings, .. } => {
                let client = settings.into_iter().fold(client, |client, (key, value)| client.with_config(key, value));
                let client = client.with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() }).build();
                client.map_err(|error| BackendError::fatal(error.to_string()))?.credentials().clone()
            }
        };
        Ok(Keys::Role(Role { name, source, state: Mutex::default() }))
    }

    pub(super) async fn present(&self) -> StepResult<Arc<AwsCredential>> {
        let keys = match self {
            Keys::Fixed(keys) => keys.clone(),
            Keys::Role(role) => role.keys().await?,
            Keys::Login(login) => {
                let login = login.credentials().await?;
                let [key_id, secret_key] =
                    [login.user(), login.password_text()?].map(|text| text.unwrap_or_default().into());
                Arc::new(AwsCredential { key_id, secret_key, token: None })
            }
        };
        // `object_store` panics for a text that no header can have.
        if keys.token.iter().chain([&keys.key_id]).any(|text| text.chars().any(char::is_control)) {
            let problem =
                "the access key or the session token for S3 has a line break or another control character: remove it";
            return Err(BackendError::fatal(problem));
        }
        Ok(keys)
    }
}

impl Role {
    async fn keys(&self) -> StepResult<Arc<AwsCredential>> {
        let State { last, loading, has_warned } = &mut *self.state.lock().await;
        loop {
            let younger = |age| last.as_ref().filter(|(_, at)| at.elapsed() < age).map(|(keys, _)| keys.clone());
            let usable = match younger(FRESH) {
                Some(keys) => return Ok(keys),
                None => younger(USABLE),
            };
            let limit = if self.name == PROFILE { PROFILE_TIMEOUT } else { LOAD_TIMEOUT };
            let start = || tokio::spawn(warn_if_slow(self.name, load(self.source.clone(), limit)));
            let load = loading.get_or_insert_with(start);
            if let (Some(keys), false) = (&usable, load.is_finished()) {
                return Ok(keys.clone());
            }
            // If this request is dropped, the next one waits for the same load.
            let loaded = load.await.unwrap_or_else(|error| Err(Failure::of(&error)));
            *loading = None;
            match loaded {
                Ok(loaded) => {
                    *last = Some(loaded);
                    *has_warned = false;
                }
                Err(failure) => {
                    let error = self.explain(&failure, last.is_some());
                    if usable.is_some() && !mem::replace(has_warned, true) {
                        warn(format_args!("the previous credentials are used for up to {USABLE:?}: {error}"));
                    }
                    return usable.ok_or(error);
                }
            }
        }
    }

    fn explain(&self, failure: &Failure, has_delivered: bool) -> BackendError {
        let problem = format!("no keys for S3 from {} ({})", self.name, failure.to_string().trim_end());
        let may_pass = match failure {
            // Most machines have no metadata service, and nobody has said that this one has.
            Failure::Unreachable(_) => self.name != INSTANCE,
            _ => failure.is_outage(),
        };
        if has_delivered || may_pass {
            BackendError::transient(problem)
        } else if self.name == PROFILE {
            BackendError::fatal(format!("{problem}: check the profile with `aws sts get-caller-identity`"))
        } else {
            BackendError::fatal(format!("{problem}: repair the role, or {SET_KEYS}"))
        }
    }
}

async fn load(source: AwsCredentialProvider, limit: Duration) -> Result<Loaded, Failure> {
    let late = |_| Failure::Unreachable(format!("no answer within {limit:?}"));
    let keys = timeout(limit, source.get_credential()).await.map_err(late)?;
    // Without a failed request, a file is missing or the reply has no keys.
    let invalid = |error: &object_store::Error| Failure::Explained(BackendError::fatal(printable(&error.to_string())));
    Ok((keys.map_err(|error| Failure::among(&error).unwrap_or_else(|| invalid(&error)))?, Instant::now()))
}

#[async_trait]
impl CredentialProvider for Keys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        Ok(self.present().await.map_err(Failure::Explained)?)
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keys")
    }
}
