//! Completes and signs each request to the bucket.
//!
//! Amazon rejects a request whose `Content-MD5` is not signed, and `object_store` cannot add that header before it
//! signs. So `object_store` signs nothing, and the signature is the last change to a request.

use std::sync::Arc;

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::{HeaderValue, Method};
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::{
    ClientOptions,
    aws::AwsAuthorizer,
    client::{HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};
use tasklock_aws::with_fresh_signature;

use super::{keys::Keys, transport::Transport};
use crate::error::Failure;

/// A transport that signs its requests.
#[derive(Clone, Debug)]
pub(super) struct Signer {
    pub(super) transport: Transport,
    pub(super) keys: Arc<Keys>,
    pub(super) region: String,
}

impl Signer {
    async fn sign(&self, request: &mut HttpRequest) -> Result<(), Failure> {
        let keys = self.keys.current().await.map_err(Failure::Explained)?;
        if request.method() == Method::PUT {
            add_checksum(request).await?;
        }
        let authorizer = AwsAuthorizer::new(&keys, "s3", &self.region);
        authorizer.try_authorize(request, None).map_err(|error| Failure::of(&error))
    }
}

#[async_trait]
impl HttpService for Signer {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let sign_and_send = || async {
            let mut request = request.clone();
            self.sign(&mut request).await?;
            self.transport.send(request).await
        };
        let reply = with_fresh_signature(Failure::is_clock_error, sign_and_send).await;
        reply.map_err(|failure| HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

impl HttpConnector for Signer {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

/// Adds the `Content-MD5` header, because a bucket with Object Lock demands a checksum. Every server supports MD5,
/// while many reject the newer algorithms.
async fn add_checksum(request: &mut HttpRequest) -> Result<(), Failure> {
    let content = request.body().clone().collect().await.map_err(|error| Failure::of(&error))?.to_bytes();
    let checksum = HeaderValue::try_from(BASE64_STANDARD.encode(Md5::digest(&content)));
    request.headers_mut().insert("content-md5", checksum.map_err(|error| Failure::of(&error))?);
    // The signature covers a body only if the body is in one piece.
    *request.body_mut() = content.into();
    Ok(())
}
