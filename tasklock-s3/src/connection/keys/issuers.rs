//! The sources of temporary keys that `object_store` lacks.

use std::{
    fmt,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use http::{HeaderValue, header::AUTHORIZATION};
use object_store::{
    CredentialProvider,
    aws::AwsCredential,
    client::{HttpRequestBody, HttpService as _},
};
use serde::Deserialize;
use tasklock_core::{__private::lock, backend::BackendError};

use super::profile;
use crate::{connection::transport::Transport, error::Failure};

/// Keys stay in the cache while they are valid for this time, as in `object_store`. Keys without an expiry stay for this time.
const MARGIN: Duration = Duration::from_secs(300);

pub(super) enum Issuer {
    Container { transport: Transport, url: String, token: Option<String> },
    Profile { name: String, region: String },
}

/// Keys, and their expiry.
type Issued = (AwsCredential, Option<SystemTime>);

pub(super) struct Cached {
    issuer: Issuer,
    /// With the time of the next load.
    last: Mutex<Option<(Arc<AwsCredential>, SystemTime)>>,
}

impl Cached {
    pub(super) fn new(issuer: Issuer) -> Self {
        Cached { issuer, last: Mutex::default() }
    }
}

#[async_trait]
impl CredentialProvider for Cached {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let now = SystemTime::now();
        if let Some((keys, _)) = lock(&self.last).as_ref().filter(|(_, until)| now < *until) {
            return Ok(keys.clone());
        }
        let issued = match &self.issuer {
            Issuer::Container { transport, url, token } => of_container(transport, url, token.as_deref()).await,
            Issuer::Profile { name, region } => profile::keys(name, region).await,
        };
        let (keys, expires) = issued?;
        let (keys, until) = (Arc::new(keys), expires.map_or(Some(now + MARGIN), |expires| expires.checked_sub(MARGIN)));
        *lock(&self.last) = until.map(|until| (keys.clone(), until));
        Ok(keys)
    }
}

async fn of_container(transport: &Transport, url: &str, token: Option<&str>) -> Result<Issued, Failure> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Document {
        access_key_id: String,
        secret_access_key: String,
        token: Option<String>,
        expiration: Option<String>,
    }
    let invalid = |problem| Failure::Explained(BackendError::fatal(problem));
    let mut request = http::Request::get(url).body(HttpRequestBody::empty()).map_err(|error| Failure::of(&error))?;
    if let Some(token) = token {
        let token = HeaderValue::from_str(token.trim());
        let token = token.map_err(|_| invalid("AWS_CONTAINER_AUTHORIZATION_TOKEN has a control character"))?;
        request.headers_mut().insert(AUTHORIZATION, token);
    }
    let body = async { transport.call(request).await?.into_body().bytes().await };
    let body = body.await.map_err(|error| Failure::of(&error))?;
    // The parser's message may quote a secret.
    let found: Document = serde_json::from_slice(&body).map_err(|_| invalid("the reply has no keys"))?;
    let expires = found.expiration.and_then(|text| humantime::parse_rfc3339_weak(&text).ok());
    Ok((
        AwsCredential { key_id: found.access_key_id, secret_key: found.secret_access_key, token: found.token },
        expires,
    ))
}

impl fmt::Debug for Cached {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cached")
    }
}
