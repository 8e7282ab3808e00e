//! The sources of temporary keys that `object_store` lacks, or whose files it would read unchecked.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use http::{HeaderValue, header::AUTHORIZATION};
use object_store::{
    aws::AwsCredential,
    client::{HttpRequest, HttpRequestBody, HttpService as _},
};
use serde::Deserialize;
use tasklock_aws::{Charset, check_header};
use tasklock_connect::read_token;
use tasklock_core::{__private::lock, backend::BackendError};
use url::Url;

use super::profile;
use crate::{
    config::keys::{Token, WebIdentity},
    connection::transport::Transport,
    error::Failure,
};

/// Cached credentials are reloaded this long before they expire, as in `object_store`. Credentials without an expiry
/// are cached for this long.
const REFRESH_MARGIN: Duration = Duration::from_secs(300);

pub(super) enum Issuer {
    Container { transport: Transport, url: String, token: Option<Token> },
    WebIdentity { transport: Transport, sts: String, identity: WebIdentity },
    Profile { name: String, region: String },
}

/// Keys, and their expiry.
type Issued = (AwsCredential, Option<SystemTime>);

/// The keys in the reply of a container's service, or of STS.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Document {
    access_key_id: String,
    secret_access_key: String,
    #[serde(alias = "SessionToken")]
    token: Option<String>,
    expiration: Option<String>,
}

pub(super) struct Cached {
    issuer: Issuer,
    /// The cached credentials, and when to reload them.
    last: Mutex<Option<(Expiring, SystemTime)>>,
}

/// Temporary keys, and their expiry if it is known.
#[derive(Clone)]
pub(crate) struct Expiring {
    pub(super) keys: Arc<AwsCredential>,
    pub(super) expiry: Option<SystemTime>,
}

impl Cached {
    pub(super) fn new(issuer: Issuer) -> Self {
        Cached { issuer, last: Mutex::default() }
    }

    pub(super) async fn keys(&self) -> object_store::Result<Expiring> {
        let now = SystemTime::now();
        if let Some((keys, _)) = lock(&self.last).as_ref().filter(|(_, until)| now < *until) {
            return Ok(keys.clone());
        }
        let issued = match &self.issuer {
            Issuer::Container { transport, url, token } => {
                fetch_container_credentials(transport, url, token.as_ref()).await
            }
            Issuer::WebIdentity { transport, sts, identity } => {
                assume_role_with_web_identity(transport, sts, identity).await
            }
            Issuer::Profile { name, region } => profile::keys(name, region).await,
        };
        let (keys, expires) = issued?;
        // If keys arrive after their expiry, this machine's clock may be wrong. Only their age counts then.
        let keys = Expiring { keys: Arc::new(keys), expiry: expires.filter(|expires| *expires > now) };
        let until = expires.map_or(Some(now + REFRESH_MARGIN), |expires| expires.checked_sub(REFRESH_MARGIN));
        *lock(&self.last) = until.map(|until| (keys.clone(), until));
        Ok(keys)
    }
}

async fn fetch_container_credentials(
    transport: &Transport,
    url: &str,
    token: Option<&Token>,
) -> Result<Issued, Failure> {
    let mut request = http::Request::get(url).body(HttpRequestBody::empty()).map_err(|error| Failure::of(&error))?;
    if let Some(token) = token {
        let token = match token {
            Token::Fixed(token) => token.trim().to_owned(),
            Token::File(file) => read_token(file).map_err(invalid)?,
        };
        check_header("the container's token", "AWS_CONTAINER_AUTHORIZATION_TOKEN", &token, Charset::Unicode)
            .map_err(invalid)?;
        let token = HeaderValue::from_bytes(token.as_bytes()).map_err(|error| Failure::of(&error))?;
        request.headers_mut().insert(AUTHORIZATION, token);
    }
    let found: Document = serde_json::from_slice(&send(transport, request).await?).map_err(|_| no_keys())?;
    Ok(found.into_keys())
}

async fn assume_role_with_web_identity(
    transport: &Transport,
    sts: &str,
    identity: &WebIdentity,
) -> Result<Issued, Failure> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Reply {
        assume_role_with_web_identity_result: Outcome,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Outcome {
        credentials: Document,
    }
    let token = read_token(&identity.token_file).map_err(invalid)?;
    let parameters = [
        ("Action", "AssumeRoleWithWebIdentity"),
        ("DurationSeconds", "3600"),
        ("RoleArn", &identity.role),
        ("RoleSessionName", &identity.session),
        ("Version", "2011-06-15"),
        ("WebIdentityToken", &token),
    ];
    let url = Url::parse_with_params(sts, parameters).map_err(|error| invalid(error.to_string()))?;
    let request = http::Request::post(url.as_str()).body(HttpRequestBody::empty());
    let body = send(transport, request.map_err(|error| invalid(error.to_string()))?).await?;
    let reply: Reply = quick_xml::de::from_reader(body.as_slice()).map_err(|_| no_keys())?;
    Ok(reply.assume_role_with_web_identity_result.credentials.into_keys())
}

async fn send(transport: &Transport, request: HttpRequest) -> Result<Vec<u8>, Failure> {
    let body = async { transport.call(request).await?.into_body().bytes().await };
    body.await.map(Vec::from).map_err(|error| Failure::of(&error))
}

fn invalid(problem: impl Into<String>) -> Failure {
    Failure::Explained(BackendError::fatal(problem.into()))
}

/// Returns the error for a reply without valid credentials. It omits the parser's message, which may quote a secret.
fn no_keys() -> Failure {
    Failure::Broken("the reply has no credentials".to_owned())
}

impl Document {
    fn into_keys(self) -> Issued {
        let expires = self.expiration.and_then(|text| humantime::parse_rfc3339_weak(&text).ok());
        (AwsCredential { key_id: self.access_key_id, secret_key: self.secret_access_key, token: self.token }, expires)
    }
}
